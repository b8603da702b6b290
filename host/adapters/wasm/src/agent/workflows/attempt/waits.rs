//! The waits of a guest for signals, timers, children and dependencies.

use std::time::Duration;

use quorate_types::Payload;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::run::CHILD_PERMANENT;
use quorate_types::text::clipped;
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_NAME_BYTES_MAX, EntryKind, TIMER_MS_MAX, WAIT_NAMES_MAX,
};
use quorate_worker::{Ask, Failure, Need, OperationId, Run, Turn, WaitId, WorkflowFailure};

use super::Attempt;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::workflow::journal::{Ended, Outcome};

/// The values that one wait returns, which may name an entry many times.
const OUTCOMES_BYTES_MAX: u64 = 2 * BLOB_BYTES_MAX;

/// A signal with its timeout, or a sleep, in milliseconds.
#[derive(Clone, Copy)]
pub(in crate::agent) enum Timed {
    Signal(Option<u64>),
    Sleep(u64),
}

impl Attempt {
    pub(super) async fn begin_wait(
        &self,
        operations: &[OperationId],
        need: Need,
    ) -> Result<WaitId, Fault> {
        let lock = self.any_lock();
        self.act(|run| run.wait(operations, need, lock.as_deref())).await
    }

    /// Blocks until the wait has news, or a graceful cancel ends it.
    pub(super) async fn next_turn(&self, wait: WaitId) -> Result<Turn, Fault> {
        let turn = self.block(|run| run.poll_wait(wait)).await?;
        turn.map_err(|cancelled| self.fault_of(&cancelled))
    }

    /// Waits for entries that the task may suspend on.
    pub(super) async fn suspend(
        &self,
        operations: &[OperationId],
        need: Need,
    ) -> Result<Turn, Fault> {
        self.keep_progress().await?;
        let wait = self.begin_wait(operations, need).await?;
        self.next_turn(wait).await
    }

    /// This node forgets the progress with the lease, so the core hands it to the shard's leader.
    pub(super) async fn keep_progress(&self) -> Result<(), Fault> {
        let progress = self.guest().progress.take();
        if let Some(progress) = progress {
            self.journal().await?.report(progress);
        }
        Ok(())
    }

    async fn ask_timed(&self, name: String, timed: Timed) -> Result<OperationId, Fault> {
        if let Timed::Sleep(ms) | Timed::Signal(Some(ms)) = timed
            && ms > TIMER_MS_MAX
        {
            return Err(Fault::Invalid(format!("a wait of {ms} ms exceeds {TIMER_MS_MAX} ms")));
        }

        let (ask, kind) = match timed {
            Timed::Signal(ms) => (Ask::Signal(ms.map(Duration::from_millis)), EntryKind::Signal),
            Timed::Sleep(ms) => (Ask::Sleep(Duration::from_millis(ms)), EntryKind::Sleep),
        };
        self.ask(name, ask, Some(kind)).await
    }

    /// Begins a signal or a sleep with the next write.
    pub(in crate::agent) async fn start_timed(
        &self,
        name: String,
        timed: Timed,
    ) -> Result<(), Fault> {
        let operation = self.ask_timed(name, timed).await?;

        let started = self.act(|run| {
            run.make_eager(operation);
            run.interrupt_if_new(operation)
        });
        started.await?.map_err(|cancelled| self.fault_of(&cancelled))
    }

    /// Returns `None` after a signal's timeout.
    pub(in crate::agent) async fn await_timed(
        &self,
        name: String,
        timed: Timed,
    ) -> Result<Option<Vec<u8>>, Fault> {
        let operation = self.ask_timed(name.clone(), timed).await?;
        let turn = self.suspend(&[operation], Need::All).await?;

        Ok(match self.outcomes(&[name], turn).await?.pop() {
            Some(Outcome::Succeeded(value)) => Some(value),
            Some(Outcome::Failed(_)) | None => None,
        })
    }

    pub(in crate::agent) async fn is_patched(&self, name: String) -> Result<bool, Fault> {
        let operation = self.ask(name, Ask::Patch, None).await?;
        let wait = self.begin_wait(&[operation], Need::All).await?;

        let Turn::End(answers) = self.next_turn(wait).await? else { return Ok(false) };
        Ok(matches!(answers[..], [Ok(Some(_))]))
    }

    pub(in crate::agent) async fn await_all(
        &self,
        names: &[String],
    ) -> Result<Vec<Outcome>, Fault> {
        let operations = self.awaitable(names).await?;
        let turn = self.suspend(&operations, Need::All).await?;
        self.outcomes(names, turn).await
    }

    pub(in crate::agent) async fn await_first(&self, names: &[String]) -> Result<Ended, Fault> {
        let operations = self.awaitable(names).await?;
        if names.is_empty() || names.len() > WAIT_NAMES_MAX {
            let reason = format!("`first` needs at least one child, and at most {WAIT_NAMES_MAX}");
            return Err(Fault::Invalid(reason));
        }

        let turn = self.suspend(&operations, Need::One).await?;
        let first = self.act(|run| run.last_met().first().copied()).await?;
        let winner = operations.iter().position(|operation| Some(*operation) == first);
        let Some(winner) = winner else { unreachable!("the winner has taken part") };

        let outcome = self.outcomes(&names[winner..=winner], turn).await?.swap_remove(0);
        Ok(Ended { name: names[winner].clone(), outcome })
    }

    /// Looks up the names of `all` or `first`.
    async fn awaitable(&self, names: &[String]) -> Result<Vec<OperationId>, Fault> {
        self.task()?;

        let mut operations = Vec::with_capacity(names.len());
        for name in names {
            let asked = self.guest().asked.get(name).copied();
            operations.push(match asked {
                Some((operation, EntryKind::Signal | EntryKind::Sleep)) => operation,
                Some(_) | None => self.task_operation(name).await?,
            });
        }

        self.guest().children.go_on();
        Ok(operations)
    }

    /// Looks up a child or a dependency.
    pub(super) async fn task_operation(&self, name: &str) -> Result<OperationId, Fault> {
        let asked = self.guest().asked.get(name).copied();
        if let Some((operation, EntryKind::Child | EntryKind::Dependency)) = asked {
            return Ok(operation);
        }

        let kind = self.act(|run| run.entry(name).map(|entry| entry.kind)).await?;
        if kind == Some(EntryKind::Dependency) {
            return self.ask(name.to_owned(), Ask::Dependency, kind).await;
        }
        Err(Fault::Invalid(format!(
            "the name `{}` is neither a child nor a dependency of this task; call `spawn` first",
            clipped(name.to_owned(), ENTRY_NAME_BYTES_MAX)
        )))
    }

    /// Converts the end of a wait, which has delivered these entries.
    pub(super) async fn outcomes(
        &self,
        names: &[String],
        turn: Turn,
    ) -> Result<Vec<Outcome>, Fault> {
        let Turn::End(deliveries) = turn else { unreachable!("no step is aborted or repeated") };

        let mut bytes = 0;
        let mut outcomes = Vec::with_capacity(deliveries.len());
        for (name, delivery) in names.iter().zip(deliveries) {
            let outcome = match delivery {
                Ok(Some(delivered)) => Outcome::Succeeded(delivered.data.into()),
                Ok(None) => Outcome::Failed("it timed out".to_owned()),
                Err(failure) => {
                    Outcome::Failed(self.act(|run| self.reason_of(run, name, &failure)).await??)
                }
            };

            bytes += match &outcome {
                Outcome::Succeeded(value) => value.len() as u64,
                Outcome::Failed(reason) => reason.len() as u64,
            };
            if bytes > OUTCOMES_BYTES_MAX {
                let reason = format!("the values of one wait exceed {OUTCOMES_BYTES_MAX} bytes");
                return Err(Fault::Invalid(reason));
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    /// Returns the reason of a failed entry as it was recorded, and notes a child's failure.
    fn reason_of(&self, run: &Run, name: &str, failure: &Failure) -> Result<String, Fault> {
        let entry = run.entry(name).filter(|entry| entry.error.is_some());
        let Some(entry) = entry else {
            // A cancel has kept the child from beginning.
            if let Some(WorkflowFailure::Child { error, .. }) = failure.workflow_failure() {
                return Ok(error.clone());
            }
            return Err(self.fault_of(failure));
        };

        let error = entry.error.clone().unwrap_or_default();
        if entry.kind == EntryKind::Child {
            let is_permanent = entry.value == Some(Payload::Inline(CHILD_PERMANENT.into()));
            let is_cancelled =
                run.entry(ENTRY_CANCEL).is_some_and(|it| entry.created <= it.created);
            self.guest().children.on_failure(name, &error, is_permanent || is_cancelled);
        }
        Ok(error)
    }
}
