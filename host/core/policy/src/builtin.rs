//! The native balancers, one module each, and the sampling and reward code that they share.

pub mod bandit;
pub mod bounded_hash;
mod choices;
pub mod least_connections;
pub mod least_used;
pub mod load_aware;
pub mod peak_ewma;
pub mod prequal;
pub mod q_learning;
mod reward;
pub mod round_robin;
pub mod softmax;
pub mod weighted;
