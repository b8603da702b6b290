//! The settings of a deployment that each of its instances gets, and their limits.

use std::ops::RangeInclusive;

use super::DeploymentSpec;
use crate::error::RequestError;

/// All arguments together, with one more byte for each. Every node holds them in memory.
const ARGS_BYTES_MAX: usize = 32 << 10;
/// A 32-bit instance can address no more.
const MEMORY_BYTES: RangeInclusive<u64> = 1 << 20..=4 << 30;

fn require(holds: bool, reason: impl FnOnce() -> String) -> Result<(), RequestError> {
    if holds { Ok(()) } else { Err(RequestError::Invalid(reason())) }
}

impl DeploymentSpec {
    /// Whether both give an instance the same arguments, files, limits and rules for its output.
    pub fn has_instance_settings_of(&self, other: &Self) -> bool {
        self.args == other.args
            && self.memory_bytes == other.memory_bytes
            && self.success_statuses == other.success_statuses
            && self.stream_output == other.stream_output
    }

    /// Checks those settings against their limits.
    pub fn check_instance_settings(&self) -> Result<(), RequestError> {
        let args_bytes: usize = self.args.iter().map(|arg| arg.len() + 1).sum();
        require(args_bytes <= ARGS_BYTES_MAX, || {
            format!("the arguments have {args_bytes} bytes and the limit is {ARGS_BYTES_MAX}")
        })?;
        require(self.args.iter().all(|arg| !arg.contains('\0')), || {
            "an argument cannot contain a NUL character".to_owned()
        })?;

        if let Some(bytes) = self.memory_bytes {
            require(MEMORY_BYTES.contains(&bytes), || {
                format!("the memory limit is {bytes} bytes; it must be from 1 MiB to 4 GiB")
            })?;
        }
        Ok(())
    }
}
