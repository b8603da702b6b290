//! Prepares and validates an external worker's poll, before the `agents` subsystem holds it open.
//!
//! A worker that is marked down is revived first. Then a read barrier brings this node up to date
//! if a stale view could give a wrong answer: the worker is unknown here, the poll will not wait for
//! tasks that are on their way, or several shards must be compared by priority.
//!
//! The barrier of a short poll matters only if the poll ends without work, or finds older leases.
//! So it is put off, and the polls of a busy worker need none. Nor does a standing poll, whose end
//! does not claim that no task is ready.

use std::time::Duration;

use quorate_types::agent::LivenessChange;
use quorate_types::worker::{WorkPoll, WorkerRequest};
use quorate_types::{AgentId, Reply, Request, RequestError, ShardLayout};

use super::Requests;
use super::pending::Origin;
use crate::context::{Ctx, disk_blocked, registration_ended};
use crate::frame::{OpResult, Operation, reject};
use crate::message::{CatchUp, PendingId, Poll, Target, ToAgents};

/// A poll with a shorter wait stays open for up to this long while a task is ready for its worker,
/// because an assignment takes a commit.
const ASSIGNMENT_WAIT: Duration = Duration::from_secs(2);
/// A known worker's poll goes on without its preparation after this long, such as in an election.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which a short poll's barrier is put off: many commits, even on a busy cluster.
const CATCH_UP_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Revive,
    CatchUp,
    /// The barrier of a poll that is already open.
    CatchUpLate,
}

impl Requests {
    /// Starts the next step after `finished` that the poll needs, or else opens the poll.
    pub(super) fn prepare_poll(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        finished: Option<(Step, OpResult)>,
    ) {
        if cx.config.layout.shards().any(|group| cx.state.cannot_follow(group)) {
            return self.finish(cx, id, reject(disk_blocked()));
        }
        let Some(pending) = self.pending.get(id) else { return };
        let Some(Request::Worker(WorkerRequest::Poll(poll))) = pending.operation.as_request()
        else {
            unreachable!("request {id} is not a poll")
        };
        let &WorkPoll { agent, incarnation, max, wait_ms, .. } = poll;
        let (wait, left) = (Duration::from_millis(wait_ms), pending.deadline.since(cx.now.mono));
        let (started_at, step) = (pending.started_at, finished.as_ref().map(|(step, _)| *step));
        let record = cx.view.agent(agent).filter(|record| record.incarnation >= incarnation);
        if let Some(record) = record {
            if record.incarnation > incarnation || record.retired.is_some() {
                return self.finish(cx, id, reject(registration_ended(agent, incarnation)));
            }
            if record.spec.hosted {
                let reason =
                    format!("agent {agent} is hosted by a node, so it cannot poll for tasks");
                return self.finish(cx, id, reject(RequestError::Invalid(reason)));
            }
        }
        let layout = cx.config.layout;
        let timeout = if record.is_some() { STEP_TIMEOUT.min(left / 2) } else { left };
        if step.is_none() && record.is_some_and(|record| record.down.is_some()) {
            let revive = vec![LivenessChange { agent, incarnation, silent_ms: None }];
            let (origin, request) = (Origin::Poll(id, Step::Revive), Request::SetLiveness(revive));
            return self.start(cx, origin, Target::SYSTEM, request.into(), timeout);
        }
        // With several shards, each poll needs a new offer, before which the leaders catch up.
        // A lower limit on leases holds for one delivery.
        let is_limited = poll.max_leases.is_some_and(|max| max > 0);
        let is_standing = poll.is_standing && layout == ShardLayout::ONE && !is_limited;
        let is_short = wait < ASSIGNMENT_WAIT && !is_standing;
        let may_put_off = is_short && wait >= CATCH_UP_DELAY && !cx.is_worker();
        let must_be_current =
            record.is_none() || is_short && !may_put_off || layout != ShardLayout::ONE;
        // A worker node has the leases of another node's agent only after it has asked for them.
        let is_guest = cx.is_worker() && record.is_some_and(|one| one.spec.node != cx.config.node);
        if step < Some(Step::CatchUp) && (must_be_current || is_guest) {
            cx.post(crate::message::ToWorkers::Polling(agent));
            let (origin, local) = (Origin::Poll(id, Step::CatchUp), Target::Node(cx.config.node));
            let barrier = Request::ReadBarrier(layout.groups().collect());
            return self.start(cx, origin, local, barrier.into(), timeout);
        }
        let result = match (record, finished, cx.view.agent(agent)) {
            (Some(_), ..) => {
                let extended_until = cx.now.mono + ASSIGNMENT_WAIT.min(left / 2);
                let longest = if poll.is_standing { wait } else { ASSIGNMENT_WAIT };
                let extended_until = extended_until.min(started_at + longest);
                return cx.post(ToAgents::Poll(Poll {
                    id,
                    agent,
                    incarnation,
                    until: started_at + wait,
                    extended_until,
                    max_leases: max.max(1).min(poll.max_leases.unwrap_or(u32::MAX)),
                    max_calls: max.max(1).min(poll.max_calls.unwrap_or(u32::MAX)),
                    holding: poll.holding.clone(),
                    running: poll.running.clone(),
                    reported: poll.reported.clone(),
                    is_standing,
                    feeds_stream: poll.is_standing,
                    catch_up: if step >= Some(Step::CatchUp) {
                        CatchUp::Done
                    } else if may_put_off {
                        CatchUp::At(started_at + CATCH_UP_DELAY)
                    } else {
                        CatchUp::Skipped
                    },
                }));
            }
            (None, Some((_step, failed @ Err(_))), _) => failed,
            (None, _, None) => reject(RequestError::NotFound(format!("agent {agent}"))),
            (None, _, Some(known)) => reject(RequestError::Conflict(format!(
                "agent {agent} is at incarnation {}, not {incarnation}; use the incarnation that \
                 its registration returned",
                known.incarnation
            ))),
        };
        self.finish(cx, id, result);
    }

    pub(super) fn catch_up_open_poll(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        let (origin, local) = (Origin::Poll(id, Step::CatchUpLate), Target::Node(cx.config.node));
        let barrier = Request::ReadBarrier(cx.config.layout.groups().collect());
        self.start(cx, origin, local, barrier.into(), STEP_TIMEOUT);
        // This step has already requested its read indexes.
        self.request_read_indexes(cx);
    }

    /// Ends the wait of a worker's polls that count on its results, whether or not they are open.
    pub(super) fn end_wait(&mut self, cx: &mut Ctx<'_>, id: PendingId, agent: AgentId) {
        for (poll_id, pending) in self.pending.iter_mut() {
            if let Operation::Api(request) = &mut pending.operation
                && let Request::Worker(WorkerRequest::Poll(poll)) = request.as_mut()
                && poll.agent == agent
                && !poll.reported.is_empty()
            {
                (poll.wait_ms, poll.reported) = (0, Vec::new());
                cx.post(ToAgents::EndWait(poll_id));
            }
        }
        cx.reply(id, Reply::Done);
    }
}
