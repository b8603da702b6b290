//! Protects the cluster from a node whose data was lost, rolled back or corrupted.

pub mod admission;
pub mod repair;
