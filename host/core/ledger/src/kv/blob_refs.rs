//! Reference counts of the blobs that values mention. A value is at most 64 KiB, so larger data is
//! stored as a blob with its digest in a value. The blob must last as long as the key.
//!
//! Any run of exactly 64 hexadecimal digits counts as a reference, so a value can hold a digest
//! within other text. Existence is not checked: a number that only looks like one retains nothing.

use imbl::OrdMap;

use quorate_types::Digest;
use quorate_types::kv::Value;

const DIGITS: usize = 64;
const STEP: usize = 8;

/// Reference counts by digest. The keys bound the size: each digest takes 64 bytes in a value, and
/// about as many here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobRefs(OrdMap<Digest, u64>);

impl BlobRefs {
    pub(super) fn add(&mut self, value: &Value) {
        for digest in digests(value) {
            *self.0.entry(digest).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, value: &Value) {
        for digest in digests(value) {
            let last = self.0.get_mut(&digest).is_some_and(|count| {
                *count = count.saturating_sub(1);
                *count == 0
            });
            if last {
                self.0.remove(&digest);
            }
        }
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.0.contains_key(digest)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Digest> {
        self.0.keys().copied()
    }
}

/// A fast filter for values without digests, which are the majority. It samples every `STEP`th
/// byte, because any run of `DIGITS` digits covers `DIGITS / STEP` consecutive samples.
fn may_contain_digest(bytes: &[u8]) -> bool {
    let mut row = 0;
    bytes.iter().skip(STEP - 1).step_by(STEP).any(|byte| {
        row = if byte.is_ascii_hexdigit() { row + 1 } else { 0 };
        row == DIGITS / STEP
    })
}

fn digests(Value(bytes): &Value) -> impl Iterator<Item = Digest> {
    let some = may_contain_digest(bytes).then_some(&bytes[..]).into_iter();
    let runs = some.flat_map(|bytes| bytes.split(|byte| !byte.is_ascii_hexdigit()));
    let runs = runs.filter(|run| run.len() == DIGITS);
    runs.filter_map(|run| std::str::from_utf8(run).ok()?.parse().ok())
}
