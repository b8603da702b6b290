//! Timing, compaction and the openraft settings that safety and liveness depend on.
//!
//! openraft's defaults may change with a release, so every relevant setting is explicit, asserted
//! and tested.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

/// Trades failure detection speed against tolerance of network jitter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Heartbeat 50 ms, election 150–300 ms.
    #[default]
    Default,
    /// One rack: heartbeat 20 ms, election 60–120 ms. A quorum answers within 36 ms.
    Lan,
    /// Several sites: heartbeat 300 ms, election 1–2 s. A quorum must answer within 300 ms.
    Wan,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    heartbeat_ms: u64,
    reply_timeout_ms: u64,
    election_min_ms: u64,
    election_max_ms: u64,
}

impl Timing {
    const fn new(heartbeat_ms: u64, election_min_ms: u64, election_max_ms: u64) -> Self {
        // A follower survives the loss of one heartbeat without campaigning.
        assert!(election_min_ms >= 3 * heartbeat_ms);
        assert!(election_max_ms >= 2 * election_min_ms, "candidates must rarely collide");
        Self { heartbeat_ms, reply_timeout_ms: heartbeat_ms, election_min_ms, election_max_ms }
    }

    /// A leader without a quorum for this long restarts its instance. If it can send but not
    /// receive, it would otherwise prevent elections indefinitely.
    pub(crate) const fn watchdog(self) -> Duration {
        let longest_twice = 2 * self.election_max_ms;
        Duration::from_millis(if longest_twice > 1_000 { longest_twice } else { 1_000 })
    }

    /// Timeout for an append. openraft's default, three quarters of its interval, is too short for
    /// a busy disk. Requests to a disconnected peer fail at once regardless.
    pub(crate) const fn append_timeout(self) -> Duration {
        Duration::from_millis(self.election_min_ms)
    }

    /// A leader whose oldest write has been unsynced for this long transfers leadership.
    pub(crate) const fn stall(self) -> Duration {
        Duration::from_millis(2 * self.election_max_ms)
    }

    pub(crate) const fn heartbeat(self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// Timeout for a heartbeat. openraft sends a follower one heartbeat at a time, so a lost one
    /// delays the next by this long.
    pub(crate) const fn reply_timeout(self) -> Duration {
        Duration::from_millis(self.reply_timeout_ms)
    }

    pub(crate) const fn election_max(self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }
}

impl Profile {
    pub(crate) const fn timing(self) -> Timing {
        const DEFAULT: Timing = Timing::new(50, 150, 300);
        // A busy machine can be late by more than a heartbeat.
        const LAN: Timing = Timing { reply_timeout_ms: 36, ..Timing::new(20, 60, 120) };
        const WAN: Timing = Timing::new(300, 1_000, 2_000);
        match self {
            Self::Default => DEFAULT,
            Self::Lan => LAN,
            Self::Wan => WAN,
        }
    }
}

/// Count-based log compaction limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Entries between snapshots. A state above 64 MiB allows more while its group is busy.
    pub entries_per_snapshot: u64,
    /// Entries retained after a snapshot covers them, so that a briefly disconnected follower can
    /// catch up from the log.
    pub entries_kept: u64,
}

impl Default for Compaction {
    /// A snapshot holds the whole state, including recent changes. At 40,000 entries per second,
    /// one per 50,000 entries costs a tenth of a busy node. Replaying 200,000 at startup takes two
    /// seconds.
    fn default() -> Self {
        Self { entries_per_snapshot: 200_000, entries_kept: 4_096 }
    }
}

/// Size-based log compaction limits, for logs with few but large entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSize {
    /// Bytes of entries between snapshots, with the same exception as `entries_per_snapshot`.
    pub bytes_per_snapshot: u64,
    /// Maximum bytes of entries retained after a snapshot covers them.
    pub bytes_kept: u64,
    /// Maximum bytes retained for a follower that is slow or receiving a snapshot. Beyond this the
    /// log is purged and the follower restarts from the next snapshot.
    pub bytes_held: u64,
}

impl Default for LogSize {
    /// Comparable to 200,000 typical entries of 256 B, so these limits affect only larger entries.
    fn default() -> Self {
        Self { bytes_per_snapshot: 64 << 20, bytes_kept: 16 << 20, bytes_held: 512 << 20 }
    }
}

/// Maximum entries in one append, and therefore in one write on a follower.
const APPEND_ENTRIES_MAX: u64 = 1_024;

/// Delay after a lost request. Long enough that a leader which receives nothing goes silent between
/// attempts and lets the others elect; the watchdog covers the remaining cases.
pub(crate) const BACKOFF: Duration = Duration::from_millis(200);

/// Timeout for one snapshot chunk, or for the final installation.
const SNAPSHOT_TIMEOUT_MS: u64 = 10_000;

/// Default snapshot rate limit in bytes per second: a fifth of one connection's throughput, which
/// leaves capacity for appends.
pub const SNAPSHOT_BYTES_PER_S: u64 = 64 << 20;

/// Interval at which an unanswered snapshot chunk is resent until its timeout.
pub(crate) const CHUNK_RETRY: Duration = Duration::from_millis(1_000);

pub(crate) fn openraft_config(
    name: String,
    profile: Profile,
    compaction: Compaction,
) -> Result<Arc<Config>, openraft::ConfigError> {
    let timing = profile.timing();
    let config = Config {
        cluster_name: name,
        heartbeat_interval: timing.heartbeat_ms,
        // An acknowledged append also serves as a heartbeat.
        heartbeat_min_interval: Some(timing.heartbeat_ms * 3 / 4),
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        // A restarted leader would campaign at once and without a pre-vote, which could depose its
        // successor. The watchdog also restarts a leader so that another node can lead.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(2 * timing.election_max_ms),
        allow_log_reversion: Some(false),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // `crate::compaction` triggers snapshots, because it also weighs their cost.
        snapshot_policy: SnapshotPolicy::Never,
        // It triggers all purges too, by size as well as by count.
        max_in_snapshot_log_to_keep: u64::MAX,
        // openraft treats a new learner within this lag as caught up.
        replication_lag_threshold: 2 * compaction.entries_per_snapshot,
        install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(profile: Profile) -> Arc<Config> {
        openraft_config("test".to_owned(), profile, Compaction::default()).unwrap()
    }

    #[test]
    fn production_config_never_restores_a_leader() {
        for profile in [Profile::Default, Profile::Lan, Profile::Wan] {
            let config = config(profile);
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.enable_pre_vote, Some(true));
            assert_eq!(config.allow_log_reversion, Some(false));
            let min_interval = config.heartbeat_min_interval.unwrap();
            let heartbeat_ms = profile.timing().heartbeat_ms;
            assert!(
                (heartbeat_ms / 2..heartbeat_ms).contains(&min_interval),
                "no heartbeat suppresses the next"
            );
            let probe = config.quorum_loss_probe_interval.unwrap();
            assert!(probe >= 2 * config.election_timeout_max, "{profile:?}");
            assert!(profile.timing().watchdog() >= 2 * profile.timing().election_max());
            assert!(profile.timing().watchdog() >= Duration::from_secs(1));
        }
    }

    #[test]
    fn compaction_limits_reach_openraft() {
        let compaction = Compaction { entries_per_snapshot: 100, entries_kept: 10 };
        let config = openraft_config("shard".to_owned(), Profile::Wan, compaction).unwrap();
        assert_eq!((&*config.cluster_name, config.max_payload_entries), ("shard", 1_024));
        assert_eq!(config.replication_lag_threshold, 200);
        assert_eq!(config.max_in_snapshot_log_to_keep, u64::MAX, "openraft starts no purge");
        assert_eq!(config.install_snapshot_timeout, 10_000);
        assert_eq!(Profile::Wan.timing().stall(), Duration::from_secs(4));
    }
}
