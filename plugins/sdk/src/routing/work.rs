//! One attempt of a call or task, and the optional inputs that a policy can ask for.

use std::rc::Rc;

use super::{Labels, contract, find, set};

/// One attempt of a call or a task.
#[derive(Clone, Debug)]
pub struct Work {
    /// A call or a task.
    pub kind: contract::WorkKind,
    /// A hash of the routing key, which related work shares.
    pub key: Option<u64>,
    /// The sender's estimate of the effort; 1 by default.
    pub cost: u32,
    /// The length of the input, in bytes.
    pub size: u64,
    /// From 0 to 9. A call has 5.
    pub priority: u8,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// One hash for each whole block at the start of the input. Equal hashes mean equal prefixes.
    /// The policy must ask for `prefix_blocks`.
    pub prefix: Vec<u64>,
    /// This node's monotonic time, in milliseconds.
    pub now_ms: u64,
    /// A new random number for each pick.
    pub random: u64,
    pub(super) entry_labels: Rc<Labels>,
    labels: Labels,
    headers: Labels,
    attributes: Labels,
}

impl Work {
    /// Returns a label of the work. The policy must name it in `labels`.
    #[inline]
    pub fn label(&self, name: &str) -> Option<&str> {
        find(&self.labels, name).map(String::as_str)
    }

    /// Returns an HTTP header, ignoring the case of `name`. The policy must name it in `headers`.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    /// Returns an attribute, such as `caller` or `body:/model`. The policy must name it in
    /// `attributes`.
    #[inline]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        find(&self.attributes, name).map(String::as_str)
    }

    /// Returns a label of the node that received the call. A task has none.
    #[inline]
    pub fn entry_label(&self, name: &str) -> Option<&str> {
        find(&self.entry_labels, name).map(String::as_str)
    }

    pub(super) fn from_host(work: contract::Work, entry_labels: Rc<Labels>, random: u64) -> Self {
        Self {
            kind: work.kind,
            key: work.key,
            cost: work.cost,
            size: work.size,
            priority: work.priority,
            attempt: work.attempt,
            prefix: work.prefix,
            now_ms: work.now_ms,
            random,
            entry_labels,
            labels: work.labels,
            headers: work.headers,
            attributes: work.attributes,
        }
    }

    /// Converts the work as a node would pass it: without the inputs that are not in `wanted`.
    pub(super) fn into_host(mut self, wanted: &contract::Inputs) -> contract::Work {
        self.labels.retain(|(name, _)| wanted.labels.contains(name));
        self.headers
            .retain(|(name, _)| wanted.headers.iter().any(|one| one.eq_ignore_ascii_case(name)));
        self.attributes.retain(|(name, _)| wanted.attributes.contains(name));
        self.prefix.truncate(wanted.prefix_blocks as usize);

        contract::Work {
            kind: self.kind,
            key: self.key,
            cost: self.cost,
            size: self.size,
            priority: self.priority,
            attempt: self.attempt,
            labels: self.labels,
            headers: self.headers,
            attributes: self.attributes,
            prefix: self.prefix,
            skip: Vec::new(),
            now_ms: self.now_ms,
        }
    }
}

/// The first attempt of an empty call.
impl Default for Work {
    fn default() -> Self {
        Self {
            kind: contract::WorkKind::Call,
            key: None,
            cost: 1,
            size: 0,
            priority: 5,
            attempt: 1,
            prefix: Vec::new(),
            now_ms: 0,
            random: 0,
            entry_labels: Rc::default(),
            labels: Labels::new(),
            headers: Labels::new(),
            attributes: Labels::new(),
        }
    }
}

/// Constructors for tests.
impl Work {
    /// Sets the hash of the routing key.
    pub fn with_key(self, key: u64) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Sets the hashes of the input's blocks.
    pub fn with_prefix(self, prefix: Vec<u64>) -> Self {
        Self { prefix, ..self }
    }

    /// Sets a label.
    pub fn with_label(mut self, name: &str, value: &str) -> Self {
        set(&mut self.labels, name, value.to_owned());
        self
    }

    /// Sets an attribute.
    pub fn with_attribute(mut self, name: &str, value: &str) -> Self {
        set(&mut self.attributes, name, value.to_owned());
        self
    }

    /// Sets an HTTP header.
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        set(&mut self.headers, &name.to_ascii_lowercase(), value.to_owned());
        self
    }
}

/// The optional inputs that a policy asks for. The others stay empty, and cost nothing.
#[derive(Clone, Debug)]
pub struct Inputs(pub(crate) contract::Inputs);

impl Default for Inputs {
    fn default() -> Self {
        Self(contract::Inputs {
            metrics: false,
            labels: Vec::new(),
            headers: Vec::new(),
            attributes: Vec::new(),
            recorded: Vec::new(),
            prefix_fields: Vec::new(),
            ignored_keys: Vec::new(),
            prefix_blocks: 0,
            block_bytes: 256,
        })
    }
}

impl Inputs {
    /// Asks for the metrics that endpoints report.
    pub fn metrics(mut self, is_wanted: bool) -> Self {
        self.0.metrics = is_wanted;
        self
    }

    /// Asks for up to 32 labels of the work.
    pub fn labels(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.labels = names.into_iter().map(Into::into).collect();
        self
    }

    /// Asks for up to 32 HTTP headers.
    pub fn headers(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.headers = names.into_iter().map(Into::into).collect();
        self
    }

    /// Asks for up to 32 attributes: `method`, `path`, `caller`, and JSON pointers into the input
    /// such as `body:/model`.
    pub fn attributes(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.attributes = names.into_iter().map(Into::into).collect();
        self
    }

    /// Lets nodes record these `body:` attributes, for `policy explain` and `policy replay`.
    pub fn recorded(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.recorded = names.into_iter().map(Into::into).collect();
        self
    }

    /// Has the values at these JSON pointers hashed, in this order, in place of the input's bytes.
    pub fn prefix_fields(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.prefix_fields = names.into_iter().map(Into::into).collect();
        self
    }

    /// Leaves these keys out of those values.
    pub fn ignored_keys(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.ignored_keys = names.into_iter().map(Into::into).collect();
        self
    }

    /// Asks for the hashes of up to 2,048 blocks at the start of the input.
    pub fn prefix_blocks(mut self, count: u32) -> Self {
        self.0.prefix_blocks = count;
        self
    }

    /// Sets the size of those blocks; 256 by default. Together they may cover 256 KiB.
    pub fn block_bytes(mut self, bytes: u32) -> Self {
        self.0.block_bytes = bytes;
        self
    }
}
