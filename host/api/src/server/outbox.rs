//! A native stream's bounded output buffer. While it is full, replies wait unencoded.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::RequestError;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::stream_protocol::{FrameError, ServerFrame, put_frame};
use tokio::sync::Notify;

/// Buffer limit in bytes. The last reply, at most one frame, may exceed it.
const WAITING_MAX: usize = 1 << 20;
/// The longest wait of a reply that is not urgent.
const LINGER: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    Now,
    /// The reply may wait for others, so that they share a write.
    Soon,
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: Mutex<BytesMut>,
    /// Whether `waiting` has an urgent reply. Changes only while that is locked.
    is_urgent: AtomicBool,
    /// Whether the writer has taken bytes, and has not come back for more.
    is_writing: AtomicBool,
    filled: Notify,
    /// Wakes one blocked producer, which wakes the next.
    emptied: Notify,
}

impl Outbox {
    /// Waits for capacity, then lets `write` append to the buffer.
    pub(crate) async fn put(&self, write: impl FnOnce(&mut BytesMut)) {
        self.put_with(Urgency::Now, write).await;
    }

    pub(crate) async fn put_with(&self, urgency: Urgency, write: impl FnOnce(&mut BytesMut)) {
        loop {
            {
                let mut waiting = self.waiting();
                if waiting.len() < WAITING_MAX {
                    let is_urgent = urgency == Urgency::Now;
                    if is_urgent || waiting.is_empty() {
                        self.is_urgent.fetch_or(is_urgent, Ordering::Relaxed);
                        self.filled.notify_one();
                    }

                    write(&mut waiting);
                    if waiting.len() < WAITING_MAX {
                        self.emptied.notify_one();
                    }
                    return;
                }
            }
            self.emptied.notified().await;
        }
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.waiting().is_empty() && !self.is_writing.load(Ordering::Relaxed)
    }

    fn waiting(&self) -> MutexGuard<'_, BytesMut> {
        self.waiting.lock()
    }

    /// Swaps the empty `written` for the buffered bytes. Returns false if none arrive in time.
    pub(crate) async fn take(&self, written: &mut BytesMut, timeout: Duration) -> bool {
        self.is_writing.store(false, Ordering::Relaxed);
        let filled = self.wait_until(|| !self.waiting().is_empty());
        if tokio::time::timeout(timeout, filled).await.is_err() {
            return false;
        }

        let is_urgent = || self.is_urgent.load(Ordering::Relaxed);
        if !is_urgent() {
            tokio::time::timeout(LINGER, self.wait_until(is_urgent)).await.ok();
        }

        let mut waiting = self.waiting();
        self.is_writing.store(true, Ordering::Relaxed);
        self.is_urgent.store(false, Ordering::Relaxed);
        std::mem::swap(&mut *waiting, written);
        self.emptied.notify_one();
        true
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            self.filled.notified().await;
        }
    }

    /// Lets the tasks that are ready add their replies, and appends these to `written`. The writer
    /// runs right after the task that woke it, and would otherwise make a system call per reply.
    pub(crate) async fn gather(&self, written: &mut BytesMut) {
        tokio::task::yield_now().await;
        let mut waiting = self.waiting();
        written.extend_from_slice(&waiting);
        waiting.clear();
        self.is_urgent.store(false, Ordering::Relaxed);
        self.emptied.notify_one();
    }
}

/// Encodes a reply, or an error in its place if it exceeds a frame.
pub(crate) fn put(out: &mut BytesMut, reply: &ServerFrame) {
    let Err(error) = put_frame(out, reply) else { return };
    // A single reply is far smaller than a frame, but a batch of replies may not be.
    tracing::debug!(%error, "reply exceeds the frame limit");
    let wide = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let got = match error {
        FrameError::TooLong { got } => wide(got),
        FrameError::Malformed(_) => unreachable!("encoding never reports a decode error"),
    };
    let what = "the combined reply".to_owned();
    let err = RequestError::TooLarge { what, got, limit: wide(FRAME_BYTES_MAX) };
    let short = match reply {
        ServerFrame::Kv(id, _) => ServerFrame::Kv(*id, Err(err)),
        ServerFrame::Read(id, _) => ServerFrame::Read(*id, Err(err)),
        ServerFrame::Renewed(id, _) => ServerFrame::Renewed(*id, Err(err)),
        ServerFrame::Submitted(id, _) => ServerFrame::Submitted(*id, Err(err)),
        ServerFrame::Changed(id, _) => ServerFrame::Changed(*id, Err(err)),
        ServerFrame::Called(id, _) => ServerFrame::Called(*id, Err(err)),
        ServerFrame::Exchanged(id, _) => ServerFrame::Exchanged(*id, Err(err)),
        ServerFrame::Proxy(id, _) => ServerFrame::Proxy(*id, Err(err)),
    };
    if let Err(error) = put_frame(out, &short) {
        unreachable!("an error reply fits in a frame: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn ready_replies_share_a_write() {
        let (outbox, mut written) = (Arc::new(Outbox::default()), BytesMut::from("a"));
        let ready = Arc::clone(&outbox);
        tokio::spawn(async move { ready.put(|out| out.extend_from_slice(b"b")).await });
        outbox.gather(&mut written).await;
        assert_eq!(written, "ab");
        assert!(outbox.waiting().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn lazy_replies_wait_briefly_for_each_other() {
        let (outbox, mut written) = (Outbox::default(), BytesMut::new());
        for (second, expected_wait) in [(Urgency::Soon, LINGER), (Urgency::Now, LINGER / 5)] {
            let started = tokio::time::Instant::now();
            let replies = async {
                outbox.put_with(Urgency::Soon, |out| out.extend_from_slice(b"a")).await;
                tokio::time::sleep(LINGER / 5).await;
                outbox.put_with(second, |out| out.extend_from_slice(b"b")).await;
            };
            assert!(tokio::join!(outbox.take(&mut written, LONG), replies).0);
            assert_eq!((&written.split()[..], started.elapsed()), (&b"ab"[..], expected_wait));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn producers_wait_when_full() {
        let outbox = Arc::new(Outbox::default());
        let mut status = tokio::task::JoinSet::new();
        for _ in 0..64 {
            let outbox = Arc::clone(&outbox);
            status
                .spawn(async move { outbox.put(|out| out.resize(out.len() + (1 << 18), 7)).await });
        }
        let mut written = BytesMut::new();
        let mut bytes = 0;
        while bytes < 64 << 18 {
            assert!(outbox.take(&mut written, LONG).await, "a producer was never woken: {bytes}");
            assert!(written.len() < WAITING_MAX + (1 << 18), "{}", written.len());
            bytes += written.len();
            written.clear();
        }
        assert_eq!(status.join_all().await.len(), 64);
        assert!(!outbox.take(&mut written, LONG).await, "the outbox is drained");
    }
}
