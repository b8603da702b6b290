//! Decodes an incoming snapshot chunk by chunk, off the thread that answers heartbeats.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_ledger::{Ledger, RestoreError, Restorer};

/// The body of one transfer.
#[derive(Debug)]
pub(crate) struct Decoder {
    /// The chunks that are not decoded yet. The sender waits for each, so there are only a few.
    pending: Mutex<VecDeque<Bytes>>,
    /// Locked while chunks are decoded, which keeps them in order. `None` once it is finished.
    restorer: Mutex<Option<Result<Box<Restorer>, RestoreError>>>,
}

impl Decoder {
    pub(crate) fn new(empty: &Ledger) -> Arc<Self> {
        let restorer = Box::new(Restorer::new(empty.clone()));
        Arc::new(Self { pending: Mutex::default(), restorer: Mutex::new(Some(Ok(restorer))) })
    }

    pub(crate) fn enqueue(&self, chunk: Bytes) {
        self.pending.lock().push_back(chunk);
    }

    fn next_chunk(&self) -> Option<Bytes> {
        self.pending.lock().pop_front()
    }

    /// Blocks while it decodes. An error is kept for [`Self::finish`].
    pub(crate) fn decode_pending(&self) {
        let mut state = self.restorer.lock();
        while let Some(chunk) = self.next_chunk() {
            if let Some(Ok(restorer)) = &mut *state
                && let Err(error) = restorer.push(&chunk)
            {
                *state = Some(Err(error));
            }
        }
    }

    /// Blocks while it decodes the rest, and verifies the ledger's digest.
    pub(crate) fn finish(&self) -> Result<Box<Ledger>, RestoreError> {
        self.decode_pending();
        let restorer = self.restorer.lock().take();
        restorer
            .unwrap_or_else(|| unreachable!("a transfer is installed once"))?
            .finish()
            .map(Box::new)
    }

    #[cfg(test)]
    pub(crate) fn pending(&self) -> Vec<u8> {
        self.pending.lock().iter().flatten().copied().collect()
    }
}
