//! Feature levels: the versions of the replicated rules that a cluster can agree on. The ledger has
//! the earlier levels, whose logs it replays.

/// The highest feature level that this binary supports.
pub const FEATURE_LEVEL_SUPPORTED: u32 = 28;

/// The level from which a run pauses on failure, and compensates at a cancel, without any option.
pub const FEATURE_LEVEL_SAFE_RUNS: u32 = 28;
