//! The inputs that a balancer gets only if it asks for them, and their extraction from the work.

use quorate_types::member::Labels;
use quorate_types::replay::WorkKind;
use quorate_types::routing::{PREFIX_BYTES_MAX, WorkInputs};

use crate::balancer::{Fault, Slot};

/// The most labels, and the most headers, that a policy can name.
const NAMES_MAX: usize = 32;
/// The most prefix hashes of one input.
const BLOCKS_MAX: u32 = 1024;

/// The optional inputs that a policy asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    /// Whether it reads the metrics of endpoints.
    pub metrics: bool,
    /// The labels of the work that it reads.
    pub labels: Vec<String>,
    /// The HTTP headers that it reads, in lower case.
    pub headers: Vec<String>,
    /// The number of leading blocks of the input to hash.
    pub prefix_blocks: u32,
    /// The size of those blocks.
    pub block_bytes: u32,
}

/// One attempt, for which a policy picks an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Work<'a> {
    /// A call or a task.
    pub kind: WorkKind,
    /// The facts about the attempt.
    pub inputs: WorkInputs,
    /// The slots that must not be picked.
    pub skip: &'a [Slot],
}

impl Inputs {
    /// Checks the limits.
    ///
    /// # Errors
    /// `Invalid`, naming the limit.
    pub fn check(&self) -> Result<(), Fault> {
        let Self { prefix_blocks: blocks, block_bytes: bytes, .. } = *self;
        let covered = usize::try_from(u64::from(blocks) * u64::from(bytes)).unwrap_or(usize::MAX);
        let reason = if self.labels.len().max(self.headers.len()) > NAMES_MAX {
            format!("a policy can ask for at most {NAMES_MAX} labels, and as many headers")
        } else if blocks > BLOCKS_MAX || covered > PREFIX_BYTES_MAX || blocks > 0 && bytes == 0 {
            format!(
                "a policy cannot ask for {blocks} blocks of {bytes} bytes; the limits are \
                 {BLOCKS_MAX} blocks of at least 1 byte, and {PREFIX_BYTES_MAX} bytes in all"
            )
        } else {
            return Ok(());
        };
        Err(Fault::Invalid(reason))
    }

    /// Selects the labels that the policy names.
    pub fn select_labels<'a>(&self, all: impl Iterator<Item = (&'a str, &'a str)>) -> Labels {
        let named = all.filter(|(name, _value)| self.labels.iter().any(|wanted| wanted == name));
        named.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Selects the headers that the policy names. The values of a repeated header are joined.
    pub fn select_headers(&self, all: &[(String, String)]) -> Labels {
        let mut selected = Labels::new();
        for (name, value) in all.iter().filter(|(name, _value)| self.headers.contains(name)) {
            selected
                .entry(name.clone())
                .and_modify(|earlier| *earlier = format!("{earlier}, {value}"))
                .or_insert_with(|| value.clone());
        }
        selected
    }

    /// Hashes the whole blocks at the start of `input`. Each hash also covers the earlier blocks.
    pub fn prefix_of(&self, input: &[u8]) -> Vec<u64> {
        let length = |count: u32| usize::try_from(count).unwrap_or(usize::MAX);
        let blocks = input.chunks_exact(length(self.block_bytes).max(1));
        let chained = blocks.take(length(self.prefix_blocks)).scan(0, |hash, block| {
            *hash = block.chunks(8).fold(*hash, absorb);
            Some(*hash)
        });
        chained.collect()
    }
}

/// Mixes up to eight bytes into a hash, with SplitMix64. All nodes must agree on the result. A
/// collision only costs a cache miss, so the hash need not be cryptographic.
fn absorb(hash: u64, bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    word[..bytes.len()].copy_from_slice(bytes);
    quorate_types::rng::Rng::new(hash ^ u64::from_le_bytes(word)).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(prefix_blocks: u32, block_bytes: u32) -> Inputs {
        Inputs { prefix_blocks, block_bytes, ..Inputs::default() }
    }

    #[test]
    fn equal_hashes_mean_equal_prefixes() {
        let [one, other] =
            [b"aaaabbbbccccd", b"aaaaBbbbccccd"].map(|it| blocks(8, 4).prefix_of(it));
        let equal: Vec<bool> = one.iter().zip(&other).map(|(one, other)| one == other).collect();
        assert_eq!(equal, [true, false, false], "the partial block has no hash");
        assert_eq!(blocks(2, 4).prefix_of(b"aaaabbbbccccd"), one[..2]);
        assert_eq!(Inputs::default().prefix_of(b"aaaa"), Vec::<u64>::new());
    }

    #[test]
    fn prefix_has_limits() {
        assert_eq!(blocks(1024, 256).check(), Ok(()));
        for inputs in [blocks(1025, 1), blocks(1024, 257), blocks(1, 0), blocks(2, u32::MAX)] {
            assert!(inputs.check().is_err(), "{inputs:?}");
        }
    }
}
