//! A native stream's bounded output buffer. While it is full, replies wait unencoded.

use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use quorate_types::RequestError;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::stream_protocol::{FrameError, ServerFrame, put_frame};
use tokio::sync::Notify;

use crate::server::response_budget::{Account, Share};

/// Buffer limit in bytes. The last reply, at most one frame, may exceed it.
const WAITING_MAX: usize = 1 << 20;
/// Capacity that a buffer retains after a burst.
const RETAINED_BYTES: usize = 256 << 10;
/// The longest wait of a reply that is not urgent.
const LINGER: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    Now,
    /// The reply may wait for others, so that they share a write.
    Soon,
}

pub(crate) struct Outbox {
    account: Account,
    unsent: Mutex<Unsent>,
    filled: Notify,
    /// Wakes one blocked producer, which wakes the next.
    emptied: Notify,
}

struct Unsent {
    waiting: BytesMut,
    /// Whether `waiting` has an urgent reply.
    is_urgent: bool,
    /// The bytes that the writer has taken, until it comes back for more.
    writing: usize,
    /// Covers `waiting` and `writing`.
    share: Share,
}

impl Unsent {
    fn update_share(&mut self) {
        self.share.resize(self.waiting.len() + self.writing);
    }
}

impl Outbox {
    pub(crate) fn new(account: Account) -> Self {
        let share = account.empty_share();
        let unsent = Unsent { waiting: BytesMut::new(), is_urgent: false, writing: 0, share };
        Self { account, unsent: Mutex::new(unsent), filled: Notify::new(), emptied: Notify::new() }
    }

    pub(crate) const fn account(&self) -> &Account {
        &self.account
    }

    /// Waits for capacity, then lets `write` append to the buffer.
    pub(crate) async fn put(&self, write: impl FnOnce(&mut BytesMut)) {
        self.put_with(Urgency::Now, write).await;
    }

    pub(crate) async fn put_with(&self, urgency: Urgency, write: impl FnOnce(&mut BytesMut)) {
        loop {
            {
                let mut unsent = self.unsent.lock();
                if self.has_capacity(&unsent) {
                    let is_urgent = urgency == Urgency::Now;
                    if is_urgent || unsent.waiting.is_empty() {
                        unsent.is_urgent |= is_urgent;
                        self.filled.notify_one();
                    }

                    write(&mut unsent.waiting);
                    unsent.update_share();
                    if self.has_capacity(&unsent) {
                        self.emptied.notify_one();
                    }
                    return;
                }
            }
            self.emptied.notified().await;
        }
    }

    /// While the budget for responses is full, a stream encodes one large reply at a time.
    fn has_capacity(&self, unsent: &Unsent) -> bool {
        let has_share = unsent.share.bytes() > 0;
        unsent.waiting.len() < WAITING_MAX && !(has_share && self.account.is_budget_full())
    }

    pub(crate) fn is_flushed(&self) -> bool {
        let unsent = self.unsent.lock();
        unsent.waiting.is_empty() && unsent.writing == 0
    }

    /// Swaps the empty `written` for the buffered bytes. Returns false if none arrive in time.
    pub(crate) async fn take(&self, written: &mut BytesMut, timeout: Duration) -> bool {
        self.hand_over(|unsent| unsent.writing = 0);

        let filled = self.wait_until(|| !self.unsent.lock().waiting.is_empty());
        if tokio::time::timeout(timeout, filled).await.is_err() {
            return false;
        }

        let is_urgent = || self.unsent.lock().is_urgent;
        if !is_urgent() {
            tokio::time::timeout(LINGER, self.wait_until(is_urgent)).await.ok();
        }

        self.hand_over(|unsent| {
            std::mem::swap(&mut unsent.waiting, written);
            unsent.writing = written.len();
        });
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
        self.hand_over(|unsent| {
            written.extend_from_slice(&unsent.waiting);
            unsent.writing = written.len();
            recycle(&mut unsent.waiting);
        });
    }

    /// Makes one of the writer's changes, each of which can free capacity.
    fn hand_over(&self, change: impl FnOnce(&mut Unsent)) {
        let mut unsent = self.unsent.lock();
        change(&mut unsent);
        unsent.is_urgent &= !unsent.waiting.is_empty();
        unsent.update_share();
        self.emptied.notify_one();
    }
}

/// Empties a buffer, and frees it if a burst has made it large.
pub(crate) fn recycle(buffer: &mut BytesMut) {
    buffer.clear();
    if buffer.capacity() > RETAINED_BYTES {
        *buffer = BytesMut::new();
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
        ServerFrame::Broadcast(id, _) => ServerFrame::Broadcast(*id, Err(err)),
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

    use futures::FutureExt as _;

    use super::*;
    use crate::ApiOptions;
    use crate::server::response_budget::ResponseBudget;

    const LONG: Duration = Duration::from_secs(60);

    fn outbox() -> Outbox {
        Outbox::new(ResponseBudget::new(&ApiOptions::new("token")).account())
    }

    #[tokio::test(start_paused = true)]
    async fn full_budget_lets_one_large_reply_through_at_a_time() {
        let (outbox, mut written) = (outbox(), BytesMut::new());
        let _others = outbox.account().take(256 << 20);
        let reply = || outbox.put(|out| out.resize(out.len() + (1 << 19), 7));

        reply().await;
        assert!(outbox.take(&mut written, LONG).await);
        let mut second = Box::pin(reply());
        assert!((&mut second).now_or_never().is_none(), "the first is still being written");

        written.clear();
        assert!(tokio::join!(outbox.take(&mut written, LONG), second).0);
        assert_eq!(written.len(), 1 << 19);
    }

    #[tokio::test]
    async fn ready_replies_share_a_write() {
        let (outbox, mut written) = (Arc::new(outbox()), BytesMut::from("a"));
        let ready = Arc::clone(&outbox);
        tokio::spawn(async move { ready.put(|out| out.extend_from_slice(b"b")).await });
        outbox.gather(&mut written).await;
        assert_eq!(written, "ab");
        assert!(outbox.unsent.lock().waiting.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn lazy_replies_wait_briefly_for_each_other() {
        let (outbox, mut written) = (outbox(), BytesMut::new());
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
        let outbox = Arc::new(outbox());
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
