//! Reads the stored blobs in the background, to find the copies that have become corrupt.

use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use quorate_types::{Digest, Disk, Network};

use super::STEP_INTERVAL;
use crate::blobs::{BlobExchange, now};

/// One step verifies this many blobs, or stops after this many bytes.
const STEP_BLOBS: usize = 64;
const STEP_BYTES: u64 = 8 << 20;
/// The first pass leaves the disk to the start of the node.
const FIRST_PAUSE: Duration = Duration::from_secs(3);
/// The pause after a pass is this many times its duration, within the bounds below.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(20);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
const FOLDERS: u16 = 256;

#[derive(Debug)]
pub(super) struct Scrub<I> {
    next_folder: u8,
    /// The folders that the current pass has yet to list, and the rest of its current folder.
    folders_left: u16,
    unverified: Vec<Digest>,
    pass_started: I,
    next_step: I,
}

impl<I: Instant> Scrub<I> {
    pub(super) fn new(now: I, first_folder: u8) -> Self {
        let first_step = now + FIRST_PAUSE;
        Self {
            next_folder: first_folder,
            folders_left: FOLDERS,
            unverified: Vec::new(),
            pass_started: first_step,
            next_step: first_step,
        }
    }

    /// Verifies some blobs if a step is due, and passes the corrupt ones to the keeper.
    pub(super) async fn step<RT: AsyncRuntime<Instant = I>, D: Disk, W: Network>(
        &mut self,
        blobs: &BlobExchange<RT, D, W>,
    ) {
        if now::<RT>() < self.next_step {
            return;
        }

        let mut bytes = 0;
        for _blob in 0..STEP_BLOBS {
            let Some(digest) = self.next_blob(blobs).await else {
                return self.end_pass(now::<RT>());
            };
            match verify(blobs, digest).await {
                Some(size) => bytes += size,
                None => blobs.suspect(digest),
            }
            if bytes >= STEP_BYTES {
                break;
            }
        }

        // A large blob uses up the budget of several steps.
        let steps = u32::try_from(bytes / STEP_BYTES).unwrap_or(1).max(1);
        self.next_step = now::<RT>() + STEP_INTERVAL * steps;
    }

    async fn next_blob<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        blobs: &BlobExchange<RT, D, W>,
    ) -> Option<Digest> {
        while self.unverified.is_empty() && self.folders_left > 0 {
            let folder = self.next_folder;
            self.next_folder = folder.wrapping_add(1);
            self.folders_left -= 1;
            match blobs.0.store.list_folder(folder).await {
                Ok(stored) => self.unverified = stored,
                Err(error) => tracing::warn!(folder, %error, "cannot list a blob folder"),
            }
        }
        self.unverified.pop()
    }

    fn end_pass(&mut self, now: I) {
        let took = now.saturating_duration_since(self.pass_started);
        self.next_step = now + (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        self.pass_started = self.next_step;
        self.folders_left = FOLDERS;
    }
}

/// Verifies the local copy of a blob, and notes whether it is corrupt. Returns a valid copy's size.
pub(super) async fn verify<RT: AsyncRuntime, D: Disk, W: Network>(
    blobs: &BlobExchange<RT, D, W>,
    digest: Digest,
) -> Option<u64> {
    // One failed read proves nothing, and a copy that counts as corrupt is hidden from the peers.
    let read = match blobs.0.store.get_verified(digest).await {
        Err(_first) => blobs.0.store.get_verified(digest).await,
        read => read,
    };

    let corrupt = &mut blobs.lock().corrupt;
    match read {
        Ok(copy) => {
            corrupt.remove(&digest);
            copy.map(|blob| blob.size())
        }
        Err(error) => {
            if corrupt.insert(digest) {
                tracing::warn!(%digest, %error, "found a corrupt copy of a blob");
            }
            None
        }
    }
}
