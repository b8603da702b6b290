//! Keeping and replacing a leader: the watchdog and failover without a timeout.

pub(crate) mod fast_failover;
pub(crate) mod successor;
pub(crate) mod supervisor;
