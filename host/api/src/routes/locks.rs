//! `/v1/locks` and `/v1/elections`: one lease holds a lock while others queue in order. A waiter
//! watches from a revision before its acquire, so it misses no handover. A waiter that times out or
//! disconnects is withdrawn from the queue.

use std::pin::pin;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use quorate_types::RequestError;
use quorate_types::http::{Acquire, DEADLINE_MS_MAX, LockResponse, Proclaim};
use quorate_types::kv::{
    KvEvent, KvOperation, KvRead, KvReadResult, KvWatch, LeaseId, LockInfo, LockKind, LockOp,
    LockStatus, OperationResult, Revision, Value, WatchTarget,
};
use quorate_types::service::Consistency;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::kv::{execute, key_of, limit, namespace, read};
use super::kv_watch;
use crate::server::{Api, ApiError, ApiResult, Context, Params, Segment, Shared, json_body};

/// Interval at which a waiter repeats its acquire, because another request with the same lease may
/// have withdrawn it. Each repeat costs a log entry.
const REACQUIRE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) trait Kind {
    const KIND: LockKind;
}

pub(crate) enum Lock {}

impl Kind for Lock {
    const KIND: LockKind = LockKind::Lock;
}

pub(crate) enum Election {}

impl Kind for Election {
    const KIND: LockKind = LockKind::Election;
}

/// `GET`: lists the locks or elections of a namespace.
pub(crate) async fn list<K: Kind>(
    State(api): State<Shared>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let params = params.only(&["namespace", "limit", "cursor"])?;
    let query = KvRead::Locks {
        namespace: namespace(&params)?,
        kind: K::KIND,
        cursor: params.one("cursor")?,
        limit: limit(&params)?,
    };
    let (found, _stale) = read(&api, ctx, query, Consistency::Linearizable).await?;
    let KvReadResult::Locks(page) = found else { return Err(ApiError::unexpected("Seats")) };
    Ok(Json(page).into_response())
}

async fn read_lock(
    api: &Api,
    ctx: Context,
    namespace: String,
    kind: LockKind,
    name: String,
) -> Result<(LockInfo, Revision), ApiError> {
    let query = KvRead::Lock { namespace, kind, name };
    let (found, _stale) = read(api, ctx, query, Consistency::Linearizable).await?;
    let KvReadResult::Lock(info, as_of) = found else { return Err(ApiError::unexpected("Seat")) };
    Ok((info, as_of))
}

/// `GET`: shows or watches one lock or election.
pub(crate) async fn show<K: Kind>(
    State(api): State<Shared>,
    Segment(name): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
) -> ApiResult {
    let params = params.only(&["namespace", "watch", "after"])?;
    let namespace = namespace(&params)?;
    if params.one::<bool>("watch")?.unwrap_or(false) {
        let after = kv_watch::after(&headers, &params)?;
        let subject = WatchTarget::Seat(K::KIND, name);
        return kv_watch::stream(&api, KvWatch { namespace, subject, after }).await;
    }
    let (info, as_of) = read_lock(&api, ctx, namespace, K::KIND, name).await?;
    Ok(Json(LockResponse { lock: info, as_of }).into_response())
}

struct Claim {
    namespace: String,
    kind: LockKind,
    name: String,
    lease: LeaseId,
}

impl Claim {
    async fn apply(
        &self,
        api: &Api,
        ctx: Context,
        key: Option<&str>,
        act: LockOp,
    ) -> Result<LockStatus, ApiError> {
        let (kind, name, lease) = (self.kind, self.name.clone(), self.lease);
        let op = KvOperation::Seat { kind, name, lease, act };
        let OperationResult::Seat(status) =
            execute(api, ctx, self.namespace.clone(), key, op).await?
        else {
            return Err(ApiError::unexpected("Seat"));
        };
        Ok(status)
    }

    /// Queues for the lock until the lease holds it, the wait ends, or the client disconnects.
    async fn wait(
        &self,
        api: &Api,
        ctx: Context,
        (value, after, wait): (Value, Revision, Duration),
        reply: &mut ReplySender,
    ) -> Result<LockStatus, ApiError> {
        let mut held = pin!(self.held(api, after));
        let mut closing = api.closing();
        let until = Instant::now() + wait;
        loop {
            // No idempotency key: a cached reply could describe a queue entry that was withdrawn,
            // and the lease would wait in vain.
            let acquire = LockOp::Acquire { value: value.clone() };
            let status = self.apply(api, ctx, None, acquire).await?;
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

    async fn held(&self, api: &Api, after: Revision) -> Result<LockStatus, ApiError> {
        let subject = WatchTarget::Seat(self.kind, self.name.clone());
        let (namespace, after) = (self.namespace.clone(), Some(after));
        let mut source = api.node.kv_watch(KvWatch { namespace, subject, after });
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
    async fn serve(
        self,
        api: Shared,
        ctx: Context,
        how: (Value, Revision, Duration),
        mut reply: ReplySender,
    ) {
        let withdraw = || self.apply(&api, ctx, None, LockOp::Withdraw);
        let mut outcome = self.wait(&api, ctx, how, &mut reply).await;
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

/// `POST`: acquires a lock, or campaigns in an election.
pub(crate) async fn acquire<K: Kind>(
    State(api): State<Shared>,
    Segment(name): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let params = params.only(&["namespace"])?;
    let Acquire { lease, wait_ms, value } = json_body(&api, &headers, body).await?;
    let kind = K::KIND;
    let claim = Claim { namespace: namespace(&params)?, kind, name, lease };
    let (namespace, name) = (claim.namespace.clone(), claim.name.clone());
    let (_info, as_of) = read_lock(&api, ctx, namespace, kind, name).await?;
    let wait = Duration::from_millis(wait_ms.min(DEADLINE_MS_MAX));
    let (reply, answer) = oneshot::channel();
    let what = format!("{kind} `{}` is held", claim.name);
    // Spawned, because a disconnect cancels this future and would leave the queue entry behind.
    tokio::spawn(claim.serve(api, ctx, (value, as_of, wait), reply));
    match answer.await.map_err(|_lost| stopping())?? {
        LockStatus::Waits { before } => {
            let what = format!("{what}; {before} were ahead in the queue");
            Err(RequestError::Timeout(what).into())
        }
        status @ (LockStatus::Holds { .. } | LockStatus::Gone) => Ok(Json(status).into_response()),
    }
}

/// `DELETE`: releases the lock, or leaves its queue.
pub(crate) async fn release<K: Kind>(
    State(api): State<Shared>,
    Segment(name): Segment<String>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let params = params.only(&["namespace", "lease"])?;
    let lease = params.one("lease")?.ok_or_else(|| {
        let next = "pass ?lease= with the id from POST /v1/leases";
        ApiError::invalid("missing parameter `lease`", next)
    })?;
    let claim = Claim { namespace: namespace(&params)?, kind: K::KIND, name, lease };
    claim.apply(&api, ctx, None, LockOp::Release).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn proclaim(
    State(api): State<Shared>,
    Segment(name): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let params = params.only(&["namespace"])?;
    let Proclaim { lease, value } = json_body(&api, &headers, body).await?;
    let claim = Claim { namespace: namespace(&params)?, kind: LockKind::Election, name, lease };
    let key = key_of(&headers)?;
    let status = claim.apply(&api, ctx, key, LockOp::Proclaim { value }).await?;
    Ok(Json(status).into_response())
}
