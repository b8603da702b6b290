//! The binary under test.

use std::ffi::OsStr;
use std::fmt;
use std::ops::Deref;
use std::path::Path;
use std::sync::LazyLock;

/// The binary in `QUORATE_PROGRAM` if that is set, and otherwise the one that cargo built.
pub(crate) const QUORATE: &BinaryPath = &BinaryPath;

/// A path that is chosen at run time, and can be passed wherever a `&str` or a `&Path` can.
pub(crate) struct BinaryPath;

impl BinaryPath {
    pub(crate) fn as_str(&self) -> &'static str {
        static PATH: LazyLock<String> = LazyLock::new(|| {
            std::env::var("QUORATE_PROGRAM")
                .unwrap_or_else(|_unset| env!("CARGO_BIN_EXE_quorate").to_owned())
        });
        &PATH
    }
}

impl Deref for BinaryPath {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<OsStr> for BinaryPath {
    fn as_ref(&self) -> &OsStr {
        OsStr::new(self.as_str())
    }
}

impl AsRef<Path> for BinaryPath {
    fn as_ref(&self) -> &Path {
        Path::new(self.as_str())
    }
}

impl fmt::Display for BinaryPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}
