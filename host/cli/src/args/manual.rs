//! The arguments of `quorate completion` and `quorate man`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  source <(quorate completion bash)
  quorate completion zsh > ~/.zfunc/_quorate
  quorate completion fish > ~/.config/fish/completions/quorate.fish")]
pub(crate) struct CompletionArgs {
    /// The shell that will load the script.
    #[arg(value_enum)]
    pub(crate) shell: Shell,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quorate man ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Directory for the pages. It is created if it does not exist.
    pub(crate) dir: PathBuf,
}
