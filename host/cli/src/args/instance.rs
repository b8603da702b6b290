//! The settings of an agent's instances, which `agent deploy` and `plugin run` share.

use std::path::PathBuf;

use clap::{Args, value_parser};
use quorate_types::parse::{self, ParseError};

use super::strings::Text;
use super::value::expand_home;

#[derive(Debug, Args)]
pub(crate) struct InstanceArgs {
    /// Command-line argument of the program. Repeatable.
    #[arg(long = "arg", value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) args: Vec<Text>,
    /// Show a read-only copy of a local folder at PATH. With `:rw`, each instance gets a private
    /// copy that it may change. Repeatable.
    #[arg(long = "mount", value_name = "FOLDER:PATH[:rw]", value_parser = MountArg::parse)]
    pub(crate) mounts: Vec<MountArg>,
    /// Space that each instance may fill in /tmp and its writable mounts. Defaults to 64MiB. A bare
    /// number is MiB, and 0 removes /tmp.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes)]
    pub(crate) tmp_size: Option<u64>,
    /// Memory limit of each instance, such as 512MiB. Defaults to 64MiB, and to 256MiB for a large
    /// component. A bare number is MiB.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes)]
    pub(crate) memory: Option<u64>,
    /// Further exit status with which a command succeeds. Repeatable.
    #[arg(long = "success-status", value_name = "STATUS", value_delimiter = ',')]
    #[arg(value_parser = value_parser!(u8))]
    pub(crate) success_statuses: Vec<u8>,
    /// Send a program's output to its caller as it is written. A call is not retried once its
    /// output has begun.
    #[arg(long)]
    pub(crate) stream_output: bool,
}

/// Parses a size whose bare unit is MiB, as bytes.
fn mebibytes(text: &str) -> Result<u64, ParseError> {
    parse::size_with_unit(text, 1 << 20)
}

#[derive(Clone, Debug)]
pub(crate) struct MountArg {
    pub(crate) folder: PathBuf,
    pub(crate) path: String,
    pub(crate) is_writable: bool,
}

impl MountArg {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (pair, is_writable) = match text.rsplit_once(':') {
            Some((pair, mode)) if mode.eq_ignore_ascii_case("rw") => (pair, true),
            Some((pair, mode)) if mode.eq_ignore_ascii_case("ro") => (pair, false),
            Some(_) | None => (text, false),
        };

        // Wasmtime's `--dir` has two colons.
        let (folder, path) = pair
            .rsplit_once("::")
            .or_else(|| pair.rsplit_once(':'))
            .filter(|(folder, path)| !folder.is_empty() && path.starts_with('/'))
            .filter(|(_folder, path)| !path.contains([',', ':']) && path.trim() == *path)
            .ok_or(
                "expected a folder and an absolute path, such as ./assets:/data or ./db:/db:rw",
            )?;
        let path = format!("/{}", path.trim_matches('/'));
        Ok(Self { folder: expand_home(folder.into())?, path, is_writable })
    }
}
