//! Re-replicates blobs whose copies were lost with a node.
//!
//! An acknowledged blob is stored on two holders. The holders are the system group's voters,
//! because a node gives up its vote before it leaves, whereas learners come and go. When a holder
//! is removed, at startup and once a day, each node asks its peers about every local blob and
//! offers those with too few copies. A departing holder does the same while it runs. Failed offers
//! are retried every [`RETRY_INTERVAL`].

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use openraft_rt::AsyncRuntime;
use quorate_types::{Digest, Disk, Network, NodeId, RequestError};

use super::server::SERVED_MAX;
use super::{BlobExchange, ExchangeShared, Frame, Outcome, REQUEST_TIMEOUT};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between full scans, which find copies that were lost silently.
const SCAN_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
const LEAVE_POLL: Duration = Duration::from_millis(10);
/// Concurrent requests to one peer: as many as it serves at once.
const BATCH_MAX: usize = SERVED_MAX;
/// An offset past the end of every blob. The response carries the size and no data.
pub(super) const SIZE_ONLY: u64 = u64::MAX;

/// The nodes whose copies count, as known locally.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// Empty until the log reports the voters.
    pub(super) nodes: BTreeSet<NodeId>,
    /// Incremented by each change that may have lost copies, which ends the previous scan.
    round: u64,
    /// The last round whose scan left every blob fully replicated.
    safe: u64,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Sets the holders. If any was removed, starts re-replication in the background.
    pub(crate) fn set_holders(&self, nodes: BTreeSet<NodeId>) {
        let is_worker = self.is_worker();
        let round = {
            let holders = &mut self.lock().holders;
            let lost = holders.nodes.is_empty() || !holders.nodes.is_subset(&nodes);
            holders.nodes = nodes;
            if !lost || is_worker {
                return;
            }
            holders.round += 1;
            holders.round
        };
        drop(RT::spawn(scan(Arc::downgrade(&self.0), round)));
    }

    /// Succeeds once this node can be removed: it is no holder, and its blobs have enough copies.
    pub(crate) async fn leave(&self) -> Result<(), RequestError> {
        let is_over = || {
            let holders = &self.lock().holders;
            !holders.nodes.is_empty()
                && !holders.nodes.contains(&self.0.node)
                && holders.safe == holders.round
        };
        let mut waited = Duration::ZERO;
        while !is_over() {
            if waited >= LEAVE_TIMEOUT {
                let what = "the node's blobs are still being copied to other members; try again";
                return Err(RequestError::Conflict(what.to_owned()));
            }
            waited += LEAVE_POLL;
            RT::sleep(LEAVE_POLL).await;
        }
        Ok(())
    }

    /// Returns the digests whose blobs exist on some node. Any value can look like a digest, so
    /// requests are batched, and a peer that times out is not asked again.
    pub(crate) async fn existing(&self, digests: BTreeSet<Digest>) -> BTreeSet<Digest> {
        let (mut found, mut unknown) = (BTreeSet::new(), Vec::new());
        for digest in digests {
            if self.has(digest).await {
                found.insert(digest);
            } else {
                unknown.push(digest);
            }
        }
        for peer in self.reachable_servers() {
            let pending = std::mem::take(&mut unknown);
            let mut is_silent = false;
            for some in pending.chunks(BATCH_MAX) {
                if is_silent {
                    unknown.extend(some);
                    continue;
                }
                let request = |digest: &Digest| {
                    let digest = *digest;
                    let get = move |id| Frame::Get { id, digest, offset: SIZE_ONLY };
                    self.request(peer, REQUEST_TIMEOUT, get)
                };
                let responses = join_all(some.iter().map(request)).await;
                for (digest, response) in some.iter().zip(responses) {
                    is_silent |= matches!(response, Outcome::TimedOut);
                    match response {
                        Outcome::Part { .. } => _ = found.insert(*digest),
                        Outcome::TimedOut
                        | Outcome::Absent
                        | Outcome::Stored
                        | Outcome::Refused(_) => unknown.push(*digest),
                    }
                }
            }
        }
        found
    }

    pub(crate) fn stop_replication(&self) {
        self.lock().holders.round += 1;
    }

    /// Offers a blob until enough holders have it. Returns whether they do.
    async fn replicate(&self, digest: Digest) -> bool {
        let wanted = self.copies_wanted();
        let mut copies = usize::from(self.is_holder(self.0.node));
        let mut lacking = Vec::new();
        for peer in self.holders_for(digest) {
            if copies >= wanted {
                return true;
            }
            let request = |id| Frame::Get { id, digest, offset: SIZE_ONLY };
            match self.request(peer, REQUEST_TIMEOUT, request).await {
                Outcome::Part { .. } => copies += 1,
                Outcome::TimedOut | Outcome::Absent | Outcome::Stored | Outcome::Refused(_) => {
                    lacking.push(peer);
                }
            }
        }
        if copies >= wanted {
            return true;
        }
        let content = match self.read_local(digest).await {
            Ok(Some(content)) => content,
            // The blob was deleted meanwhile.
            Ok(None) => return true,
            Err(error) => {
                tracing::warn!(%digest, %error, "cannot read an under-replicated blob");
                return true;
            }
        };
        for peer in lacking {
            if copies >= wanted {
                break;
            }
            if let Outcome::Stored = self.offer(peer, digest, &content).await {
                tracing::debug!(%peer, %digest, "replicated a blob");
                copies += 1;
            }
        }
        copies >= wanted
    }
}

/// Scans periodically until a new round starts or the node stops.
async fn scan<RT: AsyncRuntime, D: Disk, W: Network>(
    node: Weak<ExchangeShared<RT, D, W>>,
    round: u64,
) {
    let is_current =
        || node.upgrade().is_some_and(|shared| BlobExchange(shared).lock().holders.round == round);
    while is_current() {
        scan_once(&node, round).await;
        RT::sleep(SCAN_INTERVAL).await;
    }
}

/// Scans every local blob, then retries the under-replicated ones until none is left.
async fn scan_once<RT: AsyncRuntime, D: Disk, W: Network>(
    node: &Weak<ExchangeShared<RT, D, W>>,
    round: u64,
) {
    let current = || {
        let exchange = BlobExchange(node.upgrade()?);
        let is_current = exchange.lock().holders.round == round;
        is_current.then_some(exchange)
    };
    let mut deficient = Vec::new();
    for folder in 0..=u8::MAX {
        let Some(exchange) = current() else { return };
        match exchange.0.store.list_folder(folder).await {
            Ok(blobs) => deficient.extend(replicate_all(&current, blobs).await),
            Err(error) => tracing::warn!(folder, %error, "cannot list a blob folder"),
        }
    }
    while !deficient.is_empty() {
        RT::sleep(RETRY_INTERVAL).await;
        deficient = replicate_all(&current, deficient).await;
    }
    if let Some(exchange) = current() {
        exchange.lock().holders.safe = round;
    }
}

/// Replicates the blobs, and returns those that remain under-replicated.
async fn replicate_all<RT: AsyncRuntime, D: Disk, W: Network>(
    current: &impl Fn() -> Option<BlobExchange<RT, D, W>>,
    blobs: Vec<Digest>,
) -> Vec<Digest> {
    let mut deficient = Vec::new();
    for blob in blobs {
        let Some(exchange) = current() else { return Vec::new() };
        if !exchange.replicate(blob).await {
            deficient.push(blob);
        }
    }
    deficient
}
