//! Arguments of `quorate queue`.

use clap::{Args, Subcommand};

use super::strings::{Name, Text};

#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List the queues that have tasks or are paused, with their depth and oldest waiting task.
    #[command(visible_alias = "list")]
    #[command(after_help = "Examples:\n  quorate queue ls\n  quorate queue ls -n team -o json")]
    Ls(PageArgs),
    /// Stop leasing a queue's tasks. Running tasks finish, and new tasks are still accepted.
    #[command(after_help = "Example:\n  quorate queue pause mail")]
    Pause {
        /// Queue name.
        name: Name,
    },
    /// Lease a paused queue's tasks again.
    #[command(after_help = "Example:\n  quorate queue resume mail")]
    Resume {
        /// Queue name.
        name: Name,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PageArgs {
    /// Maximum number of rows to list.
    #[arg(short, long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
    /// Continue from the cursor printed after the previous page.
    #[arg(long)]
    pub(crate) cursor: Option<Text>,
    /// Read the node's local state without contacting the leader. May be out of date.
    #[arg(long)]
    pub(crate) stale: bool,
}
