//! A watch of the gossip keys under a prefix. It holds only a position in the node's change log.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_gossip::Lagged;
use quorate_types::RequestError;
use quorate_types::gossip::{GossipEntry, GossipPage};
use quorate_types::service::{BorrowedFuture, Source};

use super::Replica;
use crate::inbox::events::too_slow;
use crate::inbox::notify::Subscription;
use crate::queue::yield_now;

const LIST_PAGE: usize = 256;

type Item = Result<GossipEntry, RequestError>;

enum Phase {
    /// The prefix is not validated yet.
    Opening {
        initial: bool,
    },
    /// The existing keys after this cursor are still to be sent.
    Listing(String),
    Following,
    Ended,
}

pub(super) struct GossipWatch {
    replica: Arc<Replica>,
    namespace: String,
    prefix: String,
    phase: Phase,
    position: u64,
    ready: VecDeque<GossipEntry>,
    subscription: Subscription,
}

impl GossipWatch {
    pub(super) fn new(replica: Arc<Replica>, namespace: &str, prefix: &str, initial: bool) -> Self {
        Self {
            namespace: namespace.to_owned(),
            prefix: prefix.to_owned(),
            phase: Phase::Opening { initial },
            position: replica.read(|gossip, _now| gossip.position()),
            ready: VecDeque::new(),
            subscription: replica.changed.subscribe(),
            replica,
        }
    }

    /// Reads some keys into `ready`. Returns whether the watch has caught up.
    fn fill(&mut self) -> Result<bool, RequestError> {
        let Self { replica, namespace, prefix, phase, position, ready, .. } = self;
        let scope = (namespace.as_str(), prefix.as_str());
        replica.read(|gossip, now| {
            let page = match phase {
                Phase::Opening { initial: false } => {
                    gossip.list(now, scope, None, 1).map(|_page| GossipPage::default())?
                }
                Phase::Opening { initial: true } => gossip.list(now, scope, None, LIST_PAGE)?,
                Phase::Listing(cursor) => gossip.list(now, scope, Some(cursor), LIST_PAGE)?,
                Phase::Following | Phase::Ended => {
                    ready
                        .extend(gossip.changes(now, scope, position).map_err(|Lagged| too_slow())?);
                    return Ok(*position == gossip.position());
                }
            };
            ready.extend(page.entries);
            *phase = page.cursor.map_or(Phase::Following, Phase::Listing);
            Ok(false)
        })
    }
}

impl Source<Item> for GossipWatch {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Item>> {
        Box::pin(async {
            while self.ready.is_empty() && !matches!(self.phase, Phase::Ended) {
                self.subscription.mark_seen();
                match self.fill() {
                    Ok(_) if !self.ready.is_empty() => {}
                    Ok(false) => yield_now().await,
                    Ok(true) if self.subscription.changed().await => {}
                    Ok(true) => self.phase = Phase::Ended,
                    Err(error) => {
                        self.phase = Phase::Ended;
                        return Some(Err(error));
                    }
                }
            }
            self.ready.pop_front().map(Ok)
        })
    }
}
