//! Steps, children and waits: moves entries and values between the guest and its run.

use std::sync::Arc;

use quorate_types::limits::{INLINE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::run::CHILD_PERMANENT;
use quorate_types::text::clipped;
use quorate_types::workflow::{
    ENTRY_CANCEL, EntryContent, EntryKind, JournalEntry, JournalWrite, Signal, TIMER_MS_MAX, Wait,
    note,
};
use quorate_types::{Payload, Submission};
use tokio::task::JoinSet;

use super::action_calls::{fault, submission};
use super::blobs::OnOutage;
use super::cluster_calls::parse;
use super::host_calls;
use super::state::AgentState;
use super::workflow_halt::Halt;
use super::workflow_run::{Need, Settings, note_step};
use super::workflow_writes::journals;
use crate::agent::bindings::quorate::actions::tasks;
use crate::agent::bindings::quorate::common::types::Fault;
use crate::agent::bindings::quorate::workflow::journal::{ChildOptions, Ended, Outcome};

/// The time after which a running step is noted in the journal, milliseconds.
const NOTICE_MS: u64 = 1_000;
/// The pauses between reads of a timer that is due, milliseconds. After them, the task suspends.
const TIMER_POLLS_MS: [u64; 5] = [1, 2, 4, 8, 16];
/// The delay of a task that leaves a stopping node, in which its leader learns of the stop.
const HANDOVER_DELAY_MS: u64 = 1_000;

fn missing(name: &str) -> Fault {
    Fault::Internal(format!("the journal lacks the entry `{name}`"))
}

impl AgentState {
    /// Takes a name, and makes space for its entry. Returns whether the journal already has it.
    pub(super) async fn claim(&mut self, name: &str, kind: EntryKind) -> Result<bool, Fault> {
        if self.loaded_run().await?.has_full_write() {
            self.write_changes(None).await?;
        }
        let is_stored = self.run()?.claim(name, kind)?;
        if kind == EntryKind::Step {
            self.run()?.check_path();
        }
        self.pause_if_halted().await?;
        Ok(is_stored)
    }

    /// Gives the task back if the node is stopping, because a step that the stop cut short would run
    /// twice. Never returns in that case.
    async fn hand_over_if_stopping(&mut self) -> Result<(), Fault> {
        if journals(&*self.env)?.is_stopping() && self.run()?.steps.can_replay() {
            self.defer(HANDOVER_DELAY_MS, "its node is stopping".to_owned()).await;
        }
        Ok(())
    }

    async fn wait(&mut self, names: &[String], need: Need) -> Result<(), Fault> {
        self.check_path().await?;
        while let Some(wait) = self.run()?.unmet(names, need)? {
            self.suspend(wait).await?;
        }
        Ok(())
    }

    /// Returns only if the wait is met by now, or if a cancel has arrived.
    pub(super) async fn suspend(&mut self, wait: Wait) -> Result<(), Fault> {
        self.run()?.check_suspension(wait.on.last().map_or("", String::as_str));
        self.write_changes(Some(wait)).await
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
        run.interrupt(name)?;
        run.add(name.to_owned(), content);
        Ok(true)
    }

    /// Adds a signal or a sleep, and waits for it.
    pub(super) async fn wait_for_new(
        &mut self,
        name: &str,
        content: EntryContent,
    ) -> Result<(), Fault> {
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
        run.children.go_on();
        names.iter().for_each(|name| run.children.on_awaited(name));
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

    pub(super) async fn whole_entry(&mut self, name: &str) -> Result<JournalEntry, Fault> {
        let (env, seq) = (Arc::clone(&self.env), self.stored(name)?.seq);
        let run = self.run()?;
        if run.journal.whole_entry(name).is_none() {
            let page = journals(&*env)?.read(run.task, seq - 1).await.map_err(fault)?;
            run.journal.on_reread(page.entries);
        }
        run.journal.whole_entry(name).cloned().ok_or_else(|| missing(name))
    }

    async fn held_outcome(&mut self, name: &str) -> Result<Outcome, Fault> {
        if self.run()?.children.is_withheld(name) {
            return Ok(Outcome::Failed("it was cancelled".to_owned()));
        }
        let JournalEntry { kind, created, value, error, timed_out, .. } =
            self.whole_entry(name).await?;
        if timed_out {
            return Ok(Outcome::Failed("it timed out".to_owned()));
        }
        if let Some(error) = error {
            self.hold_bytes(error.len() as u64)?;
            if kind == EntryKind::Child {
                let run = self.run()?;
                let is_permanent = value == Some(Payload::Inline(CHILD_PERMANENT.into()));
                let is_cancelled = run.entry(ENTRY_CANCEL).is_some_and(|it| created <= it.created);
                run.children.saw_failure(name, is_permanent || is_cancelled);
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

    pub(super) async fn open_step(&mut self, name: String) -> Result<Option<Outcome>, Fault> {
        if self.claim(&name, EntryKind::Step).await? {
            return self.outcome(name).await.map(Some);
        }

        // The step's side effect may depend on the children and decisions before it.
        self.write_changes(None).await?;
        self.hand_over_if_stopping().await?;
        self.run()?.interrupt(&name)?;
        // The events before a step stay, however the step ends.
        self.write_outside_events().await?;

        let now_ms = self.env.now_ms();
        let notice = self.notice_of(&name)?;
        self.effects()?.events.lock().begin_step(name.clone());
        let run = self.run()?;
        run.steps.begin(name, now_ms, run.journal.seq(), notice);
        Ok(None)
    }

    pub(super) async fn close_step(&mut self, name: String, outcome: Outcome) -> Result<(), Fault> {
        let now_ms = self.env.now_ms();
        let took_ms = self.run()?.step_time(&name, now_ms)?;
        self.check_locks(&name).await?;

        // A fault would make the next attempt run the step again.
        let Err(refusal) = self.record_step(name.clone(), outcome, took_ms).await else {
            return Ok(());
        };
        let error = match refusal {
            Fault::Invalid(error) | Fault::Internal(error) => error,
            Fault::Unavailable(_) | Fault::OverBudget | Fault::UnsupportedSchema(_) => {
                "the node is out of memory".to_owned()
            }
        };
        self.halt(Halt::Unstorable { step: name, error }).await
    }

    async fn record_step(
        &mut self,
        name: String,
        outcome: Outcome,
        took_ms: u64,
    ) -> Result<(), Fault> {
        let result = match outcome {
            Outcome::Succeeded(value) => Ok(self.store_value(value).await?),
            Outcome::Failed(reason) => {
                Err(clipped(self.console.lock().redact(&reason), REASON_BYTES_MAX))
            }
        };
        self.write_changes(None).await?;

        let effects = self.effects()?;
        effects.events.lock().end_step(&name, result.is_ok());
        effects.emitted.notify_one();
        self.run()?.add(name, EntryContent::Step { result, took_ms });
        self.write_changes(None).await
    }

    pub(super) async fn spawn_child(
        &mut self,
        name: String,
        capability: String,
        input: Vec<u8>,
        options: ChildOptions,
    ) -> Result<(), Fault> {
        let detached = options.detached;
        let stored = self.loaded_run().await?.journal.stored_kind(&name, EntryKind::Child);
        let is_stored = stored == Some(EntryKind::Child);

        // A child that is refused leaves its name free, so a replay may find another entry under it.
        let submission = if is_stored {
            None
        } else {
            Some(Box::new(self.child(capability, input, options).await?))
        };
        self.claim(&name, EntryKind::Child).await?;

        let run = self.run()?;
        if !detached && !run.history.is_old(run.entry(&name).filter(|_entry| is_stored)) {
            run.children.on_attached(&name);
        }
        let Some(submission) = submission else { return Ok(()) };

        // A program is interrupted at its `spawn`, which is the place that its journal records.
        if !run.batches_children {
            run.interrupt(&name)?;
        }
        if run.is_cancel_pending() {
            run.children.withhold(name);
            return Ok(());
        }

        run.add(name, EntryContent::Child { submission, detached });
        if run.batches_children { Ok(()) } else { self.write_changes(None).await }
    }

    pub(super) async fn id_of_child(&mut self, name: String) -> Result<String, Fault> {
        let run = self.loaded_run().await?;
        run.check_is_task(&name)?;
        if run.children.is_withheld(&name) {
            run.interrupt(&name)?;
            let reason = format!("the child `{name}` was cancelled before it began");
            return Err(Fault::Invalid(reason));
        }

        self.write_changes(None).await?;
        Ok(self.stored(&name)?.task.unwrap_or_default().to_string())
    }

    pub(super) async fn await_all(&mut self, names: Vec<String>) -> Result<Vec<Outcome>, Fault> {
        self.join_tasks(&names, Need::All).await?;
        self.outcomes(&names).await
    }

    pub(super) async fn await_first(&mut self, names: Vec<String>) -> Result<Ended, Fault> {
        self.join_tasks(&names, Need::One).await?;

        let run = self.run()?;
        run.has_raced = true;
        let entries = names.iter().filter_map(|name| run.entry(name));
        let first = entries.filter(|entry| entry.settled.is_some()).min_by_key(|entry| entry.seq);
        // A withheld child has been cancelled since the interruption, before anything later settled.
        let withheld = names.iter().find(|name| run.children.is_withheld(name));
        let withheld = withheld.filter(|_name| run.was_interrupted());
        let Some(name) = withheld.or(first.map(|entry| &entry.name)).cloned() else {
            return Err(Fault::Invalid("`first` needs at least one child".to_owned()));
        };

        let outcome = self.outcome(name.clone()).await?;
        Ok(Ended { name, outcome })
    }

    pub(super) async fn await_signal(
        &mut self,
        name: String,
        timeout_ms: Option<u64>,
    ) -> Result<Option<Vec<u8>>, Fault> {
        self.wait_for_new(&name, EntryContent::Signal { timeout_ms }).await?;
        if self.stored(&name)?.timed_out {
            return Ok(None);
        }

        match self.outcome(name).await? {
            Outcome::Succeeded(value) => Ok(Some(value)),
            Outcome::Failed(reason) => Err(Fault::Internal(reason)),
        }
    }

    pub(super) async fn signal_task(
        &mut self,
        task: &str,
        name: String,
        value: Vec<u8>,
    ) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        let task = parse(task)?;
        let journals = journals(&*env)?;

        let value = self.store_value(value).await?;
        journals.signal(Signal { task, name, value }).await.map_err(fault)
    }
}
