//! Tests of the shard state machine.

mod attestation;
mod delivery;
mod limits;
mod queues;
mod recovery;
mod select;
mod time;
