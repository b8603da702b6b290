//! Guest memory accounting: a limit for each instance, and a budget shared by all agents.

pub(crate) mod allocation;
pub(crate) mod budget;
pub(crate) mod buffer;
pub(crate) mod limiter;
