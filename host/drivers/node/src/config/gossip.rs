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
    /// The number of peers to which this node sends or relays each write.
    pub fanout: usize,
    /// The number of hops that this node's writes travel.
    pub ttl: u8,
    /// The time between two rounds of anti-entropy, milliseconds.
    #[serde(deserialize_with = "parse::de::millis")]
    pub interval_ms: u64,
    /// The number of keys at which this node rejects new ones.
    pub max_keys: usize,
    /// The memory at which this node rejects writes.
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
