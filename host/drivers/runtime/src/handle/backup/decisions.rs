//! Reads the council's decisions for a backup, from this node's archive.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_types::council::{CouncilReply, CouncilRequest};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::{Disk, Network, NodeService as _, RequestError};

use crate::handle::Handle;

/// Each request needs only this node's disk.
const REQUEST_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct Decisions {
    written: u64,
    last: u64,
}

impl Decisions {
    /// The decisions that this node has reported so far, if it follows a council.
    pub(super) async fn so_far<RT: AsyncRuntime, D: Disk, W: Network>(
        handle: &Handle<RT, D, W>,
        feature_level: u32,
    ) -> Self {
        // Until the raise, the previous release must be able to restore the backup.
        if feature_level < FEATURE_LEVEL_SAFE_RUNS || handle.council.get().is_none() {
            return Self::default();
        }

        // A binary search for the archive's end. Most heights are beyond it, and cost no read.
        let mut last = 0;
        for bit in (0..u64::BITS).rev() {
            let height = last | 1 << bit;
            if !matches!(read(handle, height).await, Err(RequestError::NotFound(_))) {
                last = height;
            }
        }
        Self { written: 0, last }
    }

    /// The last height, if there are any decisions.
    pub(super) fn last(&self) -> Option<u64> {
        (self.last > 0).then_some(self.last)
    }

    /// The next readable decision. The backup's reader reports those that were skipped.
    pub(super) async fn next<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        handle: &Handle<RT, D, W>,
    ) -> Option<Bytes> {
        while self.written < self.last {
            self.written += 1;
            match read(handle, self.written).await {
                Ok(decision) => return Some(decision),
                Err(error) => {
                    tracing::warn!(height = self.written, %error, "a backup lacks a decision")
                }
            }
        }
        None
    }
}

async fn read<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: &Handle<RT, D, W>,
    height: u64,
) -> Result<Bytes, RequestError> {
    let reply = handle.council(CouncilRequest::Proof(height), REQUEST_MS).await?;
    let CouncilReply::Proof(decision) = reply else {
        unreachable!("the council answers a request for a proof with a proof")
    };
    Ok(decision)
}
