//! An agent's locks. Each has a lease of its own, which a task keeps alive and revokes when the
//! handle is dropped. Revoking also ends a wait in the lock's queue, so cancellation leaks nothing.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::kv::{
    KvEvent, KvOperation, KvRead, KvReadResult, KvWatch, LeaseId, LockKind, LockOp, LockStatus,
    OperationResult, Revision, Value, WatchTarget, partition_key,
};
use quorate_types::service::op::{self, unexpected_reply};
use quorate_types::{RequestError, Token};
use quorate_wasm::agent::actions::{Action, HeldLock};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{AgentEnvironment, SharedEnv};

/// The time for which a lock outlives its node, as with `quorate lock`.
const TTL_MS: u64 = 10_000;
const KEEPALIVE_MS: u64 = TTL_MS / 5;
/// The pause before a waiter watches its lock again, after the watch has failed.
const REWATCH_PAUSE: Duration = Duration::from_millis(250);

/// A lease that holds one lock, or waits for it.
#[derive(Clone)]
struct Claim {
    shared_env: Arc<SharedEnv>,
    namespace: String,
    name: String,
    lease: LeaseId,
}

impl Claim {
    async fn apply(&self, operation: KvOperation) -> Result<OperationResult, RequestError> {
        self.shared_env.apply(self.namespace.clone(), operation, None).await
    }

    /// Joins the lock's queue unless the lease is in it. Returns the token if it holds the lock.
    async fn enqueue(&self, holder: &str) -> Result<Option<Token>, RequestError> {
        let act = LockOp::Acquire { value: Value(holder.to_owned().into()) };
        let (kind, name, lease) = (LockKind::Lock, self.name.clone(), self.lease);
        match self.apply(KvOperation::Seat { kind, name, lease, act }).await {
            Ok(OperationResult::Seat(LockStatus::Holds { token, .. })) => Ok(Some(token)),
            Ok(_waits) => Ok(None),
            Err(RequestError::NotFound(_)) => {
                Err(RequestError::Unavailable("the lock's lease expired".to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until the lock passes to the lease. Returns `None` if the watch fails.
    async fn handover(&self, after: Revision) -> Option<Token> {
        let subject = WatchTarget::Seat(LockKind::Lock, self.name.clone());
        let watch = KvWatch { namespace: self.namespace.clone(), subject, after: Some(after) };
        let mut source = self.shared_env.service().ok()?.kv_watch(watch);
        while let Some(Ok(batch)) = source.next().await {
            for change in batch.changes {
                if let KvEvent::Seat { holder: Some(holder), .. } = change.what
                    && holder.lease == self.lease
                {
                    return Some(holder.token);
                }
            }
        }
        sleep(REWATCH_PAUSE).await;
        None
    }

    async fn revoke(&self) -> Result<(), RequestError> {
        match self.apply(KvOperation::Revoke(self.lease)).await {
            Ok(_) | Err(RequestError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends keepalives until the lease has ended or the node stops.
    async fn keep_alive(&self) {
        let interval = Duration::from_millis(KEEPALIVE_MS);
        let mut next = Instant::now() + interval;
        loop {
            sleep_until(next).await;
            next = Instant::now() + interval;
            let Ok(service) = self.shared_env.service() else { return };
            let renewed = service.send(op::keep_alive(self.lease), KEEPALIVE_MS).await;
            if matches!(renewed, Err(RequestError::NotFound(_))) {
                return;
            }
        }
    }

    /// Keeps the lease until told that it is revoked. If the sender is dropped instead, revokes it.
    async fn maintain(self, revoked: oneshot::Receiver<()>, _permit: OwnedSemaphorePermit) {
        let is_abandoned = tokio::select! {
            () = self.keep_alive() => false,
            told = revoked => told.is_err(),
        };
        if is_abandoned && let Err(error) = self.revoke().await {
            tracing::debug!(%error, lock = self.name, "cannot release a lock; it will expire");
        }
    }
}

struct AgentLock {
    claim: Claim,
    token: Token,
    /// Ends [`Claim::maintain`].
    revoked: Mutex<Option<oneshot::Sender<()>>>,
}

impl HeldLock for AgentLock {
    fn token(&self) -> Token {
        self.token
    }

    fn is_held(&self) -> Action<'_, bool> {
        let Claim { shared_env, namespace, name, lease } = self.claim.clone();
        Box::pin(async move {
            let found = shared_env.read(KvRead::Lock { namespace, kind: LockKind::Lock, name });
            let KvReadResult::Lock(lock, _as_of) = found.await? else {
                return Err(unexpected_reply());
            };
            Ok(lock.holder.is_some_and(|holder| holder.lease == lease))
        })
    }

    fn release(&self) -> Action<'_, ()> {
        let revoked = self.revoked.lock().take();
        Box::pin(async move {
            self.claim.revoke().await?;
            if let Some(revoked) = revoked {
                // The task has already ended if the lease expired.
                revoked.send(()).ok();
            }
            Ok(())
        })
    }
}

/// Takes a lock, or returns `None` after `wait`. The permit is held for as long as the lease.
pub(super) async fn acquire(
    agent: &AgentEnvironment,
    name: &str,
    wait: Duration,
    permit: OwnedSemaphorePermit,
) -> Result<Option<Box<dyn HeldLock>>, RequestError> {
    let until = Instant::now() + wait;
    let (shared_env, namespace) = (Arc::clone(&agent.shared_env), agent.namespace.clone());
    let grant = KvOperation::Grant { segment: partition_key(name).to_owned(), ttl_ms: TTL_MS };
    let granted = shared_env.apply(namespace.clone(), grant, None).await?;
    let OperationResult::Granted(info) = granted else { return Err(unexpected_reply()) };
    let claim = Claim { shared_env, namespace, name: name.to_owned(), lease: info.lease };
    let (revoked, receiver) = oneshot::channel();
    tokio::spawn(claim.clone().maintain(receiver, permit));
    let token = loop {
        if let Some(token) = claim.enqueue(&agent.name).await? {
            break token;
        }
        if Instant::now() >= until {
            // Awaited, so that the agent's next attempt does not queue behind this one.
            claim.revoke().await?;
            revoked.send(()).ok();
            return Ok(None);
        }
        // The watch does not report the expiry of a waiter's lease, but the next round does.
        let round_end = until.min(Instant::now() + Duration::from_millis(TTL_MS));
        if let Ok(Some(token)) = timeout_at(round_end, claim.handover(info.granted)).await {
            break token;
        }
    };
    Ok(Some(Box::new(AgentLock { claim, token, revoked: Mutex::new(Some(revoked)) })))
}
