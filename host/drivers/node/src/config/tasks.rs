//! The limits on unfinished tasks, and on the data that can move to disk.

use quorate_kernel::ArchiveLimits;
use quorate_ledger::TaskLimits;
use serde::Deserializer;

use super::NodeConfig;

pub(super) const fn open_default() -> u64 {
    TaskLimits::DEFAULT.open_max
}

pub(super) const fn open_bytes_default() -> u64 {
    TaskLimits::DEFAULT.open_bytes_max
}

pub(super) const fn completed_bytes_default() -> u64 {
    ArchiveLimits::DEFAULT.memory_bytes
}

pub(super) const fn archived_default() -> u64 {
    ArchiveLimits::DEFAULT.tasks_max
}

pub(super) const fn sessions_bytes_default() -> u64 {
    ArchiveLimits::DEFAULT.session_bytes
}

/// Reads a size whose bare unit is MiB, as bytes.
pub(super) fn mib_as_bytes<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    super::values::mib_as_bytes(input).map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX))
}

impl NodeConfig {
    pub(crate) const fn task_limits(&self) -> TaskLimits {
        TaskLimits {
            open_max: self.cluster.open_tasks_max,
            open_bytes_max: self.cluster.open_tasks_bytes,
        }
    }

    pub(crate) const fn archive_limits(&self) -> ArchiveLimits {
        ArchiveLimits {
            memory_bytes: self.cluster.completed_tasks_bytes,
            tasks_max: self.cluster.archived_tasks_max,
            session_bytes: self.cluster.sessions_bytes,
        }
    }

    /// Returns the limits unless they are the defaults, which a later release may raise.
    pub(crate) fn custom_task_limits(&self) -> Option<TaskLimits> {
        Some(self.task_limits()).filter(|limits| *limits != TaskLimits::DEFAULT)
    }

    pub(crate) fn custom_archive_limits(&self) -> Option<ArchiveLimits> {
        // Each leader applies its own limit for sessions, so the servers need not agree on it.
        let session_bytes = ArchiveLimits::DEFAULT.session_bytes;
        Some(ArchiveLimits { session_bytes, ..self.archive_limits() })
            .filter(|limits| *limits != ArchiveLimits::DEFAULT)
    }

    pub(super) fn check_task_limits(&self) -> Result<(), String> {
        let reason = if self.cluster.open_tasks_max == 0 {
            "cluster.open_tasks_max must be at least 1"
        } else if self.cluster.open_tasks_bytes < 1 << 20 {
            "cluster.open_tasks_mib must be at least 1 MiB"
        } else if !(1 << 10..=128 << 20).contains(&self.cluster.completed_tasks_bytes) {
            // The rest of the ledger's 256 MiB is for a burst, and for dead letters.
            "cluster.completed_tasks_mib must be from 1 KiB to 128 MiB"
        } else if self.cluster.archived_tasks_max == 0 {
            "cluster.archived_tasks_max must be at least 1"
        } else if !(1 << 10..=128 << 20).contains(&self.cluster.sessions_bytes) {
            // Sessions must begin to move well before their events reach the shard's 256 MiB.
            "cluster.sessions_mib must be from 1 KiB to 128 MiB"
        } else {
            return Ok(());
        };
        Err(reason.to_owned())
    }
}
