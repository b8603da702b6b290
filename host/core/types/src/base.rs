//! Building blocks: identifiers, time, limits, errors, encoding, and the disk and network traits.

pub mod address;
pub mod cbor;
pub mod deadlines;
pub mod disk;
pub mod error;
pub mod faults;
pub mod generation;
pub mod id;
pub mod limits;
pub mod metrics;
pub mod network;
pub mod parse;
pub mod quorum;
pub mod rng;
pub(crate) mod schema;
pub mod span;
pub mod suggest;
pub mod text;
pub mod time;
