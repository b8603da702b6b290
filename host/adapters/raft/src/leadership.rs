//! Keeping and replacing a leader: heartbeats, the watchdog and failover without a timeout.

pub(crate) mod clock;
pub(crate) mod fast_failover;
pub(crate) mod successor;
pub(crate) mod supervisor;
