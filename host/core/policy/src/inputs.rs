//! The inputs that a balancer gets only if it asks for them, and their extraction from the work.

use quorate_types::member::Labels;
use quorate_types::replay::WorkKind;
use quorate_types::routing::{PREFIX_BYTES_MAX, WorkInputs};

use crate::balancer::{Fault, Slot};
use crate::body;

/// The most entries in each list of a policy's inputs.
const NAMES_MAX: usize = 32;
/// The most prefix hashes of one input.
const BLOCKS_MAX: u32 = 2048;

/// The attribute that has the method of an HTTP request.
pub const METHOD: &str = "method";
/// The attribute that has its path.
pub const PATH: &str = "path";
/// The attribute that has the name of the caller's token.
pub const CALLER: &str = "caller";
/// The start of an attribute that is a JSON pointer into the input.
pub const BODY: &str = "body:";

/// The optional inputs that a policy asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    /// Whether it reads the metrics of endpoints.
    pub metrics: bool,
    /// The labels of the work that it reads.
    pub labels: Vec<String>,
    /// The HTTP headers that it reads, in lower case.
    pub headers: Vec<String>,
    /// The attributes that it reads.
    pub attributes: Vec<String>,
    /// The attributes from the body that may be recorded.
    pub recorded: Vec<String>,
    /// JSON pointers to the values that are hashed in place of the input's bytes.
    pub prefix_fields: Vec<String>,
    /// The keys that are left out of those values.
    pub ignored_keys: Vec<String>,
    /// The number of leading blocks of the input to hash.
    pub prefix_blocks: u32,
    /// The size of those blocks.
    pub block_bytes: u32,
    /// Whether its interface has rejections.
    pub may_reject: bool,
}

/// One attempt, for which a policy picks an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Work<'a> {
    /// A call or a task.
    pub kind: WorkKind,
    /// The facts about the attempt.
    pub inputs: WorkInputs,
    /// The attributes that the policy names.
    pub attributes: Labels,
    /// The slots that must not be picked.
    pub skip: &'a [Slot],
}

impl Inputs {
    /// Whether the policy reads what a request asks for, and so may know which agents suit it.
    pub const fn reads_request(&self) -> bool {
        !(self.attributes.is_empty() && self.headers.is_empty() && self.labels.is_empty())
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// `Invalid`, naming the limit.
    pub fn check(&self) -> Result<(), Fault> {
        let Self { prefix_blocks: blocks, block_bytes: bytes, .. } = *self;
        let covered = usize::try_from(u64::from(blocks) * u64::from(bytes)).unwrap_or(usize::MAX);
        let lists = [
            &self.labels,
            &self.headers,
            &self.attributes,
            &self.recorded,
            &self.prefix_fields,
            &self.ignored_keys,
        ];
        let is_known =
            |name: &str| [METHOD, PATH, CALLER].contains(&name) || name.starts_with(BODY);
        let mut pointers =
            self.body_pointers().chain(self.prefix_fields.iter().map(String::as_str));

        let reason = if lists.iter().any(|list| list.len() > NAMES_MAX) {
            format!(
                "a policy can ask for at most {NAMES_MAX} labels, and as many headers, attributes \
                 and fields"
            )
        } else if let Some(name) = self.attributes.iter().find(|name| !is_known(name)) {
            format!(
                "unknown attribute {name:?}; this node knows `{METHOD}`, `{PATH}`, `{CALLER}` and \
                 `{BODY}POINTER`, as in `{BODY}/model`"
            )
        } else if let Some(name) = self.recorded.iter().find(|it| !self.attributes.contains(it)) {
            format!("the recorded attribute {name:?} is not among the policy's attributes")
        } else if let Some(pointer) = pointers.find(|pointer| body::segments(pointer).is_none()) {
            format!(
                "{pointer:?} is not a JSON pointer of 1 to {} segments, such as `/model`",
                body::SEGMENTS_MAX
            )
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

    /// The JSON pointers among the attributes.
    pub(crate) fn body_pointers(&self) -> impl Iterator<Item = &str> {
        self.attributes.iter().filter_map(|name| name.strip_prefix(BODY))
    }

    /// Whether the policy asks for a value in the input.
    pub fn reads_values(&self) -> bool {
        self.body_pointers().next().is_some()
    }

    /// Whether the input must be parsed for this policy.
    pub fn reads_json(&self) -> bool {
        let hashes_fields = self.prefix_blocks > 0 && !self.prefix_fields.is_empty();
        hashes_fields || self.reads_values()
    }

    /// Whether an attribute's value may be kept with a decision.
    pub fn may_record(&self, attribute: &str) -> bool {
        !attribute.starts_with(BODY) || self.recorded.iter().any(|name| name == attribute)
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

    /// Like [`Self::prefix_of`], with a last hash for the rest. Otherwise two short questions
    /// after one system prompt, or any two after a very long one, would look the same.
    pub(crate) fn prefix_of_prompt(&self, prompt: &[u8]) -> Vec<u64> {
        let length = |count: u32| usize::try_from(count).unwrap_or(usize::MAX);
        let mut hashes = self.prefix_of(prompt);
        hashes.truncate(length(self.prefix_blocks).saturating_sub(1));

        let rest = &prompt[hashes.len() * length(self.block_bytes)..];
        if !rest.is_empty() {
            hashes.push(rest.chunks(8).fold(hashes.last().copied().unwrap_or(0), absorb));
        }
        hashes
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
    fn attributes_must_be_known() {
        let check = |name: &str| Inputs { attributes: vec![name.into()], ..blocks(0, 0) }.check();
        for name in ["method", "path", "caller", "body:/model", "body:/a~1b/0"] {
            assert_eq!(check(name), Ok(()));
        }
        for name in
            ["model", "Method", "body:", "body:model", "body:/a~2", "body:/1/2/3/4/5/6/7/8/9"]
        {
            assert!(check(name).is_err(), "{name}");
        }
    }

    #[test]
    fn prefix_has_limits() {
        assert_eq!(blocks(1024, 256).check(), Ok(()));
        for inputs in [blocks(2049, 1), blocks(1024, 257), blocks(1, 0), blocks(2, u32::MAX)] {
            assert!(inputs.check().is_err(), "{inputs:?}");
        }
    }
}
