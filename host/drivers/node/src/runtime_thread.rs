//! A dedicated thread with a single-threaded tokio runtime.
//!
//! A node's log, kernel and network share one, so a frame passes through Raft and back to a socket
//! without waking any thread but the disk's. With several threads, each put on a small cluster cost
//! forty wake-ups, which took longer than the work. Long computations run elsewhere: plugins, the
//! council's signature checks, large batches, digests and snapshots, transfers of blobs, and the HTTP
//! server.

use std::io;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// The default of tokio, which suits short polls.
pub(crate) const QUEUE_INTERVAL: u32 = 31;

/// The thread. Dropping it cancels all its tasks.
pub(crate) struct RuntimeThread {
    runtime: Handle,
    /// Stops the thread when dropped.
    end: Option<oneshot::Sender<()>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl RuntimeThread {
    /// Starts the thread. A task woken by another thread runs within `queue_interval` polls.
    pub(crate) fn start(name: &str, queue_interval: u32) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_all().global_queue_interval(queue_interval).build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            // Both a send and a drop mean stop.
            runtime.block_on(ended).ok();
            // Blocking jobs are orphaned now, and a stuck disk must not hold up the thread.
            runtime.shutdown_background();
        })?;
        Ok(Self { runtime: handle, end: Some(end), thread: Mutex::new(Some(thread)) })
    }

    /// Runs `work` on the thread. Fails if the work panics or the thread stops first.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        self.runtime.spawn(work).await.map_err(io::Error::other)
    }

    pub(crate) async fn stop(mut self) {
        drop(self.end.take());
        let thread = self.thread.lock().take();
        let Some(thread) = thread else { return };
        if !matches!(tokio::task::spawn_blocking(|| thread.join()).await, Ok(Ok(()))) {
            tracing::error!("the node's thread panicked");
        }
    }
}
