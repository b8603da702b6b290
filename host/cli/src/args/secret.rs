//! Arguments of `quorate secret`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::strings::Sensitive;

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Create a secret or replace its value. No command shows the value again.
    ///
    /// An agent that is deployed with `--secret NAME` reads the value as the environment variable
    /// NAME. The command waits until the replicas of such deployments have the new value.
    #[command(after_help = "\
Examples:
  printenv API_KEY | quorate secret set API_KEY
  quorate secret set TLS_KEY --file key.pem")]
    Set(SecretSetArgs),
    /// List the namespace's secrets and the deployments that use them.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate secret ls")]
    Ls {
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Remove a secret that no deployment uses.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate secret rm API_KEY")]
    Rm {
        /// Secret name.
        name: Sensitive,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SecretSetArgs {
    /// Secret name: letters, digits and `_`.
    pub(crate) name: Sensitive,
    /// The value, which the shell's history and the process list then show. Defaults to standard
    /// input, as does `-`.
    pub(crate) value: Option<Sensitive>,
    /// Read the value from a file, or with `-` from standard input. A single line loses its line
    /// ending.
    #[arg(short, long, value_name = "FILE", conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
    /// Return once the change is committed, without waiting for the replicas.
    #[arg(long)]
    pub(crate) no_wait: bool,
}
