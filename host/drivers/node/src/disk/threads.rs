//! A fixed-size thread pool that runs blocking jobs in order.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

type Job = Box<dyn FnOnce() + Send>;

/// Limit on queued and running jobs per thread. Further callers wait for a permit.
const QUEUED_MAX: usize = 64;

/// The threads exit once this is dropped and the queue is empty.
pub(super) struct Threads {
    jobs: Sender<Job>,
    permits: Arc<Semaphore>,
}

impl Threads {
    /// Starts `count` threads. Each holds the directory lock, because queued jobs can still write.
    pub(super) fn start(name: &str, count: usize, lock: &Arc<File>) -> io::Result<Self> {
        let (jobs, queue) = channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..count {
            let (queue, lock) = (Arc::clone(&queue), Arc::clone(lock));
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(move || {
                while let Some(job) = next(&queue) {
                    job();
                }
                drop(lock);
            })?;
        }
        Ok(Self { jobs, permits: Arc::new(Semaphore::new(QUEUED_MAX * count)) })
    }

    /// Runs `work` on the pool. A queued job runs even if its caller has stopped waiting.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let gone = || io::Error::other("the disk threads have exited");
        let permits = Arc::clone(&self.permits).acquire_owned().await.map_err(|_closed| gone())?;
        let (sender, receiver) = oneshot::channel();
        let job = move || {
            let result = work();
            drop(permits);
            // The caller may have stopped waiting.
            drop(sender.send(result));
        };
        self.jobs.send(Box::new(job)).map_err(|_refused| gone())?;
        receiver.await.map_err(|_dropped| gone())?
    }
}

fn next(queue: &Mutex<Receiver<Job>>) -> Option<Job> {
    queue.lock().recv().ok()
}
