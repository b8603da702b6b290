//! The settings of an agent's instances, which `agent deploy` and `plugin run` share.

use clap::{Args, value_parser};
use quorate_types::parse::{self, ParseError};

use super::strings::Text;

#[derive(Debug, Args)]
pub(crate) struct InstanceArgs {
    /// Command-line argument of the program. Repeatable.
    #[arg(long = "arg", value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) args: Vec<Text>,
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
