//! The changes that a turn has made to its session's state, until they commit with its result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::session::{STATE_KEYS_MAX, StateChanges};
use quorate_types::{Digest, Payload, RequestError};

use super::env::{AgentEnv, is_outage};
use crate::agent::bindings::quorate::common::types::Fault;
use crate::memory::buffer::Buffer;

/// Enough to delete a full state and to write another. Further keys are refused.
const CHANGES_MAX: usize = 2 * STATE_KEYS_MAX as usize;
/// A bound on the encoding of a change, apart from its key and an inline value.
const CHANGE_OVERHEAD_BYTES: usize = 96;
const RETRY_PAUSE_MS: u64 = 200;

/// The new values by key. `None` deletes its key.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<String, Option<Buffer>>);

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, key: &str) -> Option<&Option<Buffer>> {
        self.0.get(key)
    }

    pub(super) fn insert(&mut self, key: String, value: Option<Buffer>) -> Result<(), Fault> {
        if self.0.len() >= CHANGES_MAX && !self.0.contains_key(&key) {
            return Err(Fault::Invalid(format!("a turn changes at most {CHANGES_MAX} keys")));
        }
        self.0.insert(key, value);
        Ok(())
    }

    pub(super) fn apply_to_keys(&self, keys: &mut BTreeSet<String>) {
        for (key, value) in &self.0 {
            if value.is_some() {
                keys.insert(key.clone());
            } else {
                keys.remove(key);
            }
        }
    }

    /// Stores the largest values as blobs, so that the changes take at most `bytes_max`.
    pub(super) async fn store(
        self,
        env: &dyn AgentEnv,
        bytes_max: usize,
    ) -> Result<StateChanges, RequestError> {
        let overhead = self.0.keys().map(|key| key.len() + CHANGE_OVERHEAD_BYTES).sum();
        let mut space = bytes_max.saturating_sub(overhead);
        let mut by_size = Vec::from_iter(self.0);
        by_size.sort_by_key(|(_key, value)| value.as_ref().map(|value| value.as_ref().len()));

        let mut changes = StateChanges::new();
        for (key, mut buffer) in by_size {
            let value = match buffer.as_mut().map(Buffer::take) {
                None => None,
                Some(bytes) if bytes.len() <= INLINE_BYTES_MAX.min(space) => {
                    space -= bytes.len();
                    Some(Payload::Inline(bytes))
                }
                Some(bytes) => {
                    let size = bytes.len() as u64;
                    Some(Payload::Blob { digest: store_value(env, bytes).await?, size })
                }
            };
            changes.insert(key, value);
        }
        Ok(changes)
    }
}

/// Waits out a full disk or an election, because the turn has run.
async fn store_value(env: &dyn AgentEnv, value: Bytes) -> Result<Digest, RequestError> {
    loop {
        match env.write_blob(value.clone()).await {
            Err(error) if is_outage(&error) => env.sleep(RETRY_PAUSE_MS).await,
            stored => return stored,
        }
    }
}
