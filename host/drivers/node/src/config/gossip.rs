//! The `[gossip]` table.

use std::time::Duration;

use quorate_runtime::gossip::GossipConfig;
use quorate_types::parse;
use serde::Deserialize;

use super::values;

/// `[gossip]`
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default)]
pub struct GossipSection {
    /// The number of peers to which this node sends or relays each write, 1 to 256. Default: `8`.
    pub fanout: usize,
    /// The number of hops that this node's writes travel, 1 to 255. Anti-entropy serves the nodes
    /// beyond them. Default: `3`.
    pub ttl: u8,
    /// The time between two rounds of anti-entropy, 10 ms to 60 s. Default: `"200ms"`.
    #[serde(deserialize_with = "parse::de::millis")]
    pub interval_ms: u64,
    /// The number of keys at which this node rejects new ones. Default: `250000`.
    pub max_keys: usize,
    /// The memory at which this node rejects writes, at least 1 MiB. Writes from other nodes may
    /// take three times as much. Use the same value on every node. Default: `"128MiB"`.
    #[serde(rename = "memory_mib", deserialize_with = "values::mib_as_bytes")]
    pub memory_bytes: usize,
}

impl Default for GossipSection {
    fn default() -> Self {
        let GossipConfig { fanout, ttl, interval, keys_max, bytes_max } = GossipConfig::default();
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        Self { fanout, ttl, interval_ms, max_keys: keys_max, memory_bytes: bytes_max }
    }
}

impl GossipSection {
    pub(crate) const fn config(&self) -> GossipConfig {
        GossipConfig {
            fanout: self.fanout,
            ttl: self.ttl,
            interval: Duration::from_millis(self.interval_ms),
            keys_max: self.max_keys,
            bytes_max: self.memory_bytes,
        }
    }
}
