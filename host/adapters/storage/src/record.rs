//! A log entry as storage sees it: a position and an opaque payload.

use bytes::Bytes;
use quorate_types::{Index, Term};

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The log index, from 1.
    pub index: Index,
    /// The term in which the entry was proposed.
    pub term: Term,
    /// The opaque body.
    pub payload: Bytes,
}
