//! Guards for leases, locks and election leadership. A background task sends the keepalives. Each
//! guard is released on drop and, by default, when the connection ends.

use std::time::Duration;

use quorate_types::kv::{
    Holder, KvEvent, KvOperation, KvWatch, LeaseId, LockInfo, LockKind, LockOp, LockStatus,
    OperationResult, Revision, Value, WatchTarget,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::stream_protocol::ClientFrame;
use quorate_types::{RequestError, Token};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::held_locks::{Holding, Status};
use super::{KvStream, StreamSession};
use crate::error::ClientError;

const KEEPALIVES_PER_TTL: u32 = 3;
/// A waiter that dies stays in the queue for its TTL, and may get the lock meanwhile. With a longer
/// TTL than this, that costs more than a lost place, so the lease is bound from the start.
const UNBOUND_WAITER_TTL_MAX: Duration = Duration::from_secs(60);
/// The time that a call gets to join the queue, however short its wait is.
const JOIN_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The time that a call gets after its wait, to leave the queue and to name the holder.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// A lease's TTL, whether it ends with the connection, and how long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseOptions {
    ttl: Duration,
    bound: bool,
    wait: Option<Duration>,
}

impl LeaseOptions {
    /// A lease that survives reconnections, such as a planned node restart, and ends only `ttl`
    /// after its last keepalive. If the holder crashes, others must wait out the TTL.
    pub const fn beyond_connection(ttl: Duration) -> Self {
        Self { ttl, bound: false, wait: None }
    }

    /// Limits the time spent waiting for a lock or for leadership. With zero, the call tries once.
    /// Any other limit also holds during an outage, but the cluster gets at least 2 s to answer.
    #[must_use]
    pub const fn wait_timeout(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }
}

/// A lease with this TTL that also ends with the connection.
impl From<Duration> for LeaseOptions {
    fn from(ttl: Duration) -> Self {
        Self { ttl, bound: true, wait: None }
    }
}

/// The time until which a lease is sure to last, or `None` once it may have ended.
#[derive(Clone, Debug)]
pub(super) struct Validity(watch::Receiver<Option<Instant>>);

impl Validity {
    /// Reads the clock, because a process that was frozen may not have run its keepalive task yet.
    pub(super) fn has_ended(&self) -> bool {
        self.0.borrow().is_none_or(|until| until <= Instant::now())
    }
}

/// A lease that is kept alive until this guard is dropped or, if bound, its connection ends.
#[derive(Debug)]
pub struct SessionLease {
    session: StreamSession,
    namespace: String,
    lease: LeaseId,
    validity: Validity,
    keepalive_task: JoinHandle<()>,
    /// Tells that task which connection the lease ends with. Empty once the lease is bound.
    on_bound: Option<oneshot::Sender<watch::Receiver<()>>>,
}

impl StreamSession {
    /// Creates a lease for the partition key of `name` and keeps it alive. Passing a [`Duration`]
    /// sets the TTL and binds the lease to the connection.
    pub async fn lease(
        &self,
        namespace: &str,
        name: &str,
        options: impl Into<LeaseOptions>,
    ) -> Result<SessionLease, ClientError> {
        let LeaseOptions { ttl, bound, wait: _only_for_locks } = options.into();
        let since = Instant::now();
        let lease = self.grant(namespace, name, ttl).await?.lease;

        let (on_bound, connection) = oneshot::channel::<watch::Receiver<()>>();
        let disconnected = async move {
            let mut connection = connection.await.ok()?;
            connection.changed().await.ok();
            Some(())
        };
        let (valid_until, validity) = watch::channel(Some(since + safe_part(ttl)));
        let (session, task_namespace) = (self.clone(), namespace.to_owned());
        let keepalive_task = tokio::spawn(async move {
            tokio::select! {
                () = session.keepalive_loop(lease, ttl, &valid_until) => {}
                // The node revokes the lease. Querying its status would not be enough, because a
                // keepalive could overtake the revocation.
                Some(()) = disconnected => {}
                () = valid_until.closed() => {}
            }
            valid_until.send_replace(None);
            // The guard was dropped, or the node may be partitioned and not have revoked the lease.
            // If this request fails too, the lease expires.
            session.revoke(&task_namespace, lease).await.ok();
        });
        let namespace = namespace.to_owned();
        let on_bound = Some(on_bound);
        let mut lease = SessionLease {
            session: self.clone(),
            namespace,
            lease,
            validity: Validity(validity),
            keepalive_task,
            on_bound,
        };
        if bound {
            lease.bind().await;
        }
        Ok(lease)
    }

    /// Sends keepalives until the lease has ended or has nearly expired unconfirmed.
    async fn keepalive_loop(
        &self,
        lease: LeaseId,
        ttl: Duration,
        valid_until: &watch::Sender<Option<Instant>>,
    ) {
        let renew = || async {
            tokio::time::sleep(ttl / KEEPALIVES_PER_TTL).await;
            loop {
                let sent = Instant::now();
                // A short timeout leaves time to try another node.
                match self.keep_alive_with_timeout(ttl / KEEPALIVES_PER_TTL, lease).await {
                    Ok(_ttl) => return Some(sent),
                    Err(ClientError::Refused(problem)) if problem.status == 404 => return None,
                    // The lease is still valid for the rest of its TTL.
                    Err(_retryable) => tokio::time::sleep(ttl / KEEPALIVES_PER_TTL / 10).await,
                }
            }
        };

        let mut deadline = *valid_until.borrow();
        while let Some(until) = deadline {
            let sent = tokio::time::timeout_at(until, renew()).await.ok().flatten();
            deadline = sent.map(|sent| sent + safe_part(ttl));
            valid_until.send_replace(deadline);
        }
    }

    /// Waits for a lock in FIFO order, and holds it until the guard is released or the lease is
    /// lost. A waiter keeps its place if the connection breaks, unless its lease is to end with the
    /// connection and has a TTL of more than a minute.
    ///
    /// In a workflow, hold the lock inside one step. A step, child or wait under it pauses the run.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let session = client.connect_stream().await?;
    /// let lock = session.lock("default", "app/migrate", std::time::Duration::from_secs(5)).await?;
    /// println!("fencing token {}", lock.token());
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn lock(
        &self,
        namespace: &str,
        name: &str,
        options: impl Into<LeaseOptions>,
    ) -> Result<LockGuard, ClientError> {
        self.acquire(namespace, LockKind::Lock, name, options.into(), Value::default()).await
    }

    /// Campaigns in an election, and returns once this session is the leader.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let (session, ttl) = (client.connect_stream().await?, std::time::Duration::from_secs(5));
    /// let leadership = session.campaign("default", "app/leader", ttl, "host-1".into()).await?;
    /// leadership.lease().lost().await; // Stop leading when this returns.
    /// # Ok(()) }
    /// ```
    pub async fn campaign(
        &self,
        namespace: &str,
        name: &str,
        options: impl Into<LeaseOptions>,
        value: Value,
    ) -> Result<Campaign, ClientError> {
        self.acquire(namespace, LockKind::Election, name, options.into(), value).await.map(Campaign)
    }

    async fn acquire(
        &self,
        namespace: &str,
        kind: LockKind,
        name: &str,
        options: LeaseOptions,
        value: Value,
    ) -> Result<LockGuard, ClientError> {
        let started = Instant::now();
        let until = options.wait.and_then(|wait| started.checked_add(wait));
        let limit = options.wait.filter(|wait| !wait.is_zero());
        let limit = limit.map_or(Duration::MAX, |wait| wait.max(JOIN_TIMEOUT_MIN));
        let left = || limit.saturating_sub(started.elapsed());
        let no_answer = || ClientError::Timeout { url: self.0.url.clone(), after: limit };
        let bound = options.bound && options.ttl > UNBOUND_WAITER_TTL_MAX;

        loop {
            let granting = self.lease(namespace, name, LeaseOptions { bound, ..options });
            let mut lease = timeout(left(), granting).await.map_err(|_elapsed| no_answer())??;
            let waiting =
                self.wait_for_lock(namespace, (kind, name), lease.lease, value.clone(), until);
            let token = tokio::select! {
                biased;
                // Losing the lease also lost the queue position.
                () = lease.lost() => continue,
                token = timeout(left(), waiting) => token,
            };

            // After a failure too, because the process may exit before the lease is revoked.
            if options.bound || !matches!(token, Ok(Ok(Some(_)))) {
                lease.bind().await;
            }
            match token.map_err(|_elapsed| no_answer())? {
                Ok(Some(token)) => {
                    let validity = (kind == LockKind::Lock).then(|| lease.validity.clone());
                    let holding = Holding::begin(name, validity);
                    return Ok(LockGuard { holding, lease, kind, name: name.to_owned(), token });
                }
                Ok(None) => return Err(self.give_up(lease, (kind, name), options).await),
                // The node may report the lost lease first.
                Err(error) if error.kind() == Some(ProblemKind::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Leaves the queue, so that the lock cannot go to a caller that has stopped waiting.
    async fn give_up(
        &self,
        lease: SessionLease,
        (kind, name): (LockKind, &str),
        options: LeaseOptions,
    ) -> ClientError {
        let namespace = lease.namespace.clone();
        let leave = async {
            lease.revoke().await?;
            self.lock_info(&namespace, kind, name).await
        };
        let has_waited = options.wait != Some(Duration::ZERO);
        let limit = if has_waited { LEAVE_TIMEOUT } else { Duration::MAX };
        let holder = match timeout(limit, leave).await {
            Ok(Ok((info, _revision))) => info.holder,
            Ok(Err(error)) => return error,
            Err(_elapsed) => None,
        };

        let holder = holder.map_or("another lease".to_owned(), |it| it.lease.to_string());
        let held = match kind {
            LockKind::Lock => format!("lock `{name}` is held by {holder}"),
            LockKind::Election => format!("the leadership of `{name}` is held by {holder}"),
        };
        let what = if has_waited { format!("timed out waiting: {held}") } else { held };
        Problem::from(RequestError::Conflict(what)).into()
    }

    /// Returns the fencing token, or `None` if another lease still holds the lock at `until`.
    async fn wait_for_lock(
        &self,
        namespace: &str,
        (kind, name): (LockKind, &str),
        lease: LeaseId,
        value: Value,
        until: Option<Instant>,
    ) -> Result<Option<Token>, ClientError> {
        if until.is_some_and(|until| until <= Instant::now()) {
            let operations = KvOperation::try_acquire(kind, name.to_owned(), lease, value);
            let mut token = None;
            for result in self.kv(namespace, operations.into()).await? {
                if let OperationResult::Seat(LockStatus::Holds { token: held, .. }) =
                    result.map_err(Problem::from)?
                {
                    token = Some(held);
                }
            }
            return Ok(token);
        }
        let subject = WatchTarget::Seat(kind, name.to_owned());
        // Start the watch before queueing, so that no hand-over is missed.
        let (_info, as_of) = self.lock_info(namespace, kind, name).await?;
        let watch = KvWatch { namespace: namespace.to_owned(), subject, after: Some(as_of) };
        let mut changes = self.watch(watch).await?;
        let op = LockOp::Acquire { value };
        if let LockStatus::Holds { token, .. } =
            self.lock_op(namespace, kind, name, lease, op).await?
        {
            return Ok(Some(token));
        }
        loop {
            let change = tokio::select! {
                change = changes.next() => change.ok_or_else(|| self.timeout_error())??,
                () = sleep_until_or_forever(until) => return Ok(None),
            };
            if let KvEvent::Seat { holder: Some(holder), .. } = change.what
                && holder.lease == lease
            {
                return Ok(Some(holder.token));
            }
        }
    }

    /// Streams the current holder of a lock or an election, and then each change of holder.
    pub async fn observe(
        &self,
        namespace: &str,
        kind: LockKind,
        name: &str,
    ) -> Result<HolderStream, ClientError> {
        let (info, as_of) = self.lock_info(namespace, kind, name).await?;
        let subject = WatchTarget::Seat(kind, name.to_owned());
        let watch = KvWatch { namespace: namespace.to_owned(), subject, after: Some(as_of) };
        let changes = self.watch(watch).await?;
        Ok(HolderStream { first: Some((info, as_of)), changes })
    }
}

/// The margin lets the holder of a lease stop before its successor starts.
fn safe_part(ttl: Duration) -> Duration {
    ttl - ttl / 10
}

async fn sleep_until_or_forever(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until).await,
        None => std::future::pending().await,
    }
}

impl SessionLease {
    /// The lease's id.
    pub const fn id(&self) -> LeaseId {
        self.lease
    }

    /// Makes the lease end with the current connection.
    async fn bind(&mut self) {
        let Some(on_bound) = self.on_bound.take() else { return };

        // Subscribe before binding, so that the end of the bound connection cannot be missed.
        let mut disconnected = self.session.0.disconnected.clone();
        disconnected.mark_unchanged();
        on_bound.send(disconnected).ok();
        self.session.bind(&self.namespace, self.lease).await;
    }

    /// Waits until the lease has ended or may have ended.
    pub async fn lost(&self) {
        let mut valid_until = self.validity.0.clone();
        // An error means that the keepalive task is gone, so the lease is lost too.
        let _lost_or_gone = valid_until.wait_for(Option::is_none).await;
    }

    /// Ends the lease. If the request fails, the lease expires after its TTL.
    pub async fn revoke(self) -> Result<(), ClientError> {
        // The task stays alive until the response, so a cancelled call still revokes the lease.
        self.session.revoke(&self.namespace, self.lease).await?;
        self.keepalive_task.abort();
        Ok(())
    }

    /// Like [`Self::revoke`], and returns whether `check` found the lease holding its lock.
    async fn revoke_after(self, check: KvOperation) -> Result<bool, ClientError> {
        let operations = vec![check, KvOperation::Revoke(self.lease)];
        let results = self.session.kv(&self.namespace, operations).await?;
        self.session.notify(ClientFrame::Unbind { lease: self.lease }).await;
        self.keepalive_task.abort();

        Ok(matches!(results.first(), Some(Ok(OperationResult::Seat(LockStatus::Holds { .. })))))
    }
}

/// A held lock. Dropping the guard releases it too, but only [`Self::release`] can report its loss.
#[derive(Debug)]
pub struct LockGuard {
    holding: Holding,
    lease: SessionLease,
    kind: LockKind,
    name: String,
    token: Token,
}

impl LockGuard {
    /// The fencing token, above every earlier holder's. Resources should reject smaller ones.
    pub const fn token(&self) -> Token {
        self.token
    }

    /// The lease that holds the lock.
    pub const fn lease(&self) -> &SessionLease {
        &self.lease
    }

    /// Releases the lock. If the request fails, the lock is released when its lease expires.
    ///
    /// Fails with a conflict if the lock was lost, so that another holder may have run meanwhile.
    pub async fn release(self) -> Result<(), ClientError> {
        let Self { holding, lease, kind, name, .. } = self;

        // A lease that has ended here is revoked in the background, so an outage delays no error.
        if !lease.validity.has_ended() {
            let act = LockOp::Withdraw;
            let check = KvOperation::Seat { kind, name: name.clone(), lease: lease.lease, act };
            let released = lease.revoke_after(check).await;

            if !matches!(released, Ok(false)) {
                holding.end(Status::Released);
                return released.map(drop);
            }
        }

        holding.end(Status::LostAtRelease);
        let what = format!("lock `{name}` was lost before its release, so others may have held it");
        Err(Problem::from(RequestError::Conflict(what)).into())
    }
}

/// The leadership of an election.
#[derive(Debug)]
pub struct Campaign(LockGuard);

impl Campaign {
    /// The fencing token, greater than every earlier leader's.
    pub const fn token(&self) -> Token {
        self.0.token()
    }

    /// The lease that holds the leadership.
    pub const fn lease(&self) -> &SessionLease {
        self.0.lease()
    }

    /// Publishes a new value. Fails with `Conflict` if the leadership was lost.
    pub async fn proclaim(&self, value: Value) -> Result<(), ClientError> {
        let LockGuard { lease, kind, name, .. } = &self.0;
        let op = LockOp::Proclaim { value };
        let SessionLease { session, namespace, .. } = lease;
        session.lock_op(namespace, *kind, name, lease.lease, op).await.map(|_status| ())
    }

    /// Gives up the leadership. If the request fails, the leadership ends when its lease expires.
    pub async fn resign(self) -> Result<(), ClientError> {
        self.0.lease.revoke().await
    }
}

/// The successive holders of a lock or an election.
#[derive(Debug)]
pub struct HolderStream {
    first: Option<(LockInfo, Revision)>,
    changes: KvStream,
}

impl HolderStream {
    /// The next holder, if any, and its revision. The first item is the current state.
    pub async fn next(&mut self) -> Option<Result<(Revision, Option<Holder>), ClientError>> {
        if let Some((info, as_of)) = self.first.take() {
            return Some(Ok((as_of, info.holder)));
        }
        loop {
            match self.changes.next().await? {
                Ok(change) => {
                    if let KvEvent::Seat { holder, .. } = change.what {
                        return Some(Ok((change.revision, holder)));
                    }
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
