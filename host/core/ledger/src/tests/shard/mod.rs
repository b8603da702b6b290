//! Tests of the shard state machine.

mod attestation;
mod delivery;
mod recovery;
mod select;
mod time;
