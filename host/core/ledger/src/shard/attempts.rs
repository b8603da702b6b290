//! The attempts of tasks. A lease is granted under the adopted epochs and ends exactly once: by a
//! report of its agent, by its loss, or by the end of its task.
//!
//! This module has no state. The task's record holds the attempt, and the journals tell whether the
//! task is being cancelled.

mod assign;
mod attestation;
mod loss;
mod pause;
mod release;
mod report;

pub(super) use self::assign::assign;
pub(super) use self::loss::{adopt_agents, revoke, revoke_all};
pub(super) use self::pause::{pause, resume};
pub(super) use self::report::{defer, finish, finish_all};
