//! One attempt of a script: replays it from the top, as a client library does.
//!
//! While faults are injected, attempts also fail steps, fail, crash, stall past their lease, repeat
//! requests, and write on after they have learned that their lease has ended.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency::{Linearizable, Stale};
use quorate_types::service::{StateQuery, TypedRequest, op};
use quorate_types::session::Effects;
use quorate_types::task_event::NewEvent;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::workflow::{EntryContent, JournalEntry, JournalWrite, NewEntry, Wait};
use quorate_types::{Payload, Reply, Request, RequestError, TaskId, Token};

use super::emitter::Emitter;
use super::{LEASE_TTL_MS, pause, send, submission};
use crate::checkers::sessions::script::{
    EVENTS_PER_STEP, Op, Script, State, step_event, try_value,
};
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;
use crate::workload::Api;

/// The reason why an attempt has no result.
enum Stop {
    /// The attempt crashed or reached no node, and may still have its lease.
    Silent,
    /// The log has ended the lease, by a suspension or otherwise.
    Fenced,
    Failed {
        retry: bool,
    },
}

/// A running step.
struct Step {
    name: String,
    nth_try: u32,
    /// The `seq` of each event of this try.
    emitted: Vec<u32>,
}

struct Attempt {
    api: Api,
    rng: Rng,
    task: TaskId,
    token: Token,
    script: Script,
    journal: Vec<JournalEntry>,
    emitter: Emitter,
}

pub(super) async fn perform(api: Api, rng: Rng, LeaseGrant { lease, spec, state, .. }: LeaseGrant) {
    let Some(script) = Script::of(&spec.labels) else { return };
    let mut attempt = Attempt {
        api,
        rng,
        task: lease.task,
        token: lease.token,
        script,
        journal: Vec::new(),
        emitter: Emitter::default(),
    };

    // If a report is lost, the lease expires.
    match attempt.run(lease.attempt > 1, state).await {
        Err(Stop::Failed { retry }) => {
            let fail = Request::Fail(lease.task, lease.token, "drawn to fail".to_owned(), retry);
            drop(attempt.request(op::untyped(fail)).await);
        }
        Err(Stop::Fenced) if attempt.draws(400_000) => attempt.act_as_zombie().await,
        Ok(()) | Err(Stop::Silent | Stop::Fenced) => {}
    }
}

impl Attempt {
    async fn run(&mut self, is_replay: bool, state: Option<State>) -> Result<(), Stop> {
        let state = self.read_state(state).await?;
        if is_replay {
            self.journal = self.request(op::journal(self.task, 0, Linearizable)).await?.entries;
            let empty = self.emitter.publication(self.task, self.token);
            let published = self.request(op::publish_events(empty)).await?;
            self.emitter.leave_out(published.stored_outside_steps);
        }

        for op in self.script.ops() {
            match op {
                Op::Emit(name) => self.emitter.emit_outside_step(name),
                Op::Steps(names) => self.run_steps(names).await?,
                Op::Sleep(name, sleep_ms) => self.sleep(name, sleep_ms).await?,
                Op::Send(messages) => self.send_messages(messages).await?,
            }
            self.maybe_publish().await;
            self.misbehave().await?;
        }

        let state = self.script.changes(&state, self.token);
        let effects = Effects { state, events: self.emitter.take(&[]), ..Effects::default() };
        if self.draws(150_000) {
            self.complete(effects.clone()).await?;
        }
        self.complete(effects).await
    }

    async fn read_state(&mut self, of_lease: Option<State>) -> Result<State, Stop> {
        let Some(session) = self.script.session() else { return Ok(State::new()) };
        let Self { task, token, .. } = *self;
        let read = |how| op::turn_state(task, token, StateQuery::After(String::new()), how);

        let state = match of_lease.filter(|_state| self.rng.bernoulli(700_000)) {
            Some(state) => state,
            None => match self.request(read(Stale)).await {
                Ok(page) => page.values,
                Err(_lagging) => self.request(read(Linearizable)).await?.values,
            },
        };
        self.api
            .world()
            .check(|it| it.sessions.history(&session).check_attempt(task, token, &state));
        Ok(state)
    }

    fn entry(&self, name: &str) -> Option<&JournalEntry> {
        self.journal.iter().find(|entry| entry.name == name)
    }

    /// Advances a random step by one event at a time, until all are recorded.
    async fn run_steps(&mut self, names: Vec<String>) -> Result<(), Stop> {
        let new = names.into_iter().filter(|name| self.entry(name).is_none());
        let mut running =
            Vec::from_iter(new.map(|name| Step { name, nth_try: 1, emitted: Vec::new() }));

        while !running.is_empty() {
            let drawn = usize::try_from(self.rng.below(running.len() as u64)).unwrap_or(0);
            let mut step = running.swap_remove(drawn);
            let value = try_value(&step.name, self.token, step.nth_try);
            step.emitted.push(self.emitter.emit_in_step(step_event(&value, step.emitted.len())));
            self.maybe_publish().await;
            self.misbehave().await?;

            if self.draws(80_000) {
                self.emitter.withdraw(&step.emitted);
                running.push(Step { nth_try: step.nth_try + 1, emitted: Vec::new(), ..step });
            } else if step.emitted.len() < EVENTS_PER_STEP {
                running.push(step);
            } else {
                let result = Ok(Payload::Inline(value.into()));
                let entry = NewEntry::new(step.name, EntryContent::Step { result, took_ms: 0 });
                let events = self.emitter.take(&step.emitted);
                self.write(vec![entry], events, None).await?;
            }
        }
        Ok(())
    }

    async fn sleep(&mut self, name: String, sleep_ms: u64) -> Result<(), Stop> {
        if self.entry(&name).is_some_and(|entry| entry.settled.is_some()) {
            return Ok(());
        }

        let wait = Wait { on: vec![name.clone()], need: None };
        let entry = NewEntry::new(name, EntryContent::Sleep { sleep_ms });
        let events = self.emitter.take(&[]);
        self.write(vec![entry], events, Some(wait)).await
    }

    async fn send_messages(&mut self, messages: Vec<(String, Script)>) -> Result<(), Stop> {
        for (name, script) in messages {
            // A later attempt's repeat of a recorded send must be harmless too.
            if self.entry(&name).is_none() || self.draws(300_000) {
                let entry = NewEntry::new(name, EntryContent::Send(Box::new(submission(script))));
                let events = self.emitter.take(&[]);
                self.write(vec![entry], events, None).await?;
            }
        }
        Ok(())
    }

    /// Ignores a refusal, so that a stalled attempt goes on to write under its stale token.
    async fn maybe_publish(&mut self) {
        if self.rng.bernoulli(500_000) {
            return;
        }

        let request = op::publish_events(self.emitter.publication(self.task, self.token)).request;
        let reply = self.api.request_any(&mut self.rng, "publish", request).await;
        if let Some(Ok(Reply::EventsPublished(published))) = reply {
            self.emitter.published(published.next);
        }
    }

    async fn write(
        &mut self,
        entries: Vec<NewEntry>,
        events: Vec<NewEvent>,
        suspend: Option<Wait>,
    ) -> Result<(), Stop> {
        let Self { task, token, .. } = *self;
        let write =
            JournalWrite { task, token, after: 0, entries, handled: Vec::new(), suspend, events };
        if self.draws(150_000) {
            drop(self.request(op::write_journal(write.clone())).await);
        }

        match send(&self.api, &mut self.rng, op::write_journal(write)).await {
            Some(Ok(written)) if !written.suspended => Ok(()),
            Some(Ok(_) | Err(RequestError::Conflict(_))) => Err(Stop::Fenced),
            Some(Err(_)) | None => Err(Stop::Silent),
        }
    }

    async fn complete(&mut self, effects: Effects) -> Result<(), Stop> {
        let Self { task, token, .. } = *self;
        let mut end = AttemptEnd::new(task, token, Ok(Payload::default()));
        end.effects = Some(Box::new(effects));
        let finish =
            Request::Worker(WorkerRequest::Finish { namespace: None, attempts: vec![end] });

        let Reply::Reported(each) = self.request(op::untyped(finish)).await? else {
            return Err(Stop::Silent);
        };
        match each.first() {
            Some(Ok(())) => {
                self.api.world().check(|checkers| checkers.tasks.completed(task, token));
                Ok(())
            }
            Some(Err(RequestError::Conflict(_))) => Err(Stop::Fenced),
            Some(Err(_)) | None => Err(Stop::Silent),
        }
    }

    /// Tries to store an event and a key that no script has, during a later attempt or turn.
    async fn act_as_zombie(&mut self) {
        pause(&mut self.rng, 600).await;
        let seq = self.emitter.emit_in_step("zombie".to_owned());
        self.maybe_publish().await;

        let events = self.emitter.take(&[seq]);
        let outcome = if self.script.session().is_some() && self.rng.bernoulli(700_000) {
            let state = [("zombie".to_owned(), Some(Payload::default()))].into();
            self.complete(Effects { state, events, ..Effects::default() }).await
        } else {
            self.write(Vec::new(), events, None).await
        };

        match outcome {
            Ok(()) => {
                let message = format!("{} accepted the stale token {}", self.task, self.token);
                self.api.world().report(Invariant::Fencing, message);
            }
            Err(Stop::Fenced) => self.api.world().count(|stats| stats.zombies += 1),
            Err(Stop::Silent | Stop::Failed { .. }) => {}
        }
    }

    fn draws(&mut self, ppm: u32) -> bool {
        !self.api.is_over() && self.rng.bernoulli(ppm)
    }

    async fn misbehave(&mut self) -> Result<(), Stop> {
        pause(&mut self.rng, 20).await;
        if self.draws(4_000) {
            return Err(Stop::Silent);
        }
        if self.draws(25_000) {
            return Err(Stop::Failed { retry: self.rng.bernoulli(600_000) });
        }
        if self.draws(4_000) {
            SimRuntime::sleep(Duration::from_millis(LEASE_TTL_MS + self.rng.below(1_000))).await;
        }
        Ok(())
    }

    async fn request<T>(&mut self, request: TypedRequest<T>) -> Result<T, Stop> {
        send(&self.api, &mut self.rng, request).await.and_then(Result::ok).ok_or(Stop::Silent)
    }
}
