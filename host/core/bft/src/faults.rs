//! Injected bugs, which prove that the checkers work.

/// Injected bugs that the test harness must find. All are off in production.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults(Bugs);

impl Faults {
    /// Returns the injected bugs. Every read goes through here, so a search for `injected()` finds
    /// all code that implements a bug.
    pub const fn injected(&self) -> &Bugs {
        &self.0
    }

    /// Returns the bugs for a test harness to switch on.
    pub const fn inject(&mut self) -> &mut Bugs {
        &mut self.0
    }
}

/// One switch per bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bugs {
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
