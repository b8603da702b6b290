//! The unit in which messages cross between the core and a layer.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Messages, and the bytes that they refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// A JSON array. A command is the pair `[job, command]`, and an item of news is an object with a
    /// `type`.
    pub messages: String,
    /// The inputs, results, events and values of the messages, which need no escaping here.
    pub data: Vec<u8>,
}

/// The start and the end of a part of [`Batch::data`]. The spans of commands do not overlap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span(pub usize, pub usize);

/// The data of a batch of commands.
pub(crate) struct Data<'a> {
    bytes: &'a [u8],
    /// Spans that overlap could make a small batch copy any amount.
    unread: usize,
}

impl<'a> Data<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, unread: bytes.len() }
    }

    /// A copy, so that a small value which stays in the core does not keep its whole batch there.
    pub(crate) fn read(&mut self, Span(start, end): Span) -> Option<Bytes> {
        let part = self.bytes.get(start..end)?;
        self.unread = self.unread.checked_sub(part.len())?;
        Some(Bytes::copy_from_slice(part))
    }
}

/// The news that the layer has yet to take.
#[derive(Default)]
pub(crate) struct Outbox {
    /// The JSON array, without its closing bracket.
    messages: Vec<u8>,
    data: Vec<u8>,
}

impl Outbox {
    pub(crate) const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) const fn len(&self) -> usize {
        self.messages.len() + self.data.len()
    }

    pub(crate) fn attach(&mut self, bytes: &[u8]) -> Span {
        let start = self.data.len();
        self.data.extend_from_slice(bytes);
        Span(start, self.data.len())
    }

    pub(crate) fn push(&mut self, message: &impl Serialize) {
        self.messages.push(if self.is_empty() { b'[' } else { b',' });
        let written = serde_json::to_writer(&mut self.messages, message);
        assert!(written.is_ok(), "news has only text, numbers and maps with text as keys");
    }

    pub(crate) fn take(&mut self) -> Batch {
        let Self { mut messages, data } = std::mem::take(self);
        messages.push(b']');

        let Ok(messages) = String::from_utf8(messages) else { unreachable!("JSON is UTF-8") };
        Batch { messages, data }
    }
}
