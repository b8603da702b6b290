//! Fairness between the keys of a namespace, and quotas.
//!
//! The replicated state is small: the quotas, and the rate that each has used up. `keys` derives
//! the rest from the tasks. `order` merges the keys' tasks for the leader, which proposes them, and
//! `limits` checks each proposal again when it is applied, so that a limit survives a failover.

mod keys;
mod limits;
mod order;
mod quotas;

pub(crate) use keys::{Hint, KeyIndex};
pub use limits::Claims;
pub(crate) use limits::Hold;
pub use order::Turn;
pub(crate) use order::{FairOrder, Unkeyed};
pub(crate) use quotas::QuotaTable;
