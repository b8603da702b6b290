//! Runs the work of hosted agents on the agents' threads.
//!
//! A short call takes less time than the wake-ups that hand it to another thread and back. So the
//! jobs of one step cross together: one task polls each of them once, and wakes the event loop after
//! the last. A job that waits, or that uses up its time slice, continues as a task of its own.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Select2};
use quorate_kernel::io::Input;
use quorate_kernel::{WorkFailure, WorkId, WorkOrder};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::progress::{AgentUpdate, ReadPosition};
use quorate_types::service::ReplyFuture;
use quorate_types::{Disk, Network, Payload, RequestError};

use crate::blobs::BlobExchange;
use crate::parts::Parts;
use crate::queue::Queue;

/// The time after which a batch leaves its remaining jobs to other tasks. A job therefore waits for
/// the jobs before it for at most this long, plus one time slice.
const BATCH_TIME: Duration = Duration::from_micros(250);

/// One call or task. It queues its result for the kernel, but does not wake the event loop.
pub(super) type Job = ReplyFuture<()>;

/// Creates the job for an order. The job ends without a result once `cancelled` resolves.
pub(super) fn create<RT: AsyncRuntime, D: Disk, W: Network>(
    parts: &Parts<RT, D, W>,
    (work, order): (WorkId, WorkOrder),
    position: ReadPosition,
    cancelled: impl Future + Send + 'static,
) -> Job {
    let (inputs, is_task) = (parts.mailbox.inputs.clone(), order.task.is_some());
    let updates = inputs.clone();
    let listener = Arc::new(move |update: AgentUpdate| {
        let is_start = update == AgentUpdate::Started;
        let is_paced = matches!(update, AgentUpdate::Head(_) | AgentUpdate::Part(_));
        let input = Input::WorkUpdate(work, update);
        // A start is sent only once, so it must not be lost. A task's deadlines depend on it,
        // whereas the kernel needs a call's start only when the call ends.
        match (is_start, is_task) {
            (true, true) => updates.push_always(input),
            (true, false) => updates.push_quietly(input),
            // The agent cannot repeat these, and the caller's window bounds them.
            (false, _) if is_paced => updates.push_always(input),
            (false, _) => updates.push(input).map_err(|_full| {
                let what = "the node's mailbox".to_owned();
                RequestError::Busy { what, retry_after_ms: 50 }
            })?,
        }
        Ok(())
    });

    let running = if is_task {
        let inputs = inputs.clone();
        let on_effects = move |effects| inputs.push_quietly(Input::WorkEffects(work, effects));
        parts.plugins.run_task(order, listener, position, Box::new(on_effects))
    } else {
        parts.plugins.run(order, listener, position)
    };
    let blobs = parts.blobs.clone();
    Box::pin(async move {
        let run = async move { convert_output(&blobs, running.await?, is_task).await };
        if let Select2::Second(result) = RT::select2(cancelled, run).await {
            inputs.push_quietly(Input::WorkEnded(work, result));
        }
    })
}

/// Starts the jobs of one step, in order.
pub(super) fn start<RT: AsyncRuntime, D: Disk, W: Network>(
    parts: &Parts<RT, D, W>,
    jobs: Vec<Job>,
) {
    if !jobs.is_empty() {
        let inputs = parts.mailbox.inputs.clone();
        parts.plugins.spawn(Box::pin(async move { run_batch::<RT, _>(jobs, &inputs, BATCH_TIME) }));
    }
}

/// Polls each job once, until `limit` has passed. New tasks stay on the calling task's runtime.
fn run_batch<RT: AsyncRuntime, T: Send + 'static>(
    jobs: Vec<Job>,
    results: &Queue<T>,
    limit: Duration,
) {
    let until = <RT::Instant as Instant>::now() + limit;
    let (mut jobs, mut polled, mut has_results) = (jobs.into_iter(), 0, false);
    for mut job in jobs.by_ref() {
        // A pending job registers its real waker when its own task first polls it.
        if job.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            has_results = true;
        } else {
            let results = results.clone();
            drop(RT::spawn(async move {
                job.await;
                results.wake();
            }));
        }
        polled += 1;
        if <RT::Instant as Instant>::now() >= until {
            break;
        }
    }
    // Batches of the size that has just fitted spread slow jobs over all threads.
    while !jobs.as_slice().is_empty() {
        let (batch, results): (Vec<Job>, _) =
            (jobs.by_ref().take(polled).collect(), results.clone());
        drop(RT::spawn(async move { run_batch::<RT, T>(batch, &results, limit) }));
    }
    if has_results {
        results.wake();
    }
}

/// The time in which a hosted agent's result is committed, even across a few elections.
const COMPLETION_TIME: Duration = Duration::from_secs(30);

/// Converts output for its consumer: large task results become blobs, and call replies are inline.
/// The rare transfers are boxed, so that their state does not enlarge every job.
async fn convert_output<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    output: Payload,
    is_task: bool,
) -> Result<Payload, WorkFailure> {
    let retryable = |error: RequestError| {
        WorkFailure::retryable(format!("its output could not be kept: {error}"))
    };
    match output {
        Payload::Inline(bytes) if is_task && bytes.len() > INLINE_BYTES_MAX => {
            let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            let digest = Box::pin(blobs.put_for_agent(bytes)).await.map_err(retryable)?;
            Ok(Payload::Blob { digest, size })
        }
        Payload::Blob { digest, .. } if !is_task => {
            Box::pin(blobs.get(digest)).await.map(Payload::Inline).map_err(retryable)
        }
        // An agent may return a blob that has since been deleted.
        Payload::Blob { digest, size } => {
            match Box::pin(blobs.retain(digest, COMPLETION_TIME)).await.map_err(retryable)? {
                total if total == size => Ok(Payload::Blob { digest, size }),
                total => Err(WorkFailure::retryable(format!(
                    "its output is blob {} of {total} bytes, and it says {size}",
                    digest.short()
                ))),
            }
        }
        short @ Payload::Inline(_) => Ok(short),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use quorate_sim_runtime::SimRuntime;

    use super::*;

    /// Jobs that each report their index after a delay in milliseconds.
    fn jobs(results: &Queue<usize>, delays: &[u64]) -> Vec<Job> {
        let job = |(index, &delay): (usize, &u64)| -> Job {
            let results = results.clone();
            Box::pin(async move {
                if delay > 0 {
                    SimRuntime::sleep(Duration::from_millis(delay)).await;
                }
                results.push_quietly(index);
            })
        };
        delays.iter().enumerate().map(job).collect()
    }

    fn drain(results: &Queue<usize>) -> Vec<usize> {
        std::iter::from_fn(|| results.try_pop()).collect()
    }

    /// A reader that adds up the results that are queued at each of its wake-ups.
    struct Reader(Queue<usize>, AtomicUsize);

    impl Wake for Reader {
        fn wake(self: Arc<Self>) {
            self.1.fetch_add(self.0.len(), Ordering::Relaxed);
        }
    }

    #[test]
    fn short_jobs_run_in_order_before_one_wake_up() {
        SimRuntime::with_seed(1).block_on(async {
            let results = Queue::new(8);
            let reader = Arc::new(Reader(results.clone(), AtomicUsize::new(0)));
            let waker = Waker::from(Arc::clone(&reader));
            assert!(pin!(results.pop()).poll(&mut Context::from_waker(&waker)).is_pending());
            run_batch::<SimRuntime, _>(jobs(&results, &[0; 5]), &results, BATCH_TIME);
            assert_eq!(reader.1.load(Ordering::Relaxed), 5);
            assert_eq!(drain(&results), [0, 1, 2, 3, 4]);
        });
    }

    #[test]
    fn waiting_job_delays_no_other_and_wakes_the_reader_itself() {
        SimRuntime::with_seed(1).block_on(async {
            let results = Queue::new(8);
            run_batch::<SimRuntime, _>(jobs(&results, &[900, 0, 5, 0]), &results, BATCH_TIME);
            assert_eq!(drain(&results), [1, 3]);
            assert_eq!([results.pop().await, results.pop().await], [Some(2), Some(0)]);
        });
    }

    #[test]
    fn batch_that_is_out_of_time_leaves_the_rest_to_other_tasks() {
        SimRuntime::with_seed(1).block_on(async {
            let results = Queue::new(8);
            run_batch::<SimRuntime, _>(jobs(&results, &[0; 3]), &results, Duration::ZERO);
            assert_eq!(drain(&results), [0]);
            let mut rest = [results.pop().await, results.pop().await];
            rest.sort_unstable();
            assert_eq!(rest, [Some(1), Some(2)]);
        });
    }
}
