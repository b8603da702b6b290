//! Inputs and effects of the membership state machine.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::{AgentId, DisconnectReason, Incarnation, NodeId};

/// An input to [`Membership`](crate::Membership).
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// A frame on the gossip lane, from an authenticated peer.
    Frame(NodeId, &'a [u8]),
    /// The peer connected.
    PeerUp(NodeId),
    /// The peer disconnected.
    PeerGone(NodeId, DisconnectReason),
    /// Fires timers, after all pending inputs. Timeouts change a status only here, so that an ack
    /// waiting in the socket is processed first.
    Tick,
}

/// An action for the caller, to be executed in order. No effect waits for the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// Send a frame on the gossip lane. If it is lost, a later digest repairs that.
    Send {
        /// The recipient.
        to: NodeId,
        /// At most `GOSSIP_FRAME_BYTES_MAX`.
        frame: Bytes,
    },
    /// The local view of a member's status changed.
    StatusChanged {
        /// The member.
        node: NodeId,
        /// The old status.
        from: Status,
        /// The new status.
        to: Status,
        /// The member's gossip incarnation.
        incarnation: Incarnation,
        /// The cause.
        reason: Reason,
    },
    /// The [`Link`] to a member may have changed.
    LinkChanged(NodeId),
    /// The link to a member is cut, and its frames should pass through a server. The effect repeats
    /// with every probe.
    Relay {
        /// The member.
        node: NodeId,
        /// The server, or `None` once the link works again or the member is down.
        via: Option<NodeId>,
    },
    /// A remote agent's weight was added, changed or removed.
    WeightChanged(AgentId),
    /// A remote record of an agent's metrics was added, changed or removed.
    MetricsChanged {
        /// The agent.
        agent: AgentId,
        /// The node to which the agent reported.
        node: NodeId,
    },
    /// A load sample was added, changed or removed.
    ReadingChanged {
        /// The sampled agent.
        agent: AgentId,
        /// The reporting node.
        node: NodeId,
    },
}

/// A peer whose direct and indirect probes have failed, for the failure policy to assess.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Silence {
    /// The time since the peer's last heartbeat, direct or relayed.
    pub elapsed: Duration,
    /// The mean interval between the peer's heartbeats.
    pub mean: Duration,
    /// The mean deviation of that interval.
    pub deviation: Duration,
}

/// The path to a member. Unlike [`Status`], it depends only on probes, and on no policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Frames flow in both directions.
    Direct,
    /// The member answers only through other members.
    Relayed,
    /// Frames are lost in at least one direction, or the member is frozen.
    Cut,
    /// The member refuses connections or has never connected, so it is presumably not running.
    Absent,
}

/// The local view of a member's liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// The member responds, directly or through a relay.
    Alive,
    /// The member does not respond, or has not yet; it gets no new work.
    Suspect,
    /// The member is considered failed.
    Down,
}

impl Status {
    /// The name used in output and APIs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The cause of a status change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// A frame arrived from the member.
    FrameReceived,
    /// An indirect probe reached the member.
    IndirectAck,
    /// The member published a version above the suspected one.
    Refuted,
    /// Direct and indirect probes failed.
    ProbesFailed,
    /// The connection was refused, so the process is gone.
    Refused,
    /// The suspicion timed out.
    SuspicionExpired,
}

impl Reason {
    /// A human-readable description.
    pub const fn description(self) -> &'static str {
        match self {
            Self::FrameReceived => "responded directly",
            Self::IndirectAck => "responded to an indirect probe",
            Self::Refuted => "refuted the suspicion",
            Self::ProbesFailed => "direct and indirect probes failed",
            Self::Refused => "connection refused",
            Self::SuspicionExpired => "suspicion timed out",
        }
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.description())
    }
}
