//! The failure detector's per-peer state.

use std::time::Duration;

use quorate_types::{NodeId, Time};

use crate::detector::Detour;
use crate::heartbeats::Heartbeats;
use crate::io::{Link, Status};
use crate::record::Version;

/// A peer's probe state, which is also its timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The time of the next check. `None` while the peer is down and disconnected, when only a
    /// connection or a relayed record can revive it.
    Idle(Option<Time>),
    /// A ping is in flight; indirect probes start at `until`.
    Direct { nonce: u64, until: Time },
    /// The probe fails at `until`, or once all `relays` have sent a nack.
    Indirect { nonce: u64, relays: Vec<NodeId>, until: Time },
}

impl Probe {
    pub(crate) fn deadline(&self) -> Option<Time> {
        match self {
            Self::Idle(at) => *at,
            Self::Direct { until, .. } | Self::Indirect { until, .. } => Some(*until),
        }
    }

    pub(crate) fn in_flight(&self) -> bool {
        match self {
            Self::Idle(_) => false,
            Self::Direct { .. } | Self::Indirect { .. } => true,
        }
    }
}

/// A local suspicion of a peer, from the failure of its probes until its next heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Suspicion {
    /// The peer's version when it fell silent; a newer one refutes the suspicion. `None` for a peer
    /// that never responded, whose old records prove nothing.
    pub(crate) accused: Option<Version>,
    pub(crate) started: Time,
    /// The end of Lifeguard's timeout, before which no policy can declare the peer down.
    pub(crate) down_at: Time,
    /// The earliest time at which the policy is asked again.
    pub(crate) assess_at: Time,
}

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) status: Status,
    pub(crate) connected: bool,
    /// As this node observes it; the peer may report a cut that is invisible here.
    pub(crate) link: Link,
    pub(crate) detour: Option<Detour>,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) last_frame_at: Option<Time>,
    /// Whether a local stall extended the peer's timeouts since its last frame. This happens only
    /// once, so that a node whose ticks are always late still detects failures.
    pub(crate) stall_excused: bool,
    /// The version of the peer's latest presence record.
    pub(crate) version: Version,
    /// Present while the peer is suspect, or the policy still considers a silent peer alive.
    pub(crate) suspicion: Option<Suspicion>,
    pub(crate) probe: Probe,
}

impl Peer {
    /// A new peer: suspect, so that it gets no work, and down after `suspicion_max`.
    pub(crate) fn initial(started: Time, down_at: Time, probe_at: Time, period: Duration) -> Self {
        Self {
            status: Status::Suspect,
            connected: false,
            link: Link::Absent,
            detour: None,
            heartbeats: Heartbeats::new(started, period),
            last_frame_at: None,
            stall_excused: false,
            version: Version::default(),
            suspicion: Some(Suspicion { accused: None, started, down_at, assess_at: started }),
            probe: Probe::Idle(Some(probe_at)),
        }
    }

    /// The next time at which the policy's answer can change the peer's status.
    pub(crate) fn assess_at(&self) -> Option<Time> {
        let Suspicion { down_at, assess_at, .. } = self.suspicion?;
        Some(if self.status == Status::Alive { assess_at } else { assess_at.max(down_at) })
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        [self.probe.deadline(), self.assess_at()].into_iter().flatten().min()
    }

    pub(crate) fn overdue(&self, now: Time) -> bool {
        let probe = self.probe.in_flight() && self.probe.deadline().is_some_and(|at| at <= now);
        probe || self.assess_at().is_some_and(|at| at <= now)
    }

    /// Schedules a probe for the next tick, unless one is in flight.
    pub(crate) fn probe_soon(&mut self, now: Time) {
        if !self.probe.in_flight() {
            self.probe = Probe::Idle(Some(now));
        }
    }
}
