//! The one budget for the memory of responses, and the time for which a client may read nothing.
//!
//! Each connection has an [`Account`]. Whatever is in memory for its client holds a [`Share`] until
//! it is written to the socket. There are three ways to get one:
//!
//! * A read can be put off, so it takes a share only if that fits, and otherwise waits empty-handed.
//! * The unread chunks of a streamed reply must fit too, or the call is aborted.
//! * The answer to a write, a call or a poll cannot be made again, so it always gets its share.
//!   Reads leave a part of the budget to those.
//!
//! A client that reads nothing is given up, and the sooner the scarcer memory is: see
//! [`Account::send_timeout`]. So stalled clients cannot keep the budget from the others.
//!
//! A piece of up to [`SMALL_BYTES`] needs no share. A connection buffers only one or two, so the
//! limit on connections bounds them, and a small request never waits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::RequestError;
use quorate_types::limits::{CALL_BYTES_MAX, FRAME_BYTES_MAX};
use quorate_types::metrics::Page;
use quorate_types::service::{BLOB_PART_BYTES, ReplyMemory};
use tokio::sync::oneshot;

use crate::server::options::ApiOptions;

/// Fits the largest inline value in base64, or a part of a blob.
pub(crate) const SMALL_BYTES: usize = BLOB_PART_BYTES;
/// A share of up to this size is a page of some listing. Larger ones leave capacity for pages.
const PAGE_BYTES: usize = FRAME_BYTES_MAX;

/// The send timeout is divided by these while memory is scarce, and while the budget is exceeded.
/// By default, that leaves 5 seconds, which outlasts a few retransmissions, and 1 second.
const SCARCE_DIVISOR: u32 = 12;
const EXCEEDED_DIVISOR: u32 = 60;

/// The error of a read that does not fit the budget.
pub(crate) fn no_memory() -> RequestError {
    RequestError::Busy { what: "the node's memory for responses".to_owned(), retry_after_ms: 1_000 }
}

pub(crate) struct ResponseBudget {
    bytes_max: usize,
    send_timeout: Duration,
    state: Mutex<State>,
    abandoned: AtomicU64,
}

/// The order of waiting reads: the smallest first, and among equals the newest. Stalled clients
/// that have queued up earlier would each hold their share for seconds before the next one's turn.
type Place = (usize, Reverse<u64>);

#[derive(Default)]
struct State {
    held: usize,
    /// None of these fits. Each has a connection, which bounds their number.
    waiting: BTreeMap<Place, (Account, oneshot::Sender<Share>)>,
    last_ticket: u64,
}

impl ResponseBudget {
    pub(crate) fn new(options: &ApiOptions) -> Arc<Self> {
        Arc::new(Self {
            bytes_max: options.response_bytes_max,
            send_timeout: options.send_timeout,
            state: Mutex::default(),
            abandoned: AtomicU64::new(0),
        })
    }

    pub(crate) fn account(self: &Arc<Self>) -> Account {
        Account(Arc::new(AccountState { budget: Arc::clone(self), held: AtomicUsize::new(0) }))
    }

    /// The share that a read waits for if it knows only that it needs more than `at_least`.
    pub(crate) fn estimate(&self, at_least: usize) -> usize {
        at_least.saturating_mul(2).clamp(self.bytes_max / 4, self.request_max())
    }

    /// The most that a read must fit into the budget. A larger one takes the rest unasked, or it could
    /// never run.
    const fn request_max(&self) -> usize {
        self.bytes_max / 8 * 3
    }

    /// The level up to which a read of this size may fill the budget. Large reads get only half,
    /// because the allocator keeps the buffers in which they were made for a while.
    const fn level_for(&self, bytes: usize) -> usize {
        if bytes <= PAGE_BYTES { self.bytes_max / 4 * 3 } else { self.bytes_max / 2 }
    }

    fn release(&self, mut state: MutexGuard<'_, State>, bytes: usize) {
        assert!(bytes <= state.held, "a share is released only once");
        state.held -= bytes;

        let mut granted = Vec::new();
        while let Some((&(bytes, _ticket), _waiter)) = state.waiting.first_key_value()
            && state.held + bytes <= self.level_for(bytes)
            && let Some((_place, (account, sender))) = state.waiting.pop_first()
        {
            state.held += bytes;
            account.0.held.fetch_add(bytes, Ordering::Relaxed);
            granted.push((sender, Share { account, bytes }));
        }

        // The share of a read that has just given up comes back here.
        drop(state);
        for (sender, share) in granted {
            sender.send(share).ok();
        }
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let state = self.state.lock();
        page.gauge(
            "quorate_api_response_bytes",
            "Memory that responses hold until their clients have read them.",
            state.held,
        );
        page.gauge(
            "quorate_api_responses_waiting",
            "Reads that wait for memory for their response.",
            state.waiting.len(),
        );
        page.counter(
            "quorate_api_responses_abandoned_total",
            "Connections that were closed because their client had stopped reading.",
            self.abandoned.load(Ordering::Relaxed),
        );
    }
}

/// The shares of one connection. Clones refer to the same account.
#[derive(Clone)]
pub(crate) struct Account(Arc<AccountState>);

struct AccountState {
    budget: Arc<ResponseBudget>,
    held: AtomicUsize,
}

impl Account {
    pub(crate) fn empty_share(&self) -> Share {
        Share { account: self.clone(), bytes: 0 }
    }

    /// Takes a share for content that is in memory already, even if that exceeds the budget.
    pub(crate) fn take(&self, bytes: usize) -> Share {
        let mut share = self.empty_share();
        share.resize(bytes);
        share
    }

    /// Waits for a share. The caller must hold no other, or two reads could wait for each other.
    pub(crate) async fn reserve(&self, bytes: usize) -> Share {
        let budget = &*self.0.budget;
        let mut share = self.empty_share();
        if share.try_resize(bytes) {
            return share;
        }

        let (sender, granted) = oneshot::channel();
        let _queued = {
            let mut state = budget.state.lock();
            state.last_ticket += 1;
            let place = (bytes.min(budget.request_max()), Reverse(state.last_ticket));
            state.waiting.insert(place, (self.clone(), sender));
            // Memory may have been freed since the first try.
            budget.release(state, 0);
            Queued { budget, place }
        };

        let Ok(mut share) = granted.await else { unreachable!("only a grant ends the wait") };
        share.resize(bytes);
        share
    }

    /// Whether not even a page fits.
    pub(crate) fn is_budget_full(&self) -> bool {
        let budget = &self.0.budget;
        budget.state.lock().held >= budget.level_for(PAGE_BYTES)
    }

    /// The time for which this connection's client may read nothing, as things stand.
    pub(crate) fn send_timeout(&self) -> Duration {
        let budget = &self.0.budget;
        if self.0.held.load(Ordering::Relaxed) <= SMALL_BYTES {
            return budget.send_timeout;
        }

        let state = budget.state.lock();
        if state.held > budget.bytes_max {
            budget.send_timeout / EXCEEDED_DIVISOR
        } else if state.held > budget.request_max() || !state.waiting.is_empty() {
            budget.send_timeout / SCARCE_DIVISOR
        } else {
            budget.send_timeout
        }
    }

    /// The interval at which a blocked connection must ask for its timeout again.
    pub(crate) fn check_interval(&self) -> Duration {
        self.0.budget.send_timeout / EXCEEDED_DIVISOR / 2
    }

    pub(crate) fn count_abandoned(&self) {
        self.0.budget.abandoned.fetch_add(1, Ordering::Relaxed);
    }
}

impl ReplyMemory for Account {
    fn hold(&self, chunk: Bytes) -> Option<Bytes> {
        let budget = &self.0.budget;
        // A caller that keeps up is never aborted for the memory of others.
        let keeps_up = self.0.held.load(Ordering::Relaxed) <= CALL_BYTES_MAX;

        let mut share = self.empty_share();
        let level = if keeps_up { usize::MAX } else { budget.level_for(usize::MAX) };
        share.set(chunk.len(), level).then(|| share.attach(chunk))
    }
}

/// A read's place in the queue, which it leaves when it gives up.
struct Queued<'a> {
    budget: &'a ResponseBudget,
    place: Place,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.budget.state.lock().waiting.remove(&self.place);
    }
}

/// A part of the budget, which is released when this is dropped.
pub(crate) struct Share {
    account: Account,
    bytes: usize,
}

impl Share {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, even if that exceeds the budget.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.set(counted(bytes), usize::MAX);
    }

    /// Changes the size for a read. Returns false, and changes nothing, if it does not fit.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        let budget = &self.account.0.budget;
        let asked = counted(bytes).min(budget.request_max());
        let fits = asked <= self.bytes || self.set(asked, budget.level_for(asked));
        if fits {
            self.resize(bytes);
        }
        fits
    }

    /// Keeps this share until the last slice of the result is dropped.
    pub(crate) fn attach(self, content: Bytes) -> Bytes {
        if self.bytes == 0 {
            return content;
        }
        Bytes::from_owner(Held { content, _share: self })
    }

    /// Changes the size, unless growing would fill the budget beyond `level`.
    fn set(&mut self, bytes: usize, level: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }

        let AccountState { budget, held } = &*self.account.0;
        let mut state = budget.state.lock();
        if let Some(more) = bytes.checked_sub(self.bytes) {
            if state.held + more > level {
                return false;
            }
            state.held += more;
            held.fetch_add(more, Ordering::Relaxed);
        } else {
            held.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
            budget.release(state, self.bytes - bytes);
        }

        self.bytes = bytes;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

const fn counted(bytes: usize) -> usize {
    if bytes <= SMALL_BYTES { 0 } else { bytes }
}

struct Held {
    content: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

#[cfg(test)]
mod tests;
