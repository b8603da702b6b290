//! The native stream: many requests under way at once over one connection, each
//! answered as soon as it is done. What waits to be sent goes out together.
//!
//! A [`Link`] outlives its connections. When one breaks, the next node is connected
//! and what was not answered is asked again; acts on keys carry numbers, so that they
//! are done once. Watches go on after the last revision that they saw. Leases bound
//! to the stream end with the connection, and whoever holds one is told at once. A node
//! that has no quorum for what it is asked is left for one that has; who only watches
//! asks nothing, and waits with it.

mod acts;
mod dial;
mod guard;
mod session;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_types::Refusal;
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::kv::{Change, Changes, KvWatch, Revision};
use quorate_types::limits::KV_OPEN_MAX;
use quorate_types::link::{Asked, Said};
use quorate_types::problem::Problem;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::ask::GRACE;
use crate::client::Client;
use crate::error::ClientError;

pub use guard::{Campaign, Hold, LinkLease, LockGuard, Observed};
use session::{Command, Session};

/// Requests that wait to be sent; who has one more waits.
const COMMANDS_MAX: usize = 4096;
/// Acts that wait for their answers at once; who has one more waits. Half of what the log remembers
/// of one client, so that a client stays the same one while some are slower than others.
const ACTS_MAX: usize = 2048;
const _: () = assert!(2 * ACTS_MAX as u64 == KV_OPEN_MAX, "the rest is for those that overtake");
/// Changes that a watch holds for a slow reader.
const CHANGES_MAX: usize = 1024;

/// A native stream to a cluster; clones share it. It ends with the last of them.
#[derive(Clone, Debug)]
pub struct Link(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    commands: mpsc::Sender<Command>,
    acts: Semaphore,
    next: AtomicU64,
    /// Changes with the end of each connection.
    broken: watch::Receiver<()>,
    /// No longer than a node waits: the log remembers for twice as long what must not be repeated.
    timeout: Duration,
    client: Client,
    /// Whom errors name.
    url: String,
}

impl Client {
    /// A native stream to one of the nodes. It stands when this returns.
    ///
    /// # Errors
    /// When no node can be reached in time, or the one that answers refuses.
    pub async fn connect_stream(&self) -> Result<Link, ClientError> {
        let (socket, url) = self.dial_any(self.0.timeout).await?;
        let (commands, waiting) = mpsc::channel(COMMANDS_MAX);
        let (broke, broken) = watch::channel(());
        let session = Session::new(self.clone(), waiting, broke);
        tokio::spawn(session.run(socket));
        let timeout = self.0.timeout.min(Duration::from_millis(DEADLINE_MS_MAX));
        let (acts, next) = (Semaphore::new(ACTS_MAX), AtomicU64::new(1));
        let client = self.clone();
        Ok(Link(Arc::new(Shared { commands, acts, next, broken, timeout, client, url })))
    }
}

impl Link {
    fn number(&self) -> u64 {
        self.0.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Asks, and waits for the answer until the deadline.
    async fn ask(&self, make: impl FnOnce((u64, u64)) -> Asked) -> Result<Said, ClientError> {
        self.ask_within(self.0.timeout, make).await
    }

    async fn ask_within(
        &self,
        within: Duration,
        make: impl FnOnce((u64, u64)) -> Asked,
    ) -> Result<Said, ClientError> {
        let id = self.number();
        let (sender, receiver) = oneshot::channel();
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX).max(1);
        let asked = make((id, within_ms));
        let answered = async {
            let acts = matches!(asked, Asked::Kv { .. });
            let _place = if acts { Some(self.0.acts.acquire().await.ok()?) } else { None };
            self.0.commands.send(Command::Ask { id, asked, answer: sender }).await.ok()?;
            receiver.await.ok()
        };
        // The node waits as long, and says more than its silence does.
        match tokio::time::timeout(within + GRACE, answered).await {
            Ok(Some(said)) => said.map_err(|refusal| Problem::from(refusal).into()),
            Ok(None) => Err(self.silent()),
            Err(_elapsed) => {
                // Where the queue is full the session will find out by itself.
                self.0.commands.try_send(Command::Forget(id)).ok();
                Err(self.silent())
            }
        }
    }

    /// Tells what has no answer.
    async fn tell(&self, asked: Asked) {
        // An error means that the session is gone, which the next question will say.
        self.0.commands.send(Command::Tell(asked)).await.ok();
    }

    fn silent(&self) -> ClientError {
        ClientError::Timeout { url: self.0.url.clone(), after: self.0.timeout }
    }

    /// Changes to keys or a seat, without a gap over all connections. From now on means from when
    /// this returns at the latest: whatever is written then is seen.
    ///
    /// # Errors
    /// For a watch from now on, when it does not begin in time, or is refused.
    pub async fn watch(&self, watch: KvWatch) -> Result<KvStream, ClientError> {
        let id = self.number();
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        let after = watch.after;
        self.0.commands.send(Command::Watch { id, watch, changes: sender }).await.ok();
        let ready = VecDeque::new();
        let mut stream = KvStream { id, changes, ready, after, link: self.clone() };
        if after.is_none() {
            // A node begins by saying from where; another one can go on only from there.
            let begun = tokio::time::timeout(self.0.timeout, stream.hear()).await;
            begun.ok().flatten().unwrap_or_else(|| Err(self.silent()))?;
        }
        Ok(stream)
    }
}

/// Changes as they come.
#[derive(Debug)]
pub struct KvStream {
    id: u64,
    changes: mpsc::Receiver<Result<Changes, Refusal>>,
    ready: VecDeque<Change>,
    after: Option<Revision>,
    link: Link,
}

impl KvStream {
    /// The next change. None when the link has ended; an error is the last item.
    pub async fn next(&mut self) -> Option<Result<Change, ClientError>> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                self.after = Some(change.revision);
                return Some(Ok(change));
            }
            if let Err(error) = self.hear().await? {
                return Some(Err(error));
            }
        }
    }

    async fn hear(&mut self) -> Option<Result<(), ClientError>> {
        let heard = self.changes.recv().await?;
        Some(heard.map_err(|refusal| Problem::from(refusal).into()).map(|changes| {
            self.ready.extend(changes.changes);
            if self.ready.is_empty() {
                self.after = Some(changes.seen);
            }
        }))
    }

    /// Where to go on from later.
    pub const fn revision(&self) -> Option<Revision> {
        self.after
    }
}

impl Drop for KvStream {
    fn drop(&mut self) {
        self.link.0.commands.try_send(Command::Unwatch(self.id)).ok();
    }
}
