//! Arguments of `quorate apply`, `export` and `namespace`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::queue::PageArgs;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate apply -f setup.toml --dry-run
  quorate apply -f setup.toml --prune")]
pub(crate) struct ApplyArgs {
    /// Setup file in TOML, or a folder with a `setup.toml` (`-` for stdin).
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Check the file and print the differences, but change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Also remove what the file does not list, in the namespaces that the file names.
    #[arg(long)]
    pub(crate) prune: bool,
    /// Return once the changes are committed, without waiting for the replicas.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate export prod
  quorate export shop --namespace shop --force")]
pub(crate) struct ExportArgs {
    /// Folder in which to write `setup.toml` and `setup-files`.
    #[arg(default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Replace the `setup.toml` and `setup-files` of an earlier export.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List the namespaces that are in use, and count what is in each.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate namespace ls")]
    Ls(PageArgs),
}
