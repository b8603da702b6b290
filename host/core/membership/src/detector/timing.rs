//! The probe periods and timeouts of a peer, which depend on whether either side is a worker.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{NodeId, Time};

use super::Detector;
use crate::probe::Probe;

/// The probe period of a pair with a worker. Its timeouts grow in proportion.
const WORKER_PERIOD: Duration = Duration::from_secs(1);

impl Detector {
    pub(crate) fn set_workers(&mut self, workers: BTreeSet<NodeId>) {
        self.workers = workers;
    }

    /// Stretches a time if this node or the peer is a worker.
    pub(super) fn paced(&self, node: NodeId, time: Duration) -> Duration {
        if !self.workers.contains(&node) && !self.workers.contains(&self.me) {
            return time;
        }
        let factor = WORKER_PERIOD.as_micros() / self.timing.probe_every.as_micros().max(1);
        time.saturating_mul(u32::try_from(factor).unwrap_or(u32::MAX).max(1))
    }

    /// Brings forward the probe of a peer from which this node expects a frame.
    pub(crate) fn expect_frame(&mut self, now: Time, node: NodeId) {
        let (period, is_passive) = (self.paced(node, self.period), self.is_passive(node));
        if let Some(peer) = self.peers.get_mut(&node).filter(|_peer| is_passive)
            && let Probe::Idle(Some(at)) = &mut peer.probe
        {
            *at = (*at).min(peer.last_frame_at.map_or(now, |heard| now.max(heard + period)));
        }
    }

    /// Whether this node probes the peer only in its turn, or for a reason.
    pub(super) fn is_passive(&self, node: NodeId) -> bool {
        self.workers.contains(&self.me) && self.workers.contains(&node)
    }

    /// The silence after which this node pings. The lower ID pings first, so its peer need not.
    pub(super) fn silence(&self, node: NodeId) -> Duration {
        let period = self.paced(node, self.period);
        if self.is_passive(node) {
            return period
                .saturating_mul(u32::try_from(self.workers.len() - 1).unwrap_or(u32::MAX));
        }
        if self.me < node { period * 7 / 8 } else { period }
    }

    /// A probe's timeout: stretched for a worker or by local health, whichever gives more.
    pub(super) fn timeout(&self, node: NodeId, base: Duration) -> Duration {
        self.health.stretch(base).max(self.paced(node, base))
    }
}
