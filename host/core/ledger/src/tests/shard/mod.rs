//! Tests of the shard state machine.

mod archive;
mod attestation;
pub(super) mod clock;
mod delivery;
mod fairness;
mod labels;
mod limits;
mod queues;
mod recovery;
mod select;
mod time;
pub(super) mod workflows;
