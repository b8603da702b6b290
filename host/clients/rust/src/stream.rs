//! The native stream: concurrent requests on one connection, batched and answered in any order.
//!
//! A [`StreamSession`] outlives its connections. When one breaks, the session connects to the next
//! node and resends unanswered requests. Key-value operations carry request ids, so they run once.
//! A call that is not idempotent fails instead. A write, submission or call that the node refuses
//! as busy is sent again after the pause that the node asks for, while its timeout allows.
//! Watches resume after their last revision. Leases bound to the stream end with the connection,
//! and their holders are notified at once. The session leaves a node without a quorum for one that
//! has it; a session that only watches sends no request, so it waits on its node.
//! Behind a proxy that passes no upgrade on, the same frames travel in plain HTTP requests.

mod backoff;
pub(crate) mod dial;
mod fallback;
pub(crate) mod held_locks;
mod lease;
mod operations;
mod quorum;
mod session;
mod work;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::kv::{Change, Changes, KvWatch, Revision};
use quorate_types::limits::KV_UNACKED_MAX;
use quorate_types::problem::Problem;
use quorate_types::stream_protocol::{ClientFrame, ServerFrame, WORK_PERMITS_MAX};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::GRACE;

pub use lease::{Campaign, HolderStream, LeaseOptions, LockGuard, SessionLease};
use session::{Command, SessionTask};

/// Maximum requests waiting to be sent. Further callers wait.
const COMMANDS_MAX: usize = 4096;
/// Maximum key-value requests in flight. Further callers wait. This is half of the ledger's limit
/// per client, so that the client id can stay the same while some requests are slow.
const KV_IN_FLIGHT_MAX: usize = 2048;
const _: () = assert!(
    2 * KV_IN_FLIGHT_MAX as u64 == KV_UNACKED_MAX,
    "the other half is for requests that overtake"
);
/// Change batches that a watch buffers for a slow reader.
const CHANGES_MAX: usize = 1024;

/// A native stream session with a cluster. Clones share the session, which ends with the last one.
///
/// A request fails if it is invalid, the node rejects it, or no response arrives in time.
#[derive(Clone, Debug)]
pub struct StreamSession(Arc<SessionShared>);

#[derive(Debug)]
struct SessionShared {
    commands: mpsc::Sender<Command>,
    kv_permits: Semaphore,
    /// Half of the node's limit, so that exchanges on the same stream always fit.
    call_permits: Semaphore,
    next: AtomicU64,
    disconnected: watch::Receiver<()>,
    /// Capped at a node's longest deadline. The ledger deduplicates requests for twice that long.
    timeout: Duration,
    client: Client,
    /// The URL named in errors.
    url: String,
}

impl Client {
    /// Opens a native stream to one of the nodes. If a proxy does not pass the upgrade on, the session
    /// uses plain HTTP requests. Fails if no node is reachable in time or the nodes reject the client.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let session = client.connect_stream().await?;
    /// session.put("default", "app/colour", "blue".into()).await?;
    /// let (record, _revision) = session.get("default", "app/colour", Default::default()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect_stream(&self) -> Result<StreamSession, ClientError> {
        let (socket, url) = self.dial_any(self.0.timeout).await?;
        Ok(self.start_stream(socket, url))
    }

    fn start_stream(&self, socket: dial::Socket, url: String) -> StreamSession {
        let (commands, waiting) = mpsc::channel(COMMANDS_MAX);
        let (disconnects, disconnected) = watch::channel(());
        let session = SessionTask::new(self.clone(), waiting, disconnects);
        tokio::spawn(session.run(socket, commands.downgrade()));
        let timeout = self.0.timeout.min(Duration::from_millis(DEADLINE_MS_MAX));
        let (kv_permits, next) = (Semaphore::new(KV_IN_FLIGHT_MAX), AtomicU64::new(1));
        let (client, call_permits) = (self.clone(), Semaphore::new(WORK_PERMITS_MAX / 2));
        let shared = SessionShared {
            commands,
            kv_permits,
            call_permits,
            next,
            disconnected,
            timeout,
            client,
            url,
        };
        StreamSession(Arc::new(shared))
    }
}

impl StreamSession {
    /// Waits until every other handle is dropped, and every dropped lease is revoked. For the CLI.
    #[doc(hidden)]
    pub async fn close(self) {
        let mut disconnected = self.0.disconnected.clone();
        drop(self);
        while disconnected.changed().await.is_ok() {}
    }

    fn next_id(&self) -> u64 {
        self.0.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request and waits for its response until the session's timeout.
    async fn send(
        &self,
        make: impl FnOnce((u64, u64)) -> ClientFrame,
    ) -> Result<ServerFrame, ClientError> {
        self.send_with_timeout(self.0.timeout, make).await
    }

    async fn send_with_timeout(
        &self,
        timeout: Duration,
        make: impl FnOnce((u64, u64)) -> ClientFrame,
    ) -> Result<ServerFrame, ClientError> {
        let id = self.next_id();
        let (sender, receiver) = oneshot::channel();
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).max(1);
        let frame = make((id, timeout_ms));
        let responded = async {
            let is_kv = matches!(frame, ClientFrame::Kv { .. });
            let _permit = if is_kv { Some(self.0.kv_permits.acquire().await.ok()?) } else { None };
            self.0.commands.send(Command::Request { id, frame, reply: sender }).await.ok()?;
            receiver.await.ok()
        };
        // The node has the same deadline, and its error is more informative than a local timeout.
        match tokio::time::timeout(timeout + GRACE, responded).await {
            Ok(Some(response)) => response,
            Ok(None) => Err(self.timeout_error()),
            Err(_elapsed) => {
                // If the queue is full, the task notices the closed receiver by itself.
                self.0.commands.try_send(Command::Forget(id)).ok();
                Err(self.timeout_error())
            }
        }
    }

    async fn notify(&self, frame: ClientFrame) {
        // An error means that the task has ended, which the next request reports.
        self.0.commands.send(Command::Notify(frame)).await.ok();
    }

    fn timeout_error(&self) -> ClientError {
        ClientError::Timeout { url: self.0.url.clone(), after: self.0.timeout }
    }

    /// Watches keys or a lock, without gaps across reconnections. A watch without a start revision
    /// sees every write made after this returns, and fails here if it cannot start in time.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::kv::{KvWatch, WatchTarget};
    /// let subject = WatchTarget::Prefix("app/".to_owned());
    /// let watch = KvWatch { namespace: "default".to_owned(), subject, after: None };
    /// let mut changes = client.connect_stream().await?.watch(watch).await?;
    /// println!("{:?}", changes.next().await.transpose()?);
    /// # Ok(()) }
    /// ```
    pub async fn watch(&self, watch: KvWatch) -> Result<KvStream, ClientError> {
        let id = self.next_id();
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        let after = watch.after;
        self.0.commands.send(Command::Watch { id, watch, changes: sender }).await.ok();
        let ready = VecDeque::new();
        let mut stream = KvStream { id, changes, ready, after, session: self.clone() };
        if after.is_none() {
            // The first batch carries the start revision, which another node needs to resume.
            let started = tokio::time::timeout(self.0.timeout, stream.receive()).await;
            started.ok().flatten().unwrap_or_else(|| Err(self.timeout_error()))?;
        }
        Ok(stream)
    }
}

/// The changes reported by a watch.
#[derive(Debug)]
pub struct KvStream {
    id: u64,
    changes: mpsc::Receiver<Result<Changes, RequestError>>,
    ready: VecDeque<Change>,
    after: Option<Revision>,
    session: StreamSession,
}

impl KvStream {
    /// The next change, or `None` once the session has ended. An error is the last item.
    pub async fn next(&mut self) -> Option<Result<Change, ClientError>> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                self.after = Some(change.revision);
                return Some(Ok(change));
            }
            if let Err(error) = self.receive().await? {
                return Some(Err(error));
            }
        }
    }

    async fn receive(&mut self) -> Option<Result<(), ClientError>> {
        let received = self.changes.recv().await?;
        Some(received.map_err(|error| Problem::from(error).into()).map(|changes| {
            self.ready.extend(changes.changes);
            if self.ready.is_empty() {
                self.after = Some(changes.seen);
            }
        }))
    }

    /// The revision from which a new watch can resume.
    pub const fn revision(&self) -> Option<Revision> {
        self.after
    }
}

impl Drop for KvStream {
    fn drop(&mut self) {
        self.session.0.commands.try_send(Command::Unwatch(self.id)).ok();
    }
}
