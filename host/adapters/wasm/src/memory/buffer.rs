//! Bytes that the host holds for a guest, counted against the instance's budget and the node's.

use std::sync::Arc;

use bytes::Bytes;

use super::budget::{MemoryBudget, Reservation};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BufferError {
    #[error("it exceeds the limit of {} MiB", .0 >> 20)]
    TooLarge(usize),
    #[error("the instance holds too many unread bodies; read or cancel the body of each response")]
    InstanceFull,
    #[error("the node's agents have used up their shared memory budget")]
    NodeFull,
}

/// The source of one instance's buffers. Clones share its budget.
#[derive(Clone)]
pub(crate) struct Buffers {
    instance: Arc<MemoryBudget>,
    node: Arc<MemoryBudget>,
}

impl Buffers {
    pub(crate) fn new(bytes_max: u64, node: &Arc<MemoryBudget>) -> Self {
        let instance = MemoryBudget::new(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        Self { instance, node: Arc::clone(node) }
    }

    pub(crate) fn set_limit(&self, bytes_max: u64) {
        self.instance.set_limit(usize::try_from(bytes_max).unwrap_or(usize::MAX));
    }

    pub(crate) fn create(&self, bytes_max: usize) -> Buffer {
        let (instance, node) = (Reservation::of(&self.instance), Reservation::of(&self.node));
        Buffer { content: Vec::new(), bytes_max, instance, node }
    }

    pub(crate) fn is_half_free(&self) -> bool {
        self.instance.is_half_free()
    }
}

pub(crate) struct Buffer {
    content: Vec<u8>,
    bytes_max: usize,
    instance: Reservation,
    node: Reservation,
}

impl Buffer {
    /// Counts `more` bytes against the budgets until the buffer is dropped.
    pub(crate) fn reserve(&mut self, more: usize) -> Result<(), BufferError> {
        if !self.instance.take(more) {
            return Err(BufferError::InstanceFull);
        }
        if self.node.take(more) { Ok(()) } else { Err(BufferError::NodeFull) }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), BufferError> {
        if self.content.len() + bytes.len() > self.bytes_max {
            return Err(BufferError::TooLarge(self.bytes_max));
        }
        self.reserve(bytes.len())?;
        self.content.extend_from_slice(bytes);
        Ok(())
    }

    /// Removes up to `bytes_max` bytes from the front, which then no longer count.
    pub(crate) fn pop(&mut self, bytes_max: usize) -> Bytes {
        let rest = self.content.split_off(bytes_max.min(self.content.len()));
        let front = std::mem::replace(&mut self.content, rest);
        self.instance.release(front.len());
        self.node.release(front.len());
        front.into()
    }

    /// Takes the content, which counts only until the buffer is dropped.
    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.content).into()
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}
