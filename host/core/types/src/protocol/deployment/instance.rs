//! The settings of a deployment that each of its instances gets, and their limits.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::DeploymentSpec;
use crate::error::RequestError;
use crate::id::Digest;

/// The path of an instance's private directory.
pub const TMP_PATH: &str = "/tmp";

/// All arguments together, with one more byte for each. Every node holds them in memory.
const ARGS_BYTES_MAX: usize = 32 << 10;
/// A 32-bit instance can address no more.
const MEMORY_BYTES: RangeInclusive<u64> = 1 << 20..=4 << 30;
/// Each mount costs every instance a file descriptor.
const MOUNTS_MAX: usize = 8;
const MOUNT_PATH_BYTES_MAX: usize = 255;

/// A folder that the cluster stores for a deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Mount {
    /// The blob with an uncompressed tar archive of the folder's files and directories.
    pub digest: Digest,
    /// Whether each instance gets a private copy that it may change.
    #[serde(default)]
    pub writable: bool,
}

impl Mount {
    /// Creates a mount of the archive in this blob.
    pub const fn new(digest: Digest, writable: bool) -> Self {
        Self { digest, writable }
    }
}

fn check_mount_path(path: &str) -> Result<(), RequestError> {
    let is_name = |name: &str| !["", ".", ".."].contains(&name) && !name.contains(char::is_control);
    let is_normal =
        path == "/" || path.strip_prefix('/').is_some_and(|it| it.split('/').all(is_name));
    require(path.len() <= MOUNT_PATH_BYTES_MAX, || {
        format!("the path of a mount must have at most {MOUNT_PATH_BYTES_MAX} bytes")
    })?;
    require(is_normal, || {
        format!(
            "cannot mount at {path:?}; give an absolute path without `.` or `..`, such as /data"
        )
    })
}

fn require(holds: bool, reason: impl FnOnce() -> String) -> Result<(), RequestError> {
    if holds { Ok(()) } else { Err(RequestError::Invalid(reason())) }
}

impl DeploymentSpec {
    /// Whether both give an instance the same arguments, files, limits and rules for its output.
    pub fn has_instance_settings_of(&self, other: &Self) -> bool {
        self.args == other.args
            && self.mounts == other.mounts
            && self.tmp_bytes == other.tmp_bytes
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

        require(self.mounts.len() <= MOUNTS_MAX, || {
            format!("too many mounts: {}; the limit is {MOUNTS_MAX}", self.mounts.len())
        })?;
        self.mounts.keys().try_for_each(|path| check_mount_path(path))?;

        if let Some(bytes) = self.memory_bytes {
            require(MEMORY_BYTES.contains(&bytes), || {
                format!("the memory limit is {bytes} bytes; it must be from 1 MiB to 4 GiB")
            })?;
        }
        Ok(())
    }
}
