//! Tests of the shard state machine.

mod attestation;
mod clock;
mod delivery;
mod fairness;
mod limits;
mod queues;
mod recovery;
mod select;
mod time;
mod workflows;
