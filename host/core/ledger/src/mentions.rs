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

/// The mentions in some records. `K` tells the namespace of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mentions<K: Ord + Clone> {
    counts: OrdMap<Digest, u64>,
    /// No key has `None`, which only starts a range.
    by_source: OrdMap<(Digest, Option<K>), u64>,
}

impl<K: Ord + Clone> Default for Mentions<K> {
    fn default() -> Self {
        Self { counts: OrdMap::new(), by_source: OrdMap::new() }
    }
}

impl<K: Ord + Clone> Mentions<K> {
    pub(crate) const fn counts(&self) -> &OrdMap<Digest, u64> {
        &self.counts
    }

    pub(crate) fn sources(&self, digest: Digest) -> impl Iterator<Item = &K> {
        let later = self.by_source.range((digest, None::<K>)..).map(|(key, _count)| key);
        later.take_while(move |key| key.0 == digest).filter_map(|key| key.1.as_ref())
    }

    /// Adds a value's mentions, or removes them. Most values have none, and need no `source`.
    pub(crate) fn count(&mut self, bytes: &[u8], present: bool, source: impl Fn() -> K) {
        for digest in mentions(bytes) {
            let key = (digest, Some(source()));
            if present {
                *self.counts.entry(digest).or_default() += 1;
                *self.by_source.entry(key).or_default() += 1;
            } else {
                count_down(&mut self.counts, &digest);
                count_down(&mut self.by_source, &key);
            }
        }
    }
}
