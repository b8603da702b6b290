//! The invariants that a run must satisfy, and the reports of their violations.

use std::fmt;
use std::time::Duration;

/// A property that the checkers verify in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// An (index, term) pair identifies one entry with one predecessor.
    LogMatching,
    /// Each term has at most one leader.
    ElectionSafety,
    /// A leader has every entry committed before its term.
    LeaderCompleteness,
    /// Voters change by joint consensus, and only a voter leads.
    Membership,
    /// All nodes apply the same entry at each index.
    StateMachineSafety,
    /// Equal log prefixes give equal states, and each state matches its digest.
    StateDigest,
    /// A quorum retains every committed entry, and a snapshot survives a power loss.
    Durability,
    /// A node's term never decreases across a restart.
    DurableVote,
    /// A node can start after any power loss.
    Recovery,
    /// An acknowledged task exists, ends once, and has the result that matches its input.
    Conservation,
    /// An idempotency key identifies one task or one request, which takes effect once.
    Idempotency,
    /// A lease ends once, under its own token, and tokens only increase. A node stops the work of a
    /// lost lease within the TTL, and the result of that work is never accepted. A stale token
    /// writes no journal entry.
    Fencing,
    /// Each task is assigned under the adopted policy of the most specific scope that covers it.
    PolicyEpoch,
    /// The history of KV operations is linearizable.
    Linearizable,
    /// The linearizability search finishes within its limit. Invalid histories take the longest.
    Checkable,
    /// A lock has one holder per token, tokens only increase, and no lease expires early.
    Lock,
    /// A watch delivers every change once and in order, or reports a compaction.
    Watch,
    /// A shard adopts system decisions in order, and assigns nothing to a retired incarnation.
    Adoption,
    /// Two agents never act as one primary.
    OnePrimary,
    /// An agent gets waiting tasks by priority, and then in order of arrival.
    Priority,
    /// A node gets one id however often it joins, an invitation admits no more than its uses, and
    /// voters grow to the configured odd count unless an operator has chosen them.
    Join,
    /// A drained node leads no group and gets no work. A stopping node is drained until it restarts.
    Drain,
    /// A worker node is in no Raft group and stores no log entries. After all faults are
    /// healed, its copy of the system state equals that of the servers.
    Worker,
    /// A restricted worker node changes nothing outside its namespaces, receives no payload of
    /// another, and moves no term or vote, whatever it sends.
    Restriction,
    /// Work goes only to replicas that their node hosts. After all faults are healed, every
    /// deployment has exactly its replicas.
    Deployment,
    /// A swarm has one leader per token, tokens only increase, and a member gets a broadcast at
    /// most once.
    Swarm,
    /// A schedule submits each firing once. Unless the clock is set, it does so in order, and skips
    /// one only after a long outage. No task of a paused queue is leased.
    Schedule,
    /// A journal entry settles once, and every attempt sees the same values in the same order. A
    /// signal and its timeout never both win.
    Journal,
    /// A parent has one child per name. An attached child ends with its parent, or after its grace
    /// period, and a detached one does not.
    Child,
    /// A task stays suspended exactly until its wait is met, or it is cancelled.
    Wakeup,
    /// No sleep or timeout of a workflow ends early.
    Timer,
    /// A workflow has the result that a sequential interpreter computes for its program.
    WorkflowResult,
    /// A workflow whose state exceeds a cap waits without a failure, and completes once there is space.
    BackPressure,
    /// A run gets a version that can continue it, outlasts its failures, compensates, and keeps its saves.
    NeverAbandoned,
    /// A step that may run only once starts again only after a retry that names it.
    StartsOnce,
    /// A session's turns run one at a time, in the order in which they become due.
    TurnOrder,
    /// A session's state is that of a sequential run of its completed turns.
    SessionState,
    /// Each message makes exactly one turn, and one task's messages to a session arrive in order.
    Delivery,
    /// After its drops, every reader has exactly the stored events, once each and in order.
    Events,
    /// No lease exceeds a quota's limit on running tasks or its rate, or breaks an ordered key's order.
    Quota,
    /// A fairness key without a slot gets one, whatever the backlog of another.
    Fairness,
    /// A completed task reads the same before and after it is archived, and every server has its pack.
    Archive,
    /// After a complete compaction, no member has a file with data that was deleted before it.
    Erasure,
    /// After every healed fault, the nodes hold the same gossip keys. No concurrent write is lost,
    /// and no replaced value returns.
    Gossip,
    /// A minority of wrong clocks moves no time, and civil time follows the majority both ways.
    Clock,
    /// A leader transfer does not extend a lease.
    LeaseTime,
    /// An acknowledged write has been applied, and later reads see it.
    ReadYourWrites,
    /// Each attempt of a call runs at most once, and the reply matches the request.
    Call,
    /// Every request is answered within its deadline.
    Deadline,
    /// A majority of the voters store every acknowledged blob, so that it stays readable.
    Blob,
    /// A connected quorum serves requests and finishes accepted tasks within a bound, and so does
    /// each end of a single cut link. After all faults are healed, all work finishes.
    Liveness,
    /// A log stops only when its disk fails.
    Stopped,
    /// No code panics.
    Panic,
    /// Virtual time always advances: there is no busy loop or deadlock.
    Busy,
    /// The same seed gives the same run.
    Determinism,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Clock => "clock",
            Self::LogMatching => "log matching",
            Self::ElectionSafety => "election safety",
            Self::LeaderCompleteness => "leader completeness",
            Self::Membership => "membership",
            Self::StateMachineSafety => "state machine safety",
            Self::StateDigest => "state digest",
            Self::Durability => "durability",
            Self::DurableVote => "durable vote",
            Self::Recovery => "recovery",
            Self::Conservation => "conservation",
            Self::Idempotency => "idempotency",
            Self::Fencing => "fencing",
            Self::PolicyEpoch => "policy epoch",
            Self::Linearizable => "linearizability",
            Self::Checkable => "unjudged history",
            Self::Lock => "lock",
            Self::Watch => "watch",
            Self::Adoption => "adoption",
            Self::OnePrimary => "one primary",
            Self::Priority => "priority",
            Self::Join => "join",
            Self::Drain => "drain",
            Self::Worker => "worker node",
            Self::Restriction => "restriction",
            Self::Deployment => "deployment",
            Self::Swarm => "swarm",
            Self::Schedule => "schedule",
            Self::Journal => "journal",
            Self::Child => "child task",
            Self::Wakeup => "wakeup",
            Self::Timer => "timer",
            Self::WorkflowResult => "workflow result",
            Self::BackPressure => "back-pressure",
            Self::NeverAbandoned => "never abandoned",
            Self::StartsOnce => "starts once",
            Self::TurnOrder => "turn order",
            Self::SessionState => "session state",
            Self::Delivery => "delivery",
            Self::Events => "events",
            Self::Quota => "quota",
            Self::Fairness => "fairness",
            Self::Archive => "archive",
            Self::Erasure => "erasure",
            Self::Gossip => "gossip convergence",
            Self::LeaseTime => "lease time",
            Self::ReadYourWrites => "read your writes",
            Self::Call => "call",
            Self::Deadline => "deadline",
            Self::Blob => "blob",
            Self::Liveness => "liveness",
            Self::Stopped => "stopped log",
            Self::Panic => "panic",
            Self::Busy => "busy",
            Self::Determinism => "repeat",
        })
    }
}

/// A violation as a checker returns it, without a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckError {
    pub(crate) invariant: Invariant,
    pub(crate) message: String,
}

pub(crate) type Verdict = Result<(), CheckError>;

impl Invariant {
    pub(crate) fn violated(self, message: impl Into<String>) -> Verdict {
        Err(CheckError { invariant: self, message: message.into() })
    }
}

#[cfg(test)]
#[track_caller]
pub(crate) fn assert_violates(verdict: Verdict, expected: Invariant) {
    assert_eq!(verdict.map_err(|error| error.invariant), Err(expected));
}

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The virtual time since the start of the run.
    pub at: Duration,
    /// The violated invariant.
    pub invariant: Invariant,
    /// A human-readable description.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6} s: {}: {}", self.at.as_secs_f64(), self.invariant, self.message)
    }
}
