//! `/v1/locks` and `/v1/elections`: one lease holds a lock while others queue in order. A waiter
//! watches from a revision before its acquire, so it misses no handover. A waiter that times out or
//! disconnects is withdrawn from the queue, unless it has asked to keep its place.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::http::{Acquire, DEADLINE_MS_MAX, LockResponse, Proclaim, key_warning};
use quorate_types::kv::{
    KvEvent, KvOperation, KvRead, KvReadResult, KvWatch, LeaseId, LockInfo, LockKind, LockOp,
    LockPage, LockStatus, OperationResult, Revision, Value, WatchTarget,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::Consistency;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::kv_watch::{self, KeyEvent};
use crate::routes::kv::{execute, write};
use crate::server::answer::{Either, Json, NoContent};
use crate::server::sse::Events;
use crate::server::{ApiError, ApiResult, Input, Shared};

/// Interval at which a waiter repeats its acquire, because another request with the same lease may
/// have withdrawn it. Each repeat costs a log entry.
const REACQUIRE_INTERVAL: Duration = Duration::from_secs(10);

/// `GET`: lists the locks or elections of a namespace.
pub(crate) async fn list(input: &Input, kind: LockKind) -> ApiResult<Json<LockPage>> {
    let (cursor, limit) = (input.params.one("cursor")?, input.params.page_size()?);
    let query = KvRead::Locks { namespace: input.namespace(), kind, cursor, limit };
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Locks(page) = found else { return Err(ApiError::unexpected("Locks")) };
    Ok(Json(page))
}

async fn read_lock(input: &Input, kind: LockKind) -> Result<(LockInfo, Revision), ApiError> {
    let query = KvRead::Lock { namespace: input.namespace(), kind, name: input.segment.clone() };
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Lock(info, as_of) = found else { return Err(ApiError::unexpected("Lock")) };
    Ok((info, as_of))
}

/// `GET`: shows or watches one lock or election.
pub(crate) async fn show(
    input: &Input,
    kind: LockKind,
) -> ApiResult<Either<Json<LockResponse>, Events<KeyEvent>>> {
    if input.params.flag("watch")?.unwrap_or(false) {
        let subject = WatchTarget::Seat(kind, input.segment.clone());
        return kv_watch::stream(input, subject).await.map(Either::Right);
    }
    if input.params.text("after").is_some() {
        let detail = "the query parameter `after` applies only to a watch";
        return Err(ApiError::invalid(detail, "pass watch=true, or remove it"));
    }
    let (lock, as_of) = read_lock(input, kind).await?;
    Ok(Either::Left(Json(LockResponse { lock, as_of })))
}

fn status_of(result: OperationResult) -> Result<LockStatus, ApiError> {
    let OperationResult::Seat(status) = result else { return Err(ApiError::unexpected("Lock")) };
    Ok(status)
}

/// A lease's attempt to get a lock. It can outlive its request.
struct Claim {
    api: Shared,
    deadline_ms: u64,
    namespace: String,
    kind: LockKind,
    name: String,
    lease: LeaseId,
    /// Whether the lease stays in the queue after the request, because its client will ask again.
    keeps_place: bool,
}

impl Claim {
    fn operation(&self, act: LockOp) -> KvOperation {
        KvOperation::Seat { kind: self.kind, name: self.name.clone(), lease: self.lease, act }
    }

    /// Applies operations in one log entry, and returns the status after the last.
    async fn apply<const N: usize>(&self, acts: [LockOp; N]) -> Result<LockStatus, ApiError> {
        let operations = acts.map(|act| self.operation(act)).into();
        let namespace = self.namespace.clone();
        let send = |request| self.api.request(request, self.deadline_ms);
        let results = execute(&self.api, namespace, None, operations, send).await?;
        results.into_iter().try_fold(LockStatus::Gone, |_before, result| status_of(result?))
    }

    /// Queues for the lock until the lease holds it, the wait ends, or the client disconnects.
    async fn wait(
        &self,
        (value, after, wait): (Value, Revision, Duration),
        reply: &mut ReplySender,
    ) -> Result<LockStatus, ApiError> {
        let mut held = pin!(self.held(after));
        let mut closing = self.api.closing();
        let until = Instant::now() + wait;
        loop {
            // No idempotency key: a cached reply could describe a queue entry that was withdrawn,
            // and the lease would wait in vain.
            let acquire = LockOp::Acquire { value: value.clone() };
            let status = self.apply([acquire]).await?;
            let again = until.min(Instant::now() + REACQUIRE_INTERVAL);
            if !matches!(status, LockStatus::Waits { .. }) {
                return Ok(status);
            }
            tokio::select! {
                held = &mut held => return held,
                () = closing.wait() => return Ok(status),
                () = reply.closed() => return Ok(status),
                () = tokio::time::sleep_until(again) => {
                    if again == until {
                        return Ok(status);
                    }
                }
            }
        }
    }

    async fn held(&self, after: Revision) -> Result<LockStatus, ApiError> {
        let subject = WatchTarget::Seat(self.kind, self.name.clone());
        let (namespace, after) = (self.namespace.clone(), Some(after));
        let mut source = self.api.node.kv_watch(KvWatch { namespace, subject, after });
        while let Some(changes) = source.next().await {
            for change in changes?.changes {
                if let KvEvent::Seat { holder: Some(holder), .. } = change.what
                    && holder.lease == self.lease
                {
                    let (token, revision) = (holder.token, holder.revision);
                    return Ok(LockStatus::Holds { token, revision });
                }
            }
        }
        Err(stopping())
    }

    /// Waits for the lock and replies. Withdraws on failure, or the lease could later acquire the
    /// lock without anyone knowing.
    async fn serve(self, how: (Value, Revision, Duration), mut reply: ReplySender) {
        let mut outcome = self.wait(how, &mut reply).await;
        if self.keeps_place {
            reply.send(outcome).ok();
            return;
        }

        let withdraw = || self.apply([LockOp::Withdraw]);
        if let Ok(waits @ LockStatus::Waits { .. }) = outcome {
            // Withdraw keeps a lock acquired meanwhile: another request may have been told of it.
            outcome = withdraw().await.map(|now| if now == LockStatus::Gone { waits } else { now });
        }
        let is_unknown = outcome.is_err();
        // An error means that the client has disconnected.
        reply.send(outcome).ok();
        if is_unknown {
            withdraw().await.ok();
        }
    }
}

/// The reply channel. Closes when the client disconnects and its route future is dropped.
type ReplySender = oneshot::Sender<Result<LockStatus, ApiError>>;

fn stopping() -> ApiError {
    RequestError::Unavailable("this node is stopping".to_owned()).into()
}

/// `POST`: acquires a lock, or campaigns in an election. Only success is recorded under the key, so
/// a repeat after a timeout tries again, and may wait for another time.
pub(crate) async fn acquire(
    input: &Input,
    body: Acquire,
    kind: LockKind,
) -> ApiResult<Json<LockStatus>> {
    let Acquire { lease, wait_ms, value } = body;
    let (api, deadline_ms) = (Arc::clone(&input.api), input.deadline());
    let (namespace, name) = (input.namespace(), input.segment.clone());
    let keeps_place = input.params.flag("keep_place")?.unwrap_or(false);
    let claim = Claim { api, deadline_ms, namespace, kind, name, lease, keeps_place };
    let operation = claim.operation(LockOp::Acquire { value: value.clone() });
    operation.check()?;
    key_warning(&claim.name).into_iter().for_each(|warning| input.warn(warning));
    if wait_ms > DEADLINE_MS_MAX {
        input.warn(format!("wait_ms is limited to {DEADLINE_MS_MAX}"));
    }
    let identity = input.identity(&claim.namespace, &operation);
    let status = match wait_ms {
        0 if !keeps_place => input.once(identity, try_once(claim, value)).await?,
        _ => input.once(identity, queue(input, claim, value, wait_ms.min(DEADLINE_MS_MAX))).await?,
    };
    Ok(Json(status))
}

async fn try_once(claim: Claim, value: Value) -> Result<LockStatus, ApiError> {
    match claim.apply([LockOp::Acquire { value }, LockOp::Withdraw]).await? {
        held @ LockStatus::Holds { .. } => Ok(held),
        LockStatus::Waits { .. } | LockStatus::Gone => {
            let detail = format!("{} `{}` is held by another lease", claim.kind, claim.name);
            let next = "retry later, or set wait_ms to wait in the queue";
            Err(Problem::new(ProblemKind::Conflict, detail, next).into())
        }
    }
}

async fn queue(
    input: &Input,
    claim: Claim,
    value: Value,
    wait_ms: u64,
) -> Result<LockStatus, ApiError> {
    let (_info, as_of) = read_lock(input, claim.kind).await?;
    let what = format!("{} `{}` is held", claim.kind, claim.name);
    let (reply, answer) = oneshot::channel();
    // Spawned, because a disconnect cancels this future and would leave the queue entry behind.
    tokio::spawn(claim.serve((value, as_of, Duration::from_millis(wait_ms)), reply));
    match input.access.while_valid(&input.api, answer).await?.map_err(|_lost| stopping())?? {
        LockStatus::Waits { before } => {
            let detail = format!("{what} after {wait_ms} ms; {before} were ahead in the queue");
            let next = "retry, with a longer wait_ms if the wait was short";
            Err(Problem::new(ProblemKind::Timeout, detail, next).into())
        }
        status @ (LockStatus::Holds { .. } | LockStatus::Gone) => Ok(status),
    }
}

/// `DELETE`: releases the lock, or leaves its queue.
pub(crate) async fn release(input: &Input, kind: LockKind) -> ApiResult<NoContent> {
    let lease = input.params.required("lease", "pass ?lease= with the id from POST /v1/leases")?;
    let name = input.segment.clone();
    status_of(write(input, KvOperation::Seat { kind, name, lease, act: LockOp::Release }).await?)?;
    Ok(NoContent)
}

pub(crate) async fn proclaim(input: &Input, body: Proclaim) -> ApiResult<Json<LockStatus>> {
    let Proclaim { lease, value } = body;
    let (kind, name, act) = (LockKind::Election, input.segment.clone(), LockOp::Proclaim { value });
    let status = status_of(write(input, KvOperation::Seat { kind, name, lease, act }).await?)?;
    Ok(Json(status))
}
