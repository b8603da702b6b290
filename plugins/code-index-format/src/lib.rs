//! Binary formats of the code index: the inputs and outputs of `code-indexer` and `code-searcher`,
//! and the merge step between them.
//!
//! The crate has no dependencies and works in guests and hosts. Every format starts with a
//! four-byte magic number. Numbers are LEB128 varints of at most ten bytes, or little-endian where
//! a width is given. Files are sorted by ID and words by their bytes. Readers reject any other
//! order, so the encoding is canonical.
//!
//! | magic | format | layout after the magic number |
//! |---|---|---|
//! | `QIT1` | [`task`] | count varint; a file: id u32, SHA-256 32 bytes |
//! | `QIP1` | [`postings`] | count varint, a file: id delta varint, length varint; count varint, a word: [entry](postings) |
//! | `QIS1` | [`shard`] | number u32, shards u32, words u32, offset u32 a word, then the entries |
//! | `QIQ1` | [`query`] | count varint, a shard: SHA-256 32 bytes; count varint, a word: length varint, bytes |
//! | `QIA1` | [`query`] | count varint, a word's hits: count varint, a file: id delta varint, count varint |
//!
//! A *word* is a maximal run of the bytes `A-Z a-z 0-9 _`. A run of more than 64
//! bytes ([`WORD_BYTES_MAX`]) is no word and is skipped whole.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod bytes;
pub mod postings;
pub mod query;
pub mod shard;
pub mod task;

pub use bytes::FormatError;
pub use postings::{FileEntry, Hit, Postings, PostingsReader};
pub use query::{Query, decode_answer, encode_answer};
pub use shard::{Shard, merge, shard_of};
pub use task::{Input, decode_task, encode_task};

/// Maximum word length. Longer runs of word bytes are skipped.
pub const WORD_BYTES_MAX: usize = 64;

/// A SHA-256 digest.
pub type Digest = [u8; 32];

/// Whether a byte can be part of a word.
#[inline]
pub const fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Formats a digest as the 64 lower-case hexadecimal digits that identify a blob.
pub fn hex(digest: &Digest) -> alloc::string::String {
    let nibbles = digest.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16)).collect()
}
