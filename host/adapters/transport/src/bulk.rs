//! The thread that takes the work of large transfers, so that they do not delay the caller's thread.
//!
//! The tasks of the blob lane always run there, and so does the inbox for their frames. A
//! connection's task encrypts all its lanes and does their system calls. It stays on the caller's
//! thread, which saves each small frame two hops, and moves only while large frames pass.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use quorate_types::Lane;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const THREAD_NAME: &str = "quorate-bulk";
/// A frame of this size is probably one of a blob's many chunks.
const LARGE_BYTES: usize = 32 << 10;
/// The time after a large frame for which the connections stay away. It outlasts a round trip.
const LINGER: Duration = Duration::from_millis(100);

type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Dropping this ends the thread and cancels its tasks.
pub(crate) struct BulkThread {
    _running: oneshot::Sender<()>,
}

/// A handle to the thread.
#[derive(Clone)]
pub(crate) struct Bulk {
    runtime: Handle,
    origin: Instant,
    /// The milliseconds after `origin` until which a large transfer counts as running.
    busy_until: Arc<AtomicU64>,
}

impl Bulk {
    pub(crate) fn start() -> io::Result<(Self, BulkThread)> {
        let runtime = Builder::new_current_thread().enable_time().build()?;
        let bulk = Self {
            runtime: runtime.handle().clone(),
            origin: Instant::now(),
            busy_until: Arc::default(),
        };

        let (_running, ended) = oneshot::channel::<()>();
        std::thread::Builder::new().name(THREAD_NAME.to_owned()).spawn(move || {
            runtime.block_on(ended).ok();
            runtime.shutdown_background();
        })?;
        Ok((bulk, BulkThread { _running }))
    }

    /// Spawns the reader or the writer of a lane.
    pub(crate) fn spawn_lane(
        &self,
        lane: Lane,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        if lane == Lane::Blob { self.runtime.spawn(task) } else { tokio::spawn(task) }
    }

    /// Notes a frame that has arrived, or is about to be written.
    pub(crate) fn on_frame(&self, lane: Lane, bytes: usize) {
        if lane == Lane::Blob && bytes >= LARGE_BYTES {
            self.busy_until.store(millis(self.origin.elapsed() + LINGER), Ordering::Relaxed);
        }
    }

    fn is_busy(&self) -> bool {
        millis(self.origin.elapsed()) < self.busy_until.load(Ordering::Relaxed)
    }

    /// Runs one of the swarm's tasks on the current runtime, or on this thread while it is busy.
    pub(crate) async fn drive(self, connection: Connection) {
        let home = Handle::current();
        let mut next = Some(connection);
        while let Some(connection) = next {
            let Some(connection) = poll_while(connection, &home, || !self.is_busy()).await else {
                return;
            };

            let bulk = self.clone();
            let home = home.clone();
            let away = async move { poll_while(connection, &home, || bulk.is_busy()).await };
            // This fails only if the transport has stopped.
            next = self.runtime.spawn(away).await.ok().flatten();
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Polls the connection for as long as `stays` holds, and returns it unless it has ended.
async fn poll_while(
    mut connection: Connection,
    home: &Handle,
    stays: impl Fn() -> bool,
) -> Option<Connection> {
    let has_ended = poll_fn(|context| {
        if !stays() {
            return Poll::Ready(false);
        }
        // A socket or a timer that the task creates must belong to the runtime that it returns to.
        let _entered = home.enter();
        connection.as_mut().poll(context).map(|()| true)
    });
    (!has_ended.await).then_some(connection)
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn connection_leaves_the_thread_only_while_large_frames_pass() {
        let (bulk, _thread) = Bulk::start().unwrap();
        let (ask, mut asked) = mpsc::unbounded_channel::<oneshot::Sender<bool>>();
        let connection = async move {
            while let Some(answer) = asked.recv().await {
                // The current poll may have begun before the question.
                tokio::task::yield_now().await;
                answer.send(std::thread::current().name() == Some(THREAD_NAME)).unwrap();
            }
        };
        let driven = tokio::spawn(bulk.clone().drive(Box::pin(connection)));
        let is_away = async |busy_until: Option<u64>| {
            if let Some(until) = busy_until {
                bulk.busy_until.store(until, Ordering::Relaxed);
            }
            let (answer, answered) = oneshot::channel();
            ask.send(answer).unwrap();
            answered.await.unwrap()
        };

        bulk.on_frame(Lane::Blob, LARGE_BYTES - 1);
        bulk.on_frame(Lane::Append, LARGE_BYTES);
        assert!(!is_away(None).await);
        bulk.on_frame(Lane::Blob, LARGE_BYTES);
        assert!(bulk.busy_until.load(Ordering::Relaxed) >= millis(LINGER));

        assert!(is_away(Some(u64::MAX)).await);
        assert!(!is_away(Some(0)).await);
        assert!(is_away(Some(u64::MAX)).await);
        drop(ask);
        driven.await.unwrap();
    }
}
