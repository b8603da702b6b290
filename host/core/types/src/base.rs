//! Building blocks: identifiers, time, limits, errors and encoding.

pub mod address;
pub mod cbor;
pub mod early_close;
pub mod error;
pub mod feature_level;
pub mod generation;
pub mod id;
pub mod limits;
pub mod parse;
pub mod rng;
pub(crate) mod schema;
pub mod span;
pub mod suggest;
pub mod text;
pub mod time;
pub mod tolerant;
pub mod window;
