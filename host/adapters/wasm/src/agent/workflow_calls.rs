//! The host interface `quorate:workflow/journal`: moves entries and values between the guest and
//! its run.

use std::sync::Arc;

use quorate_types::limits::{INLINE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::run::Pause;
use quorate_types::text::clipped;
use quorate_types::workflow::{
    EntryContent, EntryKind, JournalEntry, JournalWrite, Signal, TIMER_MS_MAX, note,
};
use quorate_types::{Payload, Submission};
use tokio::task::JoinSet;

use super::action_calls::{fault, submission};
use super::blobs::OnOutage;
use super::cluster_calls::{or_fault, parse};
use super::host_calls::{self, HostResult};
use super::state::AgentState;
use super::workflow_run::{Need, Settings, note_step};
use super::workflow_writes::journals;
use crate::agent::bindings::quorate::actions::tasks;
use crate::agent::bindings::quorate::common::types::Fault;
use crate::agent::bindings::quorate::workflow::journal::{self, ChildOptions, Ended, Outcome};

/// The time after which a running step is noted in the journal, milliseconds.
const NOTICE_MS: u64 = 1_000;
/// The pauses between reads of a timer that is due, milliseconds. After them, the task suspends.
const TIMER_POLLS_MS: [u64; 5] = [1, 2, 4, 8, 16];
/// The delay of a task that leaves a stopping node, in which its leader learns of the stop. Below
/// feature level 27 it never does, and the task can come back at this interval.
const HANDOVER_DELAY_MS: u64 = 1_000;
/// The delay of a run that would pause, below feature level 27.
const UNPAUSED_DELAY_MS: u64 = 30_000;

fn missing(name: &str) -> Fault {
    Fault::Internal(format!("the journal lacks the entry `{name}`"))
}

impl AgentState {
    /// Ends the run after `handle` has returned, and commits the changes that are left.
    pub(super) async fn finish_workflow(&mut self, has_succeeded: bool) -> Result<(), Fault> {
        let Some(run) = &mut self.workflow else { return Ok(()) };
        let verdict = if has_succeeded { run.check_success() } else { Ok(()) };
        if has_succeeded && verdict.is_ok() {
            run.go_on();
        }

        let written =
            if run.has_changes() { Box::pin(self.write_changes(None)).await } else { Ok(()) };
        let held = self.workflow.take().map_or(0, |run| run.held_bytes);
        self.release_bytes(held);
        verdict.and(written)
    }

    /// Takes a name, and makes space for its entry. Returns whether the journal already has it.
    pub(super) async fn claim(&mut self, name: &str, kind: EntryKind) -> Result<bool, Fault> {
        if self.loaded_run().await?.has_full_write() {
            self.write_changes(None).await?;
        }
        let claimed = self.run()?.claim(name, kind);
        if let Some(pause) = self.run()?.pause() {
            Box::pin(self.pause(pause)).await;
        }
        claimed
    }

    /// Gives the task back to be paused, or to wait for other code if it is being cancelled. Returns
    /// only if the cluster refuses that.
    async fn pause(&mut self, pause: Pause) {
        let env = Arc::clone(&self.env);
        let Some(journals) = env.journals() else { return };

        let reason = pause.reason.clone();
        if journals.pause(pause).await.is_ok() {
            // The node drops this work once it sees that the lease has ended.
            self.console.lock().flush();
            std::future::pending::<()>().await;
        }
        self.defer(UNPAUSED_DELAY_MS, reason).await;
    }

    /// Gives the task back if the node is stopping, because a step that the stop cut short would run
    /// twice. Never returns in that case.
    async fn hand_over_if_stopping(&mut self) -> Result<(), Fault> {
        if journals(&*self.env)?.is_stopping() && !self.run()?.has_running_step() {
            self.defer(HANDOVER_DELAY_MS, "its node is stopping".to_owned()).await;
        }
        Ok(())
    }

    async fn warn_of_overlap(&mut self, name: &str) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        let run = self.run()?;
        let Some(message) = run.overlap(name) else { return Ok(()) };
        tracing::warn!(task = %run.task, "{message}");

        let entry = note_step(note::OVERLAP.to_owned(), &message.as_str().into(), 0);
        let write = JournalWrite { entries: vec![entry], ..run.empty_write() };
        self.console.lock().report(&message);
        // Only `task why` misses a note that is refused, as it is below feature level 27.
        journals(&*env)?.write(write).await.ok();
        Ok(())
    }

    async fn wait(&mut self, names: &[String], need: Need) -> Result<(), Fault> {
        while let Some(wait) = self.run()?.unmet(names, need)? {
            self.warn_of_overlap(names.first().map_or("a wait", String::as_str)).await?;
            self.write_changes(Some(wait)).await?;
        }
        Ok(())
    }

    /// Adds a signal or a sleep, unless the journal has it. Returns whether it is new.
    pub(super) async fn start_wait(
        &mut self,
        name: &str,
        content: EntryContent,
    ) -> Result<bool, Fault> {
        if let EntryContent::Sleep { sleep_ms: ms } | EntryContent::Signal { timeout_ms: Some(ms) } =
            content
            && ms > TIMER_MS_MAX
        {
            return Err(Fault::Invalid(format!("a wait of {ms} ms exceeds {TIMER_MS_MAX} ms")));
        }
        if self.claim(name, content.kind()).await? {
            return Ok(false);
        }

        let run = self.run()?;
        run.interrupt(&[name])?;
        run.add(name.to_owned(), content);
        Ok(true)
    }

    /// Adds a signal or a sleep, and waits for it.
    async fn wait_for_new(&mut self, name: &str, content: EntryContent) -> Result<(), Fault> {
        let timer_ms = match content {
            EntryContent::Sleep { sleep_ms } => Some(sleep_ms),
            EntryContent::Signal { timeout_ms } => timeout_ms,
            EntryContent::Step { .. }
            | EntryContent::Child { .. }
            | EntryContent::Send(_)
            | EntryContent::Save(..) => None,
        };
        if self.start_wait(name, content).await?
            && let Some(ms) = timer_ms
        {
            self.stay_for_timer(name, ms).await?;
        }
        self.wait(&[name.to_owned()], Need::All).await
    }

    /// Waits for a short timer in the instance, so that a loop of them is not replayed at each turn.
    async fn stay_for_timer(&mut self, name: &str, ms: u64) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        if !self.run()?.may_stay_for(ms, env.now_ms()) {
            return Ok(());
        }
        // The task's run timeout may rule it out.
        self.settings().await?;
        if !self.run()?.may_stay_for(ms, env.now_ms()) {
            return Ok(());
        }

        self.write_changes(None).await?;
        env.sleep(ms).await;
        for pause_ms in TIMER_POLLS_MS {
            env.sleep(pause_ms).await;
            self.read_changes().await?;
            if self.stored(name)?.settled.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Notes in the journal that a step is running, unless the returned set is dropped soon.
    fn notice_of(&mut self, step: &str) -> Result<JoinSet<()>, Fault> {
        let env = Arc::clone(&self.env);
        let run = self.run()?;
        let entry = note_step(format!("{}{step}", note::RUNNING), &true.into(), NOTICE_MS);
        let write = JournalWrite { entries: vec![entry], ..run.empty_write() };

        let mut notice = JoinSet::new();
        notice.spawn(async move {
            env.sleep(NOTICE_MS).await;
            if let Some(journals) = env.journals() {
                // Only `task why` misses a note that is refused.
                journals.write(write).await.ok();
            }
        });
        Ok(notice)
    }

    async fn join_tasks(&mut self, names: &[String], need: Need) -> Result<(), Fault> {
        let run = self.loaded_run().await?;
        names.iter().try_for_each(|name| run.check_is_awaitable(name))?;
        run.go_on();
        self.wait(names, need).await
    }

    pub(super) async fn store_value(&mut self, value: Vec<u8>) -> Result<Payload, Fault> {
        let size = value.len();
        if size <= INLINE_BYTES_MAX {
            return Ok(Payload::Inline(value.into()));
        }

        let size = size as u64;
        self.hold_bytes(size)?;
        let stored = self.store_when_space(value.into()).await;
        self.release_bytes(size);
        Ok(Payload::Blob { digest: stored.map_err(host_calls::fault)?, size })
    }

    fn stored(&mut self, name: &str) -> Result<&JournalEntry, Fault> {
        self.run()?.entry(name).ok_or_else(|| missing(name))
    }

    /// Returns the outcomes of settled entries, within the limit on the bytes that an agent holds.
    async fn outcomes(&mut self, names: &[String]) -> Result<Vec<Outcome>, Fault> {
        let (held_before, mut outcomes) = (self.held_bytes, Vec::new());
        let fetched = async {
            for name in names {
                outcomes.push(self.held_outcome(name).await?);
            }
            Ok(())
        };
        let fetched: Result<(), Fault> = fetched.await;
        self.release_bytes(self.held_bytes - held_before);
        fetched.map(|()| outcomes)
    }

    async fn whole_entry(&mut self, name: &str) -> Result<JournalEntry, Fault> {
        let (env, seq) = (Arc::clone(&self.env), self.stored(name)?.seq);
        let run = self.run()?;
        if run.whole_entry(name).is_none() {
            run.reread = journals(&*env)?.read(run.task, seq - 1).await.map_err(fault)?.entries;
        }
        run.whole_entry(name).cloned().ok_or_else(|| missing(name))
    }

    async fn held_outcome(&mut self, name: &str) -> Result<Outcome, Fault> {
        if self.run()?.is_withheld(name) {
            return Ok(Outcome::Failed("it was cancelled".to_owned()));
        }
        let JournalEntry { kind, value, error, timed_out, .. } = self.whole_entry(name).await?;
        if timed_out {
            return Ok(Outcome::Failed("it timed out".to_owned()));
        }
        if let Some(error) = error {
            self.hold_bytes(error.len() as u64)?;
            if kind == EntryKind::Child {
                self.run()?.saw_failure(name);
            }
            return Ok(Outcome::Failed(error));
        }
        let value = match value.unwrap_or_default() {
            Payload::Inline(value) => self.hold_bytes(value.len() as u64).map(|()| value),
            Payload::Blob { digest, .. } => self.read_held(digest, OnOutage::Defer).await,
        };
        Ok(Outcome::Succeeded(value?.into()))
    }

    async fn outcome(&mut self, name: String) -> Result<Outcome, Fault> {
        Ok(self.outcomes(&[name]).await?.swap_remove(0))
    }

    async fn settings(&mut self) -> Result<Settings, Fault> {
        let env = Arc::clone(&self.env);
        let run = self.run()?;
        if let Some(settings) = &run.settings {
            return Ok(settings.clone());
        }

        let spec = journals(&*env)?.spec(run.task).await.map_err(fault)?;
        let run_timeout_ms = spec.timeouts.run_ms;
        let settings = Settings { queue: spec.queue, priority: spec.priority, run_timeout_ms };
        Ok(run.settings.insert(settings).clone())
    }

    async fn child(
        &mut self,
        capability: String,
        input: Vec<u8>,
        options: ChildOptions,
    ) -> Result<Submission, Fault> {
        let Settings { queue, priority, .. } = self.settings().await?;
        let spec = tasks::Spec {
            capabilities: vec![capability],
            input: tasks::Content::Inline(Vec::new()),
            content_type: options.content_type,
            queue: options.queue.or(Some(queue)),
            priority: options.priority.or(Some(priority)),
            delay_ms: options.delay_ms,
            attempts_max: options.attempts_max,
            run_timeout_ms: options.run_timeout_ms,
            heartbeat_timeout_ms: None,
            idempotency_key: None,
            labels: options.labels,
        };
        let mut child = submission(spec, self.trace)?;
        journals(&*self.env)?.check_child(&child.spec).map_err(fault)?;
        child.spec.input = self.store_value(input).await?;
        Ok(child)
    }
}

const DEFAULT_OPTIONS: ChildOptions = ChildOptions {
    content_type: None,
    queue: None,
    priority: None,
    delay_ms: None,
    attempts_max: None,
    run_timeout_ms: None,
    labels: Vec::new(),
    detached: false,
};

impl journal::Host for AgentState {
    async fn begin_step(&mut self, name: String) -> HostResult<Option<Outcome>> {
        if or_fault!(self.claim(&name, EntryKind::Step).await) {
            return Ok(self.outcome(name).await.map(Some));
        }
        or_fault!(self.warn_of_overlap(&name).await);
        // The step's side effect may depend on the children and decisions before it.
        or_fault!(self.write_changes(None).await);
        or_fault!(self.hand_over_if_stopping().await);

        let now_ms = self.env.now_ms();
        or_fault!(or_fault!(self.run()).interrupt(&[&name]));
        let notice = or_fault!(self.notice_of(&name));
        or_fault!(self.effects()).events.lock().begin_step(name.clone());
        or_fault!(self.run()).start_step(name, now_ms, notice);
        Ok(Ok(None))
    }

    async fn end_step(&mut self, name: String, outcome: Outcome) -> HostResult<()> {
        let now_ms = self.env.now_ms();
        let took_ms = or_fault!(or_fault!(self.run()).step_time(&name, now_ms));
        let result = match outcome {
            Outcome::Succeeded(value) => Ok(or_fault!(self.store_value(value).await)),
            Outcome::Failed(reason) => {
                Err(clipped(self.console.lock().redact(&reason), REASON_BYTES_MAX))
            }
        };
        or_fault!(self.write_changes(None).await);

        let effects = or_fault!(self.effects());
        effects.events.lock().end_step(&name, result.is_ok());
        effects.emitted.notify_one();
        or_fault!(self.run()).add(name, EntryContent::Step { result, took_ms });
        Ok(self.write_changes(None).await)
    }

    fn key(&mut self, name: String) -> HostResult<String> {
        // The trace id tells this task from one with the same id in another cluster.
        let trace = self.trace;
        Ok(self.run().map(|run| format!("{trace}-{}/{name}", run.task)))
    }

    async fn spawn(
        &mut self,
        name: String,
        capability: String,
        input: Vec<u8>,
        options: Option<ChildOptions>,
    ) -> HostResult<()> {
        if or_fault!(self.loaded_run().await).stored_kind(&name, EntryKind::Child).is_some() {
            return Ok(self.claim(&name, EntryKind::Child).await.map(drop));
        }
        let options = options.unwrap_or(DEFAULT_OPTIONS);
        let detached = options.detached;
        let submission = Box::new(or_fault!(self.child(capability, input, options).await));
        // A child that is refused leaves its name free.
        or_fault!(self.claim(&name, EntryKind::Child).await);
        let run = or_fault!(self.run());
        // A program's end is not seen here, so it cannot be interrupted later.
        if !run.batches_children {
            or_fault!(run.interrupt(&[&name]));
        }
        if run.is_cancel_pending() {
            run.withhold(name);
            return Ok(Ok(()));
        }

        run.add(name, EntryContent::Child { submission, detached });
        Ok(if run.batches_children { Ok(()) } else { self.write_changes(None).await })
    }

    async fn task_id(&mut self, name: String) -> HostResult<String> {
        or_fault!(or_fault!(self.loaded_run().await).check_is_task(&name));
        let run = or_fault!(self.run());
        if run.is_withheld(&name) {
            or_fault!(run.interrupt(&[&name]));
            return Ok(Err(Fault::Invalid(format!(
                "the child `{name}` was cancelled before it began"
            ))));
        }

        or_fault!(self.write_changes(None).await);
        Ok(self.stored(&name).map(|entry| entry.task.unwrap_or_default().to_string()))
    }

    async fn all(&mut self, names: Vec<String>) -> HostResult<Vec<Outcome>> {
        or_fault!(self.join_tasks(&names, Need::All).await);
        Ok(self.outcomes(&names).await)
    }

    async fn first(&mut self, names: Vec<String>) -> HostResult<Ended> {
        or_fault!(self.join_tasks(&names, Need::One).await);
        let run = or_fault!(self.run());
        let entries = names.iter().filter_map(|name| run.entry(name));
        let first = entries.filter(|entry| entry.settled.is_some()).min_by_key(|entry| entry.seq);
        // A withheld child has been cancelled since the interruption, before anything later settled.
        let withheld =
            names.iter().find(|name| run.is_withheld(name)).filter(|_| run.was_interrupted());
        let Some(name) = withheld.or(first.map(|entry| &entry.name)).cloned() else {
            return Ok(Err(Fault::Invalid("`first` needs at least one child".to_owned())));
        };
        Ok(self.outcome(name.clone()).await.map(|outcome| Ended { name, outcome }))
    }

    async fn signal(
        &mut self,
        name: String,
        timeout_ms: Option<u64>,
    ) -> HostResult<Option<Vec<u8>>> {
        or_fault!(self.wait_for_new(&name, EntryContent::Signal { timeout_ms }).await);
        if or_fault!(self.stored(&name)).timed_out {
            return Ok(Ok(None));
        }
        Ok(self.outcome(name).await.and_then(|outcome| match outcome {
            Outcome::Succeeded(value) => Ok(Some(value)),
            Outcome::Failed(reason) => Err(Fault::Internal(reason)),
        }))
    }

    async fn sleep(&mut self, name: String, duration_ms: u64) -> HostResult<()> {
        Ok(self.wait_for_new(&name, EntryContent::Sleep { sleep_ms: duration_ms }).await)
    }

    async fn send_signal(&mut self, task: String, name: String, value: Vec<u8>) -> HostResult<()> {
        let (env, task) = (Arc::clone(&self.env), or_fault!(parse(&task)));
        let journals = or_fault!(journals(&*env));
        let value = or_fault!(self.store_value(value).await);
        Ok(journals.signal(Signal { task, name, value }).await.map_err(fault))
    }

    fn is_cancelling(&mut self) -> wasmtime::Result<bool> {
        Ok(self.workflow.as_ref().is_some_and(|run| run.was_interrupted()))
    }
}
