//! The arguments of `quorate agent install-runner`.

use std::path::PathBuf;

use clap::Args;

use crate::plugin::runner::Runner;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate agent install-runner
  quorate agent install-runner python --namespace shop
  quorate agent install-runner --save ./runners
  quorate agent install-runner --from ./runners")]
pub(crate) struct InstallRunnerArgs {
    /// Languages of the code. Defaults to all.
    #[arg(value_name = "LANGUAGE", value_enum)]
    pub(crate) languages: Vec<Runner>,
    /// Write the runners to this folder, so that you can sign them, and deploy nothing.
    #[arg(long, value_name = "DIR")]
    pub(crate) save: Option<PathBuf>,
    /// Deploy the runners that --save has written to this folder, and build nothing.
    #[arg(long, value_name = "DIR", conflicts_with = "save")]
    pub(crate) from: Option<PathBuf>,
}
