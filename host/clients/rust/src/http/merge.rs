//! Merges concurrent writes into one request.
//!
//! A write that finds no request in flight goes out at once. Later ones queue, and one of their
//! callers sends them all when that request ends. Every write is idempotent, so a caller whose batch
//! fails or is cancelled simply sends its own request.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::problem::{Problem, ProblemKind};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::error::ClientError;
use crate::http::retry::{Effect, may_have_applied};

/// A queued write waits no longer than this for a request that may be stuck.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// The size of a batch's items. Proxies often accept 1 MiB.
const BYTES_MAX: usize = 1000 << 10;

/// The result of one write in a batch.
pub(crate) enum Merged<R> {
    Done(Result<R, ClientError>),
    /// The write did not take effect, and its own request may succeed or give a better error.
    Refused,
    /// The write may have taken effect.
    Unknown,
}

impl<R> Merged<R> {
    pub(crate) fn of_problem(problem: Problem) -> Self {
        match Effect::of(problem.kind) {
            Effect::Refused => Self::Refused,
            Effect::Unknown => Self::Unknown,
            Effect::Failed => Self::Done(Err(problem.into())),
        }
    }

    /// The result for each write of a batch that failed as a whole, perhaps through one of them.
    fn of_batch_error(error: &ClientError) -> Self {
        match error.kind() {
            None if may_have_applied(error) => Self::Unknown,
            Some(ProblemKind::Unavailable | ProblemKind::Timeout) => Self::Unknown,
            None | Some(_) => Self::Refused,
        }
    }
}

struct Queued<R> {
    number: u64,
    item: Vec<u8>,
    result: oneshot::Sender<Merged<R>>,
}

struct State<R> {
    /// The number of the write that sends the latest request. Earlier ones may be stuck.
    in_flight: Option<u64>,
    queue: VecDeque<Queued<R>>,
    queued_ever: u64,
}

pub(crate) struct Merger<R> {
    state: Mutex<State<R>>,
    /// Signals that a request has ended.
    changed: Notify,
    items_max: usize,
}

/// A request in flight.
struct Flight<'a, R>(&'a Merger<R>, u64);

impl<R> Drop for Flight<'_, R> {
    fn drop(&mut self) {
        self.0.lock().in_flight.take_if(|latest| *latest == self.1);
        self.0.changed.notify_waiters();
    }
}

enum Turn<'a, R> {
    Wait,
    /// Another caller has taken this write.
    Taken,
    Send(Flight<'a, R>, Vec<Queued<R>>),
}

impl<R> Merger<R> {
    pub(crate) fn new(items_max: usize) -> Self {
        let state = State { in_flight: None, queue: VecDeque::new(), queued_ever: 0 };
        Self { state: Mutex::new(state), changed: Notify::new(), items_max }
    }

    fn lock(&self) -> MutexGuard<'_, State<R>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes `item`, which is JSON: with `alone`, or among others with `together`, which gets a
    /// JSON array. Both get the time that is left. `together` must not repeat a request that a node
    /// may have accepted, or its results would not show that.
    pub(crate) async fn write<A, T>(
        &self,
        item: &[u8],
        timeout: Duration,
        alone: impl FnOnce(Duration) -> A,
        together: impl FnOnce(Vec<u8>, Duration) -> T,
    ) -> Result<R, ClientError>
    where
        A: Future<Output = Result<R, ClientError>>,
        T: Future<Output = Result<Vec<Merged<R>>, ClientError>>,
    {
        let (started, (result, mut answer)) = (Instant::now(), oneshot::channel());
        let left = || timeout.saturating_sub(started.elapsed());
        let number = {
            let mut state = self.lock();
            state.queued_ever += 1;
            let number = state.queued_ever;
            state.queue.push_back(Queued { number, item: item.to_vec(), result });
            number
        };
        let due = started + WAIT_MAX.min(timeout / 4);
        loop {
            let changed = pin!(self.changed.notified());
            match self.turn(number, Instant::now() >= due) {
                Turn::Wait => tokio::select! {
                    // The callers of the request that has ended may have further writes.
                    () = changed => tokio::task::yield_now().await,
                    () = sleep_until(due) => {}
                },
                Turn::Taken => break,
                Turn::Send(_flight, batch) if batch.len() == 1 => return alone(left()).await,
                Turn::Send(_flight, batch) => {
                    let items: Vec<&[u8]> = batch.iter().map(|it| &it.item[..]).collect();
                    let array = [b"[", &items.join(&b',')[..], b"]"].concat();
                    // The other half is for the callers' own requests.
                    let results = together(array, left() / 2).await.unwrap_or_else(|error| {
                        batch.iter().map(|_queued| Merged::of_batch_error(&error)).collect()
                    });
                    for (queued, result) in batch.into_iter().zip(results) {
                        queued.result.send(result).ok();
                    }
                    break;
                }
            }
        }
        // The sender's future may be alive and no longer polled.
        let merged = tokio::time::timeout(left() * 3 / 4, &mut answer).await;
        match merged.ok().and_then(Result::ok).unwrap_or(Merged::Unknown) {
            Merged::Done(result) => result,
            Merged::Refused => alone(left()).await,
            Merged::Unknown if left().is_zero() => {
                let reason = "no answer before the deadline; the write may have taken effect";
                Err(Problem::from(RequestError::Timeout(reason.to_owned())).into())
            }
            Merged::Unknown => alone(left()).await.map_err(in_doubt),
        }
    }

    /// Takes the caller's write from the queue with as many others as fit, if it may send now.
    fn turn(&self, number: u64, is_due: bool) -> Turn<'_, R> {
        let mut state = self.lock();
        let Ok(at) = state.queue.binary_search_by_key(&number, |it| it.number) else {
            return Turn::Taken;
        };
        // A full batch gains nothing by waiting.
        if state.in_flight.is_some() && !is_due && state.queue.len() < self.items_max {
            return Turn::Wait;
        }
        let mut batch = Vec::from_iter(state.queue.remove(at));
        // A cancelled write is not sent.
        state.queue.retain(|it| !it.result.is_closed());
        let mut bytes: usize = batch.iter().map(|it| it.item.len()).sum();
        while batch.len() < self.items_max
            && let Some(next) = state.queue.pop_front_if(|it| bytes + it.item.len() <= BYTES_MAX)
        {
            bytes += next.item.len();
            batch.push(next);
        }
        batch.sort_unstable_by_key(|it| it.number);
        state.in_flight = Some(number);
        Turn::Send(Flight(self, number), batch)
    }
}

/// `Busy` says that a write had no effect, which is not known after a batch without an answer.
fn in_doubt(error: ClientError) -> ClientError {
    if error.kind() != Some(ProblemKind::Busy) {
        return error;
    }
    let reason = format!("an attempt had no answer and may have taken effect, and then: {error}");
    Problem::from(RequestError::Timeout(reason)).into()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::future::{join_all, poll_immediate};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(600);

    /// Answers each number with its double. The numbers 13 and 14 fail a batch and an item.
    struct Server {
        merger: Merger<u32>,
        requests: Mutex<Vec<String>>,
    }

    impl Server {
        fn new(items_max: usize) -> Self {
            Self { merger: Merger::new(items_max), requests: Mutex::default() }
        }

        async fn receive(&self, request: String) {
            self.requests.lock().expect("usable").push(request);
            tokio::task::yield_now().await;
        }

        fn requests(&self) -> String {
            self.requests.lock().expect("usable").join(" ")
        }

        async fn write(&self, number: u32) -> Option<u32> {
            let invalid = || Problem::from(RequestError::Invalid("unlucky".to_owned()));
            let alone = async |_left| {
                self.receive(number.to_string()).await;
                if number == 13 { Err(invalid().into()) } else { Ok(2 * number) }
            };
            let together = async |array: Vec<u8>, _left| {
                let numbers: Vec<u32> = serde_json::from_slice(&array).expect("an array");
                self.receive(String::from_utf8(array).expect("text")).await;
                let each = numbers.iter().map(|number| match number {
                    13 => Err(invalid().into()),
                    14 => Ok(Merged::of_problem(invalid())),
                    _ => Ok(Merged::Done(Ok(2 * number))),
                });
                each.collect()
            };
            self.merger.write(number.to_string().as_bytes(), TIMEOUT, alone, together).await.ok()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lone_write_goes_at_once_and_the_others_together_with_their_own_results() {
        let (server, started) = (Server::new(3), Instant::now());
        let results = join_all([1, 2, 14, 3, 4, 5].map(|number| server.write(number))).await;
        assert_eq!(results, [Some(2), Some(4), None, Some(6), Some(8), Some(10)]);
        assert_eq!(server.requests(), "1 [2,14,3] [4,5]");
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn write_that_fails_its_batch_fails_no_other() {
        let server = Server::new(9);
        let results = join_all([1, 2, 13].map(|number| server.write(number))).await;
        assert_eq!(results, [Some(2), Some(4), None]);
        assert_eq!(server.requests(), "1 [2,13] 2 13");
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_and_cancelled_writes_hold_up_no_other() {
        let (server, started) = (Server::new(9), Instant::now());
        let stuck = server.merger.write(b"1", TIMEOUT, |_left| pending(), |_, _| ready(Ok(vec![])));
        let mut stuck = pin!(stuck);
        assert!(poll_immediate(&mut stuck).await.is_none());
        assert!(poll_immediate(server.write(2)).await.is_none());
        let (mut sender, mut other) = (Box::pin(server.write(3)), pin!(server.write(4)));
        assert!(poll_immediate(&mut sender).await.is_none());
        assert!(poll_immediate(&mut other).await.is_none());
        tokio::time::advance(WAIT_MAX).await;
        assert!(poll_immediate(sender).await.is_none());
        assert_eq!(other.await, Some(8));
        assert_eq!(server.write(5).await, Some(10));
        assert_eq!((server.requests(), started.elapsed()), ("[3,4] 4 5".to_owned(), WAIT_MAX));
    }

    #[test]
    fn write_of_an_unanswered_batch_does_not_end_as_busy() {
        let busy = RequestError::Busy { what: "the queue".to_owned(), retry_after_ms: 1 };
        assert_eq!(in_doubt(Problem::from(busy).into()).kind(), Some(ProblemKind::Timeout));
    }
}
