//! The tasks that a guest creates: its children, and its messages to sessions.

use quorate_types::http::check_task_addressable;
use quorate_types::session::{SessionId, SessionSettings, SessionTarget};
use quorate_types::worker_stream::NewTask;
use quorate_types::workflow::{EntryKind, TIMER_MS_MAX, WRITE_BYTES_MAX};
use quorate_types::{Payload, TaskId, TaskSpec};
use quorate_worker::{Ask, Need, OperationId};
use serde_json::json;

use super::Attempt;
use super::halt::Halt;
use crate::agent::store::arguments::{fault, submission};
use crate::agent::store::bindings::quorate::actions::tasks;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::session::session::SendOptions;
use crate::agent::store::bindings::quorate::workflow::journal::ChildOptions;

/// The size of the children that collect before they get a write of their own.
const UNWRITTEN_BYTES_MAX: usize = WRITE_BYTES_MAX / 3;

#[derive(Default)]
pub(super) struct Children {
    /// The size of those that may not have been written.
    unwritten_bytes: usize,
    /// The first failure that the guest has seen and not yet gone on after, with its child.
    failure: Option<(String, String)>,
    /// Whether any such child has failed permanently, or was cancelled with its parent.
    has_final_failure: bool,
}

impl Children {
    pub(super) fn on_failure(&mut self, child: &str, error: &str, is_final: bool) {
        self.failure.get_or_insert_with(|| (child.to_owned(), error.to_owned()));
        self.has_final_failure |= is_final;
    }

    /// The guest has dealt with the failures that it has seen so far.
    pub(super) fn go_on(&mut self) {
        self.failure = None;
        self.has_final_failure = false;
    }

    /// The pause for a failure that the guest has just seen, if a retry could repair all of those.
    pub(super) fn repairable_failure(&self) -> Option<Halt> {
        let (child, error) = self.failure.clone().filter(|_failure| !self.has_final_failure)?;
        Some(Halt::ChildFailed { child, error })
    }
}

impl Attempt {
    pub(in crate::agent) async fn spawn(
        &self,
        name: String,
        capability: String,
        input: Vec<u8>,
        options: ChildOptions,
    ) -> Result<(), Fault> {
        let is_stored =
            self.act(|run| run.entry(&name).is_some_and(|it| it.task.is_some())).await?;
        let detached = options.detached;

        // A child that is refused leaves its name free, so a replay may find another entry under it.
        let task = if is_stored {
            NewTask { options: String::new(), input: Payload::default() }
        } else {
            NewTask {
                options: self.task_options(capability, options, None)?,
                input: Payload::Inline(input.into()),
            }
        };
        let input_bytes = if let Payload::Inline(input) = &task.input { input.len() } else { 0 };
        let bytes = task.options.len() + input_bytes;
        let child = self.ask(name, Ask::Child { task, detached }, Some(EntryKind::Child)).await?;

        let is_full = {
            let unwritten = &mut self.guest().children.unwritten_bytes;
            *unwritten += bytes;
            *unwritten >= UNWRITTEN_BYTES_MAX
        };
        // A program is interrupted at its `spawn`, which is the place that its journal records.
        if is_full || (self.is_program && !is_stored) {
            self.create(child).await?;
        }
        Ok(())
    }

    pub(in crate::agent) async fn task_id(&self, name: &str) -> Result<TaskId, Fault> {
        self.create(self.task_operation(name).await?).await
    }

    /// Waits until a child is stored, with all that precede it.
    async fn create(&self, child: OperationId) -> Result<TaskId, Fault> {
        let task = self.block(|run| run.poll_task(child)).await?;

        self.guest().children.unwritten_bytes = 0;
        task.map_err(|refusal| self.fault_of(&refusal))
    }

    pub(in crate::agent) async fn send(
        &self,
        name: String,
        (capability, session): (String, String),
        message: Vec<u8>,
        options: SendOptions,
    ) -> Result<(), Fault> {
        let receiver = SessionId::new("", &capability, &session);
        receiver.check().map_err(fault)?;
        if let Some(ms) = options.delay_ms.filter(|ms| *ms > TIMER_MS_MAX) {
            return Err(Fault::Invalid(format!("a delay of {ms} ms exceeds {TIMER_MS_MAX} ms")));
        }

        let shown = format!("would send to {capability}/{session}:");
        let settings = SessionSettings::new(options.idle_ms, options.events_ms);
        let target = SessionTarget { name: session, settings };
        let options = self.task_options(capability, options_of_turn(options), Some(target))?;

        self.check_outside_steps("a message")?;
        if self.lease.is_none() {
            self.show(&shown, &message);
            return Ok(());
        }

        let turn = NewTask { options, input: Payload::Inline(message.into()) };
        let sent = self.ask(name, Ask::Send(turn), Some(EntryKind::Step)).await?;
        self.suspend(&[sent], Need::All).await.map(drop)
    }

    /// Checks a new task as the log will, and returns its body of `POST /v1/tasks` without the input.
    fn task_options(
        &self,
        capability: String,
        options: ChildOptions,
        session: Option<SessionTarget>,
    ) -> Result<String, Fault> {
        let queue = options.queue.clone();
        let priority = options.priority;
        let attempts_max = options.attempts_max;
        let given = tasks::Spec {
            capabilities: vec![capability],
            input: tasks::Content::Inline(Vec::new()),
            content_type: options.content_type,
            queue: options.queue,
            priority,
            delay_ms: options.delay_ms,
            attempts_max,
            run_timeout_ms: options.run_timeout_ms,
            heartbeat_timeout_ms: None,
            idempotency_key: None,
            labels: options.labels,
        };

        let checked = submission(given, self.trace)?;
        if let Some(journals) = self.env.journals() {
            journals.check_child(&checked.spec).map_err(fault)?;
        }
        let spec = TaskSpec { session: session.map(Box::new), ..checked.spec };
        check_task_addressable(&spec).map_err(fault)?;

        // The node fills in the queue and the priority of a child that names none.
        let mut body = json!({
            "capabilities": spec.capabilities,
            "content_type": spec.content_type,
            "queue": queue,
            "priority": priority,
            "delay_ms": checked.delay_ms,
            "timeouts": spec.timeouts,
            "retry": { "attempts_max": attempts_max },
            "labels": spec.labels,
            "fairness_key": spec.fairness_key,
            "trace": spec.trace,
        });
        if let Some(session) = spec.session {
            body["session"] = json!(session.name);
            body["session_settings"] = json!(session.settings);
        }
        Ok(body.to_string())
    }
}

fn options_of_turn(options: SendOptions) -> ChildOptions {
    ChildOptions {
        content_type: options.content_type,
        queue: options.queue,
        priority: options.priority,
        delay_ms: options.delay_ms,
        attempts_max: options.attempts_max,
        run_timeout_ms: options.run_timeout_ms,
        labels: options.labels,
        detached: true,
    }
}
