//! Injected bugs, which prove that the checkers work.

/// Injected bugs that the test harness must find. All are off in production.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// A quorum is only f + 1 members.
    pub quorum_small: bool,
    /// A vote is sent before it is durable.
    pub votes_early: bool,
    /// A restart recovers the member's own votes but not its lock.
    pub lock_forgotten: bool,
    /// Signatures are not verified.
    pub signatures_unchecked: bool,
    /// A peer's decision is adopted without checking its certificate.
    pub certificate_unchecked: bool,
    /// A peer's decision is adopted without checking its body.
    pub content_unchecked: bool,
    /// Every proposal counts as valid.
    pub invalid_accepted: bool,
    /// A decided command can be decided again.
    pub decided_forgotten: bool,
    /// A duplicate statement counts as equivocation.
    pub evidence_of_one: bool,
    /// A decision is reported before this member's vote for it is durable.
    pub reported_early: bool,
    /// Lagging members get no catch-up messages.
    pub catch_up_disabled: bool,
}
