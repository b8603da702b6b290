//! Tests of the shard state machine.

mod archive;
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
