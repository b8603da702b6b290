//! Answers a repeated report or signal for a task that has been archived since.
//!
//! Applying an entry never reads a pack, so the ledger refuses every such command. But none changes
//! a finished task, so the answer depends only on its record. The leader loads the record, and
//! replies with the outcome that the command has on its private copy of the state.

use quorate_ledger::{Ledger, Outcome, ShardCommand, TaskRead};
use quorate_types::service::WorkflowRequest;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::{GroupId, Request, RequestError, TaskId};

use super::Requests;
use super::plan::Plan;
use crate::context::Ctx;
use crate::frame::Operation;
use crate::message::PendingId;

/// A refused command about one task.
struct Refused {
    task: TaskId,
    command: ShardCommand,
    /// The command's position in a batch of results.
    position: usize,
}

impl Requests {
    /// Replies with a command's outcome, after checking its refusals against the archive.
    pub(super) fn on_committed(&mut self, cx: &mut Ctx<'_>, id: PendingId, mut outcome: Outcome) {
        let Some(pending) = self.pending.get(id) else { return };
        let refused = refused(&pending.operation, &outcome);
        let Some(group) = pending.target.group().filter(|_group| !refused.is_empty()) else {
            return self.on_outcome(cx, id, outcome);
        };

        let records = TaskRead::Reported(refused.iter().map(|one| one.task).collect());
        let plan = Plan::run(move |requests, cx, id| {
            refused.into_iter().for_each(|one| reconsider(cx, group, one, &mut outcome));
            requests.on_outcome(cx, id, outcome);
        });
        // The view may be older than the outcome, and still show the task as leased.
        self.reads.enqueue(id, [group], plan.with_records(records).action);
    }
}

/// The commands of an operation that may have been refused only for lack of their task's record.
fn refused(operation: &Operation, outcome: &Outcome) -> Vec<Refused> {
    if let Outcome::Rejected(error @ RequestError::Conflict(_)) = outcome {
        let report = report_of(operation).filter(|(task, _)| Ledger::may_need_record(*task, error));
        return Vec::from_iter(report.map(|(task, command)| Refused {
            task,
            command,
            position: 0,
        }));
    }

    let Outcome::Finished(each) = outcome else { return Vec::new() };
    let Some(Request::Worker(WorkerRequest::Finish { namespace, attempts })) =
        request_of(operation)
    else {
        return Vec::new();
    };
    let refused = |(position, (end, result)): (usize, (&AttemptEnd, &Result<(), RequestError>))| {
        result.as_ref().err().filter(|error| Ledger::may_need_record(end.task, error))?;
        let attempts = vec![(end.clone(), None)];
        let command = ShardCommand::Finish { namespace: namespace.clone(), attempts };
        Some(Refused { task: end.task, command, position })
    };
    attempts.iter().zip(each).enumerate().filter_map(refused).collect()
}

/// An operation's request, without its idempotency key.
fn request_of(operation: &Operation) -> Option<&Request> {
    let request = operation.as_request()?;
    Some(if let Request::Keyed(_key, inner) = request { inner } else { request })
}

/// The task and the command of an operation that the ledger recognises when it is repeated.
#[expect(clippy::wildcard_enum_match_arm, reason = "few requests are reports on a task")]
fn report_of(operation: &Operation) -> Option<(TaskId, ShardCommand)> {
    if let Operation::Abort { task, token, ref reason, .. } = *operation {
        return Some((
            task,
            ShardCommand::Fail { task, token, error: reason.clone(), retry: true },
        ));
    }

    Some(match request_of(operation)?.clone() {
        Request::Complete(task, token, result) => {
            (task, ShardCommand::Complete { task, token, result })
        }
        Request::Fail(task, token, error, retry) => {
            (task, ShardCommand::Fail { task, token, error, retry })
        }
        Request::Attest(task, token, found, signature) => {
            (task, ShardCommand::Attest { task, token, found, signature })
        }
        Request::Worker(WorkerRequest::DeferTask(deferral)) => {
            (deferral.task, ShardCommand::Defer(deferral))
        }
        Request::Workflow(WorkflowRequest::Write(write)) => {
            (write.task, ShardCommand::WriteJournal(write))
        }
        Request::Workflow(WorkflowRequest::Signal(signal)) => {
            (signal.task, ShardCommand::Signal(signal))
        }
        _ => return None,
    })
}

/// Replaces a refusal by the command's outcome on the loaded record. If the task's pack is lost,
/// that is the same refusal.
fn reconsider(cx: &Ctx<'_>, group: GroupId, refused: Refused, outcome: &mut Outcome) {
    let Refused { task, command, position } = refused;
    let Some(shard) = cx.view.group(group) else { return };

    // The task has been retried since, so the command could succeed here without being stored.
    if shard.namespace_of_unfinished(task).is_some() {
        return;
    }

    // A read loads a bounded amount. The worker sends the rest of its batch again.
    let answer = if cx.view.is_unread(task) {
        let what = "the memory for archived tasks".to_owned();
        Outcome::Rejected(RequestError::Busy { what, retry_after_ms: 50 })
    } else {
        shard.dry_run(command)
    };

    let Outcome::Finished(each) = outcome else {
        *outcome = answer;
        return;
    };
    if let Outcome::Rejected(error) = answer {
        each[position] = Err(error);
    } else if let Outcome::Finished(mut only) = answer {
        each[position] = only.remove(0);
    }
}
