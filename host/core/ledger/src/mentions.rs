//! Finds the digests that a value *mentions* as hexadecimal text. A mention may be only a checksum.

use imbl::OrdMap;

use quorate_types::Digest;

use crate::maps::count_down;

const DIGITS: usize = 64;
const STEP: usize = 8;
/// An encoding can put further digits next to a digest, as `%2F`, `\u201c` and CBOR's lengths do.
const ADJACENT_DIGITS_MAX: usize = 8;

/// A fast filter for values without digests, which are the majority. It samples every `STEP`th
/// byte, because any run of `DIGITS` digits covers `DIGITS / STEP` consecutive samples.
fn may_contain_digest(bytes: &[u8]) -> bool {
    let mut row = 0;
    bytes.iter().skip(STEP - 1).step_by(STEP).any(|byte| {
        row = if byte.is_ascii_hexdigit() { row + 1 } else { 0 };
        row == DIGITS / STEP
    })
}

/// The runs of digits that are long enough for a digest.
pub(crate) fn digit_runs(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let some = may_contain_digest(bytes).then_some(bytes).into_iter();
    let runs = some.flat_map(|bytes| bytes.split(|byte| !byte.is_ascii_hexdigit()));
    runs.filter(|run| run.len() >= DIGITS)
}

fn parse(digits: &[u8]) -> Option<Digest> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The runs of exactly 64 digits. The state of keys depends on this rule, so it cannot change.
pub(crate) fn exact_mentions(bytes: &[u8]) -> impl Iterator<Item = Digest> {
    digit_runs(bytes).filter(|run| run.len() == DIGITS).filter_map(parse)
}

/// The runs that [`exact_mentions`] passes over.
pub(crate) fn long_runs(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    digit_runs(bytes).filter(|run| run.len() > DIGITS)
}

/// The digests that a value may mean, with repetitions. No replicated state depends on this rule.
pub fn mentions(bytes: &[u8]) -> impl Iterator<Item = Digest> {
    let runs = digit_runs(bytes).filter(|run| run.len() <= DIGITS + ADJACENT_DIGITS_MAX);
    runs.flat_map(|run| run.windows(DIGITS)).filter_map(parse)
}

/// Adds a value's mentions to their counts, or removes them.
pub(crate) fn count_mentions(counts: &mut OrdMap<Digest, u64>, bytes: &[u8], present: bool) {
    for digest in mentions(bytes) {
        if present {
            *counts.entry(digest).or_default() += 1;
        } else {
            count_down(counts, &digest);
        }
    }
}
