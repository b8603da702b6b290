//! Arguments of `quorate blob`.

use std::path::PathBuf;

use clap::Subcommand;
use quorate_types::Digest;

#[derive(Debug, Subcommand)]
pub(crate) enum BlobCommand {
    /// Store a file of up to 64 MiB, and print its SHA-256.
    ///
    /// The cluster deletes the blob after an hour unless a task, a schedule or a key refers to it.
    /// With a namespace, that namespace's tokens and agents can read the blob at once.
    #[command(after_help = "\
Examples:
  quorate blob put model.bin
  tar c src | quorate blob put -")]
    Put {
        /// The file to store (`-` for stdin).
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Fetch a blob, verify its SHA-256, and write it to standard output or a file.
    #[command(after_help = "\
Examples:
  quorate blob get \"$sha256\" > model.bin
  quorate blob get \"$sha256\" --file model.bin")]
    Get {
        /// The blob's SHA-256, in hexadecimal.
        sha256: Digest,
        /// Write the blob to this file (`-` for stdout).
        #[arg(short, long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}
