//! Keeps large values of steps from filling a shard's memory for journals.
//!
//! A step's result waits in its worker's slot while there is no space for it. If that happened in
//! every slot, no workflow could end and make space. So large values are refused early, and the node
//! that took the write sends it again with blobs in their place.

use bytes::Bytes;
use quorate_types::workflow::{EntryContent, NewEntry};
use quorate_types::{Payload, RequestError};

/// A reference to a blob would save little on a value up to this size.
const SMALL_BYTES_MAX: usize = 1024;

/// The inline value of a step, if it has to be a blob while memory is short.
pub fn large_step_value(entry: &NewEntry) -> Option<&Bytes> {
    let EntryContent::Step { result: Ok(Payload::Inline(value)), .. } = &entry.content else {
        return None;
    };
    (value.len() > SMALL_BYTES_MAX && !entry.name.starts_with('$')).then_some(value)
}

/// The refusal of a write that would be accepted without its [`large_step_value`]s.
pub fn large_values_refusal() -> RequestError {
    RequestError::Full {
        what: "the shard's memory for large values of steps".to_owned(),
        next: "store them as blobs".to_owned(),
    }
}
