//! A bucket of `wasi:keyvalue`: the agent's keys under a prefix.

use std::collections::VecDeque;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::kv::{Expect, Revision};
use quorate_types::limits::KV_VALUE_BYTES_MAX;
use quorate_types::{Digest, ErrorCode, RequestError};
use wasmtime::component::{ComponentType, Lower};

use crate::agent::node::env::AgentEnv;
use crate::agent::services::host_calls::{KEY_BYTES_MAX, KEYS_MAX};

/// The values that one batch may read, because the node holds them all.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Numeric cursors that an open bucket remembers. An older one is refused.
const CURSORS_MAX: usize = 16;

#[derive(ComponentType, Lower)]
#[component(variant)]
pub(super) enum StoreError {
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "other")]
    Other(String),
}

impl From<RequestError> for StoreError {
    fn from(error: RequestError) -> Self {
        Self::Other(ErrorCode::unmark(error.to_string()))
    }
}

pub(super) type StoreResult<T> = Result<T, StoreError>;

#[derive(ComponentType, Lower)]
#[component(record)]
pub(super) struct Page<C> {
    keys: Vec<String>,
    cursor: Option<C>,
}

pub(super) struct Bucket {
    env: Arc<dyn AgentEnv>,
    prefix: String,
    /// The last key of each recent page.
    cursors: Mutex<VecDeque<String>>,
}

fn check_size(what: &str, got: usize, limit: usize) -> StoreResult<()> {
    if got <= limit {
        return Ok(());
    }
    Err(StoreError::Other(format!("{what} has {got} bytes and the limit is {limit}")))
}

impl Bucket {
    /// The default bucket has all keys of the agent, and any other has those under `NAME/`.
    pub(super) fn open(env: &Arc<dyn AgentEnv>, name: &str) -> StoreResult<Self> {
        let prefix = match name {
            "" | "default" => String::new(),
            // One named bucket must not lie within another.
            _ if name.contains('/') || name.len() >= KEY_BYTES_MAX => {
                return Err(StoreError::NoSuchStore);
            }
            _ => format!("{name}/"),
        };
        Ok(Self { env: Arc::clone(env), prefix, cursors: Mutex::default() })
    }

    fn full_key(&self, key: &str) -> StoreResult<String> {
        check_size("the key", key.len(), KEY_BYTES_MAX - self.prefix.len())?;
        Ok(format!("{}{key}", self.prefix))
    }

    /// Returns a key's value, and the condition that it is unchanged.
    pub(super) async fn read(&self, key: &str) -> StoreResult<(Option<Bytes>, Expect)> {
        let entry: Option<(Bytes, Revision)> = self.env.get_key(self.full_key(key)?).await?;
        let (value, revision) = entry.unzip();
        Ok((value, revision.map_or(Expect::Absent, Expect::Modified)))
    }

    pub(super) async fn get(&self, key: &str) -> StoreResult<Option<Vec<u8>>> {
        Ok(self.read(key).await?.0.map(Vec::from))
    }

    pub(super) async fn get_many(
        &self,
        keys: Vec<String>,
    ) -> StoreResult<Vec<(String, Option<Vec<u8>>)>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for key in keys {
            let value = self.get(&key).await?;
            bytes += value.as_ref().map_or(0, Vec::len);
            check_size("the batch", bytes, BATCH_BYTES_MAX)?;
            entries.push((key, value));
        }
        Ok(entries)
    }

    /// Sets or deletes a key, and returns whether `expect` was met.
    pub(super) async fn write(
        &self,
        key: &str,
        value: Option<Vec<u8>>,
        expect: Option<Expect>,
    ) -> StoreResult<bool> {
        check_size("the value", value.as_ref().map_or(0, Vec::len), KV_VALUE_BYTES_MAX)?;
        let revision = self.env.change_key(self.full_key(key)?, value.map(Bytes::from), expect);
        Ok(revision.await?.is_some())
    }

    /// Changes a counter, which is stored as decimal text. `add` returns `None` on overflow.
    pub(super) async fn increment<N>(
        &self,
        key: &str,
        add: impl Fn(N) -> Option<N>,
    ) -> StoreResult<N>
    where
        N: Default + FromStr + ToString,
    {
        let parse = |value: Bytes| str::from_utf8(&value).ok()?.trim().parse().ok();
        let failed = |reason| StoreError::Other(format!("the counter `{key}` {reason}"));

        // A round is repeated only after another writer's has succeeded.
        loop {
            let (value, unchanged) = self.read(key).await?;
            let before = value.map_or(Some(N::default()), parse);
            let before = before.ok_or_else(|| failed("does not hold a decimal number"))?;
            let after = add(before).ok_or_else(|| failed("would overflow"))?;
            if self.write(key, Some(after.to_string().into()), Some(unchanged)).await? {
                return Ok(after);
            }
        }
    }

    pub(super) async fn list(&self, after: Option<String>) -> StoreResult<Page<String>> {
        let after = after.map(|key| self.full_key(&key)).transpose()?;
        let found = self.env.find_keys(self.prefix.clone(), after, KEYS_MAX).await?;

        let own = found.iter().filter_map(|key| key.strip_prefix(&self.prefix));
        let keys: Vec<String> = own.map(str::to_owned).collect();
        let cursor = keys.last().filter(|_last| keys.len() >= KEYS_MAX as usize).cloned();
        Ok(Page { keys, cursor })
    }

    /// Like [`Self::list`], for the draft whose cursors are numbers. An offset would skip keys if
    /// the guest deleted those that it has seen.
    pub(super) async fn list_by_number(&self, cursor: Option<u64>) -> StoreResult<Page<u64>> {
        let key_of = |cursor| {
            let key = self.cursors.lock().iter().find(|key| number_of(key) == cursor).cloned();
            key.ok_or_else(|| StoreError::Other("the cursor is not from this open bucket".into()))
        };
        // Some guests start at 0, as with Redis.
        let after = cursor.filter(|cursor| *cursor != 0).map(key_of).transpose()?;
        let Page { keys, cursor: last } = self.list(after).await?;

        let cursor = last.as_deref().map(number_of);
        let mut cursors = self.cursors.lock();
        last.into_iter().for_each(|key| cursors.push_front(key));
        cursors.truncate(CURSORS_MAX);
        Ok(Page { keys, cursor })
    }
}

/// A number for a key that is not 0, and exact in JavaScript.
fn number_of(key: &str) -> u64 {
    Digest::of(key.as_bytes()).0[..6].iter().fold(1, |number, byte| number << 8 | u64::from(*byte))
}
