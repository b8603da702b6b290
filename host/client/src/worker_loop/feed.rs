//! The output and progress of a running function, on their way to the node.

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::limits::OUTPUT_BYTES_MAX;
use quorate_types::progress::Progress;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::failure::JobError;
use super::live_reports::Ticks;
use super::persist::{is_transient, persist};
use crate::error::ClientError;

/// The largest chunk, bytes. As base64 it fits the 1 MiB that proxies often allow a request.
pub(super) const CHUNK_BYTES_MAX: usize = 256 << 10;
/// A call's function waits in `write` while more than this many bytes are unsent.
const UNSENT_BYTES_MAX: usize = 1 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which a task's failure or suspension waits for its output and progress to be sent.
pub(super) const FLUSH_WAIT: Duration = Duration::from_secs(1);

/// The state that a function shares with its attempt.
#[derive(Default)]
pub(super) struct Feed {
    /// Whether the function waits while too much of its output is unsent.
    is_paced: bool,
    state: Mutex<State>,
    /// Wakes everyone who waits for the state to change.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// All output so far, at most `OUTPUT_BYTES_MAX`. A write beyond that fails the job.
    output: Vec<u8>,
    /// The length of the output that the node has accepted.
    sent: usize,
    /// Whether the node has refused a chunk, so that no more are sent.
    is_refused: bool,
    has_overflowed: bool,
    has_ended: bool,
    /// The latest report, unless it has been sent.
    progress: Option<Progress>,
    /// Whether a report is in flight.
    is_reporting: bool,
    is_progress_refused: bool,
    /// Whether a suspension waits for the latest report.
    is_urgent: bool,
}

impl State {
    fn append(&mut self, data: &[u8]) -> Result<(), JobError> {
        self.has_overflowed |= (self.output.len() + data.len()) as u64 > OUTPUT_BYTES_MAX;
        if self.has_overflowed {
            return Err(too_large());
        }
        self.output.extend_from_slice(data);
        Ok(())
    }

    fn next_report(&mut self) -> Option<Progress> {
        self.is_urgent = false;
        self.is_reporting = self.progress.is_some();
        self.progress.take()
    }

    fn next_chunk(&self) -> Option<(usize, Bytes)> {
        let unsent = self.output.get(self.sent..).filter(|unsent| !unsent.is_empty())?;
        Some((self.sent, Bytes::copy_from_slice(&unsent[..unsent.len().min(CHUNK_BYTES_MAX)])))
    }
}

fn too_large() -> JobError {
    JobError::needs_repair(format!("the output exceeds the limit of {OUTPUT_BYTES_MAX} bytes"))
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl Feed {
    /// The feed of a call, whose function goes no faster than the node accepts its output.
    pub(super) fn paced() -> Self {
        Self { is_paced: true, ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.changed.notify_waiters();
        result
    }

    async fn until<T>(&self, ready: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let found = ready(&mut self.state());
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }

    pub(super) fn report(&self, progress: Progress) {
        self.change(|state| state.progress = Some(progress));
    }

    pub(super) async fn write(&self, data: &[u8]) -> Result<(), JobError> {
        self.change(|state| match state.has_ended {
            true => Err(JobError::retryable("the job has ended, or was cancelled")),
            false => state.append(data),
        })?;
        if self.is_paced {
            self.flush(UNSENT_BYTES_MAX).await;
        }
        Ok(())
    }

    /// Waits until at most `unsent_max` bytes are unsent, or no more will be sent.
    pub(super) async fn flush(&self, unsent_max: usize) {
        let is_flushed = |state: &State| {
            let unsent = state.output.len().saturating_sub(state.sent);
            state.is_refused || state.has_ended || unsent <= unsent_max
        };
        self.until(|state| is_flushed(state).then_some(())).await;
    }

    /// Waits briefly until the node has all output and progress, which it keeps while the task waits.
    pub(super) async fn flush_for_suspension(&self) {
        let is_reported = |state: &State| {
            state.is_progress_refused || (state.progress.is_none() && !state.is_reporting)
        };
        let flushed = async {
            self.flush(0).await;
            self.until(|state| is_reported(state).then_some(())).await;
        };

        self.change(|state| state.is_urgent = state.progress.is_some());
        timeout(FLUSH_WAIT, flushed).await.ok();
    }

    /// Adds the function's return value. If the function wrote nothing, returns that value instead.
    pub(super) fn finish(&self, last: Bytes) -> Result<Option<Bytes>, JobError> {
        self.change(|state| {
            if !state.output.is_empty() || state.has_overflowed {
                state.append(&last).map(|()| None)
            } else if last.len() as u64 > OUTPUT_BYTES_MAX {
                Err(too_large())
            } else {
                Ok(Some(last))
            }
        })
    }

    /// Refuses further writes. Returns the output, and the length of the part that was sent.
    pub(super) fn end(&self) -> (Bytes, usize) {
        self.change(|state| {
            state.has_ended = true;
            (Bytes::from(std::mem::take(&mut state.output)), state.sent)
        })
    }

    /// Sends the output with its offset, one chunk at a time, until the node refuses one. With
    /// `ticks`, a stream's small chunks wait to share a request with those of other tasks.
    pub(super) async fn send_output<F>(
        &self,
        ticks: Option<Ticks>,
        send: impl Fn(u64, Bytes) -> F,
    ) -> Infallible
    where
        F: Future<Output = Result<(), ClientError>>,
    {
        let mut sent_at = None;
        loop {
            let unsent = self
                .until(|state| {
                    state.output.len().checked_sub(state.sent).filter(|count| *count > 0)
                })
                .await;
            if let Some(ticks) = ticks
                && unsent < CHUNK_BYTES_MAX
            {
                ticks.pace(sent_at).await;
            }

            let (offset, chunk) = self.until(|state| state.next_chunk()).await;
            let sent = persist("send output", || send(offset as u64, chunk.clone())).await;
            if let Err(error) = sent {
                tracing::debug!(%error, "the rest of the output goes with the result");
                self.change(|state| state.is_refused = true);
                return pending().await;
            }
            self.change(|state| state.sent = offset + chunk.len());
            sent_at = Some(Instant::now());
        }
    }

    /// Sends the latest progress whenever there is a new one, until the node refuses it.
    pub(super) async fn send_progress<F>(&self, send: impl Fn(Progress) -> F) -> Infallible
    where
        F: Future<Output = Result<(), ClientError>>,
    {
        loop {
            let progress = self.until(|state| state.next_report()).await;
            let sent = send(progress.clone()).await;
            match sent {
                Ok(()) => {}
                Err(error) if is_transient(&error) => {
                    self.state().progress.get_or_insert(progress);
                }
                Err(error) => {
                    tracing::debug!(%error, "the node takes no progress");
                    self.change(|state| state.is_progress_refused = true);
                    return pending().await;
                }
            }

            self.change(|state| state.is_reporting = false);
            tokio::select! {
                () = sleep(PROGRESS_INTERVAL) => {}
                () = self.until(|state| state.is_urgent.then_some(())) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt as _, poll};
    use quorate_types::RequestError;
    use quorate_types::problem::Problem;
    use tokio::sync::{Semaphore, mpsc};

    use super::*;

    #[tokio::test]
    async fn writes_during_a_send_are_merged() {
        let (feed, accepted) = (&Feed::default(), &Semaphore::new(0));
        let (sent, mut chunks) = mpsc::unbounded_channel();
        let mut sender = pin!(feed.send_output(None, |offset, chunk| {
            sent.send((offset, chunk)).expect("open");
            async move {
                accepted.acquire().await.expect("open").forget();
                Ok(())
            }
        }));
        for part in ["a", "b", "c"] {
            feed.write(part.as_bytes()).await.expect("written");
            assert!(poll!(&mut sender).is_pending());
        }
        accepted.add_permits(1);
        assert!(poll!(&mut sender).is_pending());
        assert_eq!(chunks.try_recv(), Ok((0, Bytes::from("a"))));
        assert_eq!(chunks.try_recv(), Ok((1, Bytes::from("bc"))));
        assert_eq!(feed.finish("d".into()).expect("small"), None);
        assert_eq!(feed.end(), (Bytes::from("abcd"), 1));
        feed.write(b"late").await.expect_err("the job has ended");
    }

    #[tokio::test]
    async fn call_is_held_back_until_the_node_refuses() {
        let feed = Feed::paced();
        let full = vec![0; UNSENT_BYTES_MAX];
        feed.write(&full).now_or_never().expect("no wait").expect("written");
        let mut write = pin!(feed.write(b"a"));
        assert!(poll!(&mut write).is_pending());
        let refuse = |_offset, _chunk| async {
            Err(ClientError::from(Problem::from(RequestError::NotFound("route".to_owned()))))
        };
        assert!(feed.send_output(None, refuse).now_or_never().is_none());
        write.await.expect("written");
        let (output, sent) = feed.end();
        assert_eq!((output.len(), sent), (UNSENT_BYTES_MAX + 1, 0));
    }

    #[tokio::test]
    async fn overflow_is_permanent_even_if_the_function_ignores_it() {
        let feed = Feed::default();
        let too_much = vec![0; usize::try_from(OUTPUT_BYTES_MAX).expect("small") + 1];
        assert!(!feed.write(&too_much).await.expect_err("too large").retry);
        assert!(!feed.finish(Bytes::new()).expect_err("too large").retry);
    }

    #[tokio::test]
    async fn progress_sends_the_first_report_and_then_the_latest() {
        let (feed, (sent, mut reports)) = (Feed::default(), mpsc::unbounded_channel());
        let mut sender = pin!(feed.send_progress(|progress| {
            sent.send(progress.done_ppm).expect("open");
            async { Ok(()) }
        }));
        let report = |done_ppm| feed.report(Progress { done_ppm, note: String::new() });
        report(1);
        assert!(poll!(&mut sender).is_pending());
        assert_eq!(reports.try_recv(), Ok(1));
        (2..=100).for_each(report);
        tokio::select! {
            never = sender => match never {},
            next = reports.recv() => assert_eq!(next, Some(100)),
        }
    }
}
