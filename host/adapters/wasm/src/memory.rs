//! Guest memory accounting: a limit for each instance, and a budget shared by all agents.

pub(crate) mod budget;
pub(crate) mod limiter;
