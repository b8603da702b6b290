//! A native, single-threaded code indexer: the baseline for the component. It follows the
//! specification in `plugins/code-index-format` and shares no source with the component. The
//! benchmark fails if their outputs differ.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

const WORD_BYTES_MAX: usize = 64;

/// The bytes that can be part of a word.
static IN_WORD: [bool; 256] = in_word();

const fn in_word() -> [bool; 256] {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    loop {
        table[byte as usize] = byte.is_ascii_alphanumeric() || byte == b'_';
        if byte == u8::MAX {
            return table;
        }
        byte += 1;
    }
}

/// A multiplicative hash over eight bytes per step. The corpus is generated, so collision
/// resistance is not needed, and the standard hasher would make the baseline unfairly slow.
#[derive(Default)]
struct Mix(u64);

impl Hasher for Mix {
    fn write(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..piece.len()].copy_from_slice(piece);
            let mixed = self.0.rotate_left(5) ^ u64::from_le_bytes(word);
            self.0 = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
    }

    fn write_usize(&mut self, number: usize) {
        self.0 ^= number as u64;
    }

    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }
}

/// For each word, the files that contain it, in order, with the number of occurrences.
type Hits<'a> = HashMap<&'a [u8], Vec<(u32, u64)>, BuildHasherDefault<Mix>>;

/// Encodes the postings of these files, which must be sorted by ID, as `QIP1`.
pub(crate) fn index(files: &[(u32, &[u8])]) -> Vec<u8> {
    let mut hits = Hits::default();
    for (id, bytes) in files {
        count(*id, bytes, &mut hits);
    }
    let mut out = b"QIP1".to_vec();
    put_len(&mut out, files.len());
    put_ascending(&mut out, files.iter().map(|(id, bytes)| (*id, bytes.len() as u64)));
    put_len(&mut out, hits.len());
    let mut words: Vec<_> = hits.into_iter().collect();
    words.sort_unstable_by_key(|(word, _)| *word);
    for (word, hits) in words {
        put_len(&mut out, word.len());
        out.extend_from_slice(word);
        put_len(&mut out, hits.len());
        put_ascending(&mut out, hits.into_iter());
    }
    out
}

fn count<'a>(id: u32, bytes: &'a [u8], hits: &mut Hits<'a>) {
    for word in bytes.split(|byte| !IN_WORD[usize::from(*byte)]) {
        if word.is_empty() || word.len() > WORD_BYTES_MAX {
            continue;
        }
        let files = hits.entry(word).or_default();
        match files.last_mut() {
            Some((last, count)) if *last == id => *count += 1,
            _ => files.push((id, 1)),
        }
    }
}

/// Writes each ID as its distance from the previous ID plus one, followed by its number.
fn put_ascending(out: &mut Vec<u8>, rows: impl Iterator<Item = (u32, u64)>) {
    let mut next = 0;
    for (id, number) in rows {
        put(out, u64::from(id) - next);
        put(out, number);
        next = u64::from(id) + 1;
    }
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    put(out, len as u64);
}

/// LEB128.
fn put(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}
