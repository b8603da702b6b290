//! The state of snapshot transfers, on the receiving and the sending replica.

pub(crate) mod receive;
pub(crate) mod send;
