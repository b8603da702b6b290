//! Waits for a worker's poll, and loses no call if the worker's token ends meanwhile.
//!
//! A call is handed out only once. So the token is checked once more when the work arrives, and that
//! check is the last: the calls then go either to the worker or back to their queue.

use std::pin::pin;
use std::time::Duration;

use futures::future::join;
use quorate_types::service::op;
use quorate_types::worker::{Work, WorkPoll, WorkerRequest};
use quorate_types::{AgentId, Incarnation, Reply, Request, RequestError};

use crate::server::Api;
use crate::server::access::Access;

/// The time in which the node must end a poll, or take its calls back.
const CLEANUP_MS: u64 = 2_000;

pub(crate) async fn take_work(
    api: &Api,
    access: &Access,
    poll: WorkPoll,
    deadline_ms: u64,
) -> Result<Work, RequestError> {
    let worker = (poll.agent, poll.incarnation);
    let deadline_ms = poll.wait_ms + deadline_ms;
    let request = Request::Worker(WorkerRequest::Poll(poll));

    let reply = await_work(api, access, worker, request, deadline_ms).await?;
    if let Reply::Leases(leases) = reply {
        Ok(Work { leases, ..Work::default() })
    } else if let Reply::Work(work) = reply {
        Ok(work)
    } else {
        Err(op::unexpected_reply())
    }
}

/// Sends a poll. It returns no work if the server shuts down or the token ends first.
pub(super) async fn await_work(
    api: &Api,
    access: &Access,
    worker: (AgentId, Incarnation),
    request: Request,
    deadline_ms: u64,
) -> Result<Reply, RequestError> {
    let no_work = Reply::Leases(Vec::new());
    if access.check_valid(api).is_err() {
        return Ok(no_work);
    }

    let mut polled = pin!(api.request_raw(op::untyped(request), deadline_ms));
    let mut closing = api.closing();
    let reply = tokio::select! {
        // Work that has been handed over would be lost.
        biased;
        reply = &mut polled => reply,
        () = closing.wait() => return Ok(no_work),
        _ended = access.while_valid(api, std::future::pending::<()>()) => {
            // Dropping the poll could cross a call. A poll for nothing makes the node answer it.
            let answered = tokio::time::timeout(Duration::from_millis(CLEANUP_MS), polled);
            let (Ok(reply), ()) = join(answered, pause(api, worker)).await else {
                return Ok(no_work);
            };
            reply
        }
    };
    if access.check_valid(api).is_ok() {
        return reply;
    }

    if let Ok(Reply::Work(work)) = reply {
        hand_back(api, &work);
    }
    Ok(no_work)
}

async fn pause(api: &Api, (agent, incarnation): (AgentId, Incarnation)) {
    let poll = WorkPoll {
        max_leases: Some(0),
        max_calls: Some(0),
        ..WorkPoll::new(agent, incarnation, 1, 0)
    };
    let request = op::untyped(Request::Worker(WorkerRequest::Poll(poll)));
    if let Err(error) = api.request_raw(request, CLEANUP_MS).await {
        tracing::debug!(%agent, %error, "cannot end the polls of a worker whose token has ended");
    }
}

/// Returns withheld calls to their queue. A worker recovers its leases with `holding`.
pub(super) fn hand_back(api: &Api, work: &Work) {
    for call in work.calls.iter().filter(|call| call.reply).map(|call| call.id) {
        let reason = "the worker's token has ended".to_owned();
        let defer = WorkerRequest::DeferCall { call, delay_ms: 0, reason };
        let deferred = api.node.request(Request::Worker(defer), CLEANUP_MS);

        // The request that has taken the call can be dropped at any moment.
        tokio::spawn(async move {
            if let Err(error) = deferred.await {
                tracing::debug!(%call, %error, "the call was not handed back");
            }
        });
    }
}
