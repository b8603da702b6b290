//! The settings of one node. Nodes with different settings work together.

use std::time::Duration;

/// The settings of a node's gossip keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GossipConfig {
    /// The number of peers to which a node sends or relays each write.
    pub fanout: usize,
    /// The number of hops that a write travels. Anti-entropy serves the nodes beyond them.
    pub ttl: u8,
    /// The time between two rounds of anti-entropy.
    pub interval: Duration,
    /// The number of keys at which a node rejects its clients' new keys.
    pub keys_max: usize,
    /// The memory at which a node rejects its clients' writes, bytes.
    pub bytes_max: usize,
}

impl Default for GossipConfig {
    /// Three hops of eight reach 584 peers. The `swarms` benchmark compares other choices.
    fn default() -> Self {
        let interval = Duration::from_millis(200);
        Self { fanout: 8, ttl: 3, interval, keys_max: 250_000, bytes_max: 128 << 20 }
    }
}

/// A setting that is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("gossip.{key} must be {range}")]
pub struct ConfigError {
    key: &'static str,
    range: &'static str,
}

impl GossipConfig {
    /// Checks the range of each setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        let intervals = Duration::from_millis(10)..=Duration::from_secs(60);
        let rules = [
            ("fanout", "from 1 to 256", (1..=256).contains(&self.fanout)),
            ("ttl", "from 1 to 255", self.ttl >= 1),
            ("interval", "from 10 ms to 60 s", intervals.contains(&self.interval)),
            ("max_keys", "at least 1", self.keys_max >= 1),
            ("memory_mib", "at least 1", self.bytes_max >= 1 << 20),
        ];
        let broken = rules.into_iter().find(|(_key, _range, holds)| !holds);
        broken.map_or(Ok(()), |(key, range, _holds)| Err(ConfigError { key, range }))
    }

    /// The memory at which a node also refuses its peers' writes. Each side of a partition may have
    /// accepted `bytes_max`.
    pub(crate) const fn merged_bytes_max(&self) -> usize {
        self.bytes_max.saturating_mul(3)
    }
}
