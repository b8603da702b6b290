//! The limits on unfinished tasks.

use quorate_ledger::TaskLimits;
use serde::Deserializer;

use super::NodeConfig;

pub(super) const fn open_default() -> u64 {
    TaskLimits::DEFAULT.open_max
}

pub(super) const fn open_bytes_default() -> u64 {
    TaskLimits::DEFAULT.open_bytes_max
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

    /// Returns the limits unless they are the defaults, which a later release may raise.
    pub(crate) fn custom_task_limits(&self) -> Option<TaskLimits> {
        Some(self.task_limits()).filter(|limits| *limits != TaskLimits::DEFAULT)
    }

    pub(super) fn check_task_limits(&self) -> Result<(), String> {
        let reason = if self.cluster.open_tasks_max == 0 {
            "cluster.open_tasks_max must be at least 1"
        } else if self.cluster.open_tasks_bytes < 1 << 20 {
            "cluster.open_tasks_mib must be at least 1 MiB"
        } else {
            return Ok(());
        };
        Err(reason.to_owned())
    }
}
