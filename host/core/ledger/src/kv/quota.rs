//! Per-agent storage quotas, which stop one agent from filling the store. Usage is derived state,
//! and the quota is not a replicated rule: the agent's node checks it before proposing a write.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::RequestError;
use quorate_types::kv::{AGENT_KEY_PREFIX, KvRecord, partition_key};
use quorate_types::limits::{AGENT_KEYS_BYTES_MAX, AGENT_KEYS_MAX};

use super::{FREE_SPACE_HINT, Kv, record_size};

/// Key counts and bytes of agents' keys, by namespace and partition key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaUsage(OrdMap<(Arc<str>, Box<str>), (usize, u64)>);

impl QuotaUsage {
    pub(super) fn add(&mut self, namespace: &Arc<str>, record: &KvRecord) {
        if let Some(owner) = owner_of(namespace, &record.key) {
            let (keys, bytes) = self.0.entry(owner).or_default();
            (*keys, *bytes) = (*keys + 1, *bytes + record_size(record));
        }
    }

    pub(super) fn remove(&mut self, namespace: &Arc<str>, record: &KvRecord) {
        let Some(owner) = owner_of(namespace, &record.key) else { return };
        let last = self.0.get_mut(&owner).is_some_and(|(keys, bytes)| {
            (*keys, *bytes) = (keys.saturating_sub(1), bytes.saturating_sub(record_size(record)));
            *keys == 0
        });
        if last {
            self.0.remove(&owner);
        }
    }

    /// The key count and bytes of the agent that owns `key`, or zero if no agent does.
    fn of(&self, namespace: &str, key: &str) -> (usize, u64) {
        let owner = owner_of(&namespace.into(), key);
        owner.and_then(|owner| self.0.get(&owner).copied()).unwrap_or_default()
    }
}

impl Kv {
    pub(crate) fn check_quota(
        &self,
        namespace: &str,
        key: &str,
        bytes: usize,
    ) -> Result<(), RequestError> {
        let (keys, all) = self.quotas.of(namespace, key);
        let before = self.get(namespace, key).map(|stored| record_size(&stored.record));
        let added = u64::try_from(key.len() + bytes).unwrap_or(u64::MAX);
        let removed = before.unwrap_or(0);
        let is_over = added > removed && all - removed + added > AGENT_KEYS_BYTES_MAX;
        if !is_over && (before.is_some() || keys < AGENT_KEYS_MAX) {
            return Ok(());
        }
        let (agent, mib) = (partition_key(key), AGENT_KEYS_BYTES_MAX >> 20);
        let what = format!("the quota of `{agent}/` ({AGENT_KEYS_MAX} keys, {mib} MiB)");
        Err(RequestError::Full { what, next: FREE_SPACE_HINT.to_owned() })
    }
}

fn owner_of(namespace: &Arc<str>, key: &str) -> Option<(Arc<str>, Box<str>)> {
    key.starts_with(AGENT_KEY_PREFIX).then(|| (Arc::clone(namespace), partition_key(key).into()))
}
