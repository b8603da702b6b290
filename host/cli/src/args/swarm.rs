//! Arguments of `quorate swarm`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::swarm::check_swarm_name;

use super::strings::{Name, Text};
use super::value::{self, MILLISECOND};

/// Parses the name of a swarm.
pub(crate) fn swarm_name(text: &str) -> Result<Name, String> {
    check_swarm_name(text).map_err(|error| error.to_string())?;
    Ok(Name::from(text.to_owned()))
}

#[derive(Debug, Subcommand)]
pub(crate) enum SwarmCommand {
    /// List swarms with their size and leader. With --namespace, list only that namespace.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate swarm ls")]
    Ls {
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// List a swarm's members and their status.
    #[command(after_help = "\
Examples:
  quorate swarm members reviewers")]
    Members {
        /// The swarm.
        #[arg(value_parser = swarm_name)]
        swarm: Name,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Add agents to a swarm. The first member creates the swarm.
    #[command(after_help = "\
Examples:
  quorate swarm join reviewers echo-1 a7")]
    Join(MembersArgs),
    /// Remove agents from a swarm. The swarm ends with its last member.
    #[command(after_help = "\
Examples:
  quorate swarm leave reviewers echo-1")]
    Leave(MembersArgs),
    /// Deliver a message to every live member, at most once.
    #[command(after_help = "\
Examples:
  quorate swarm broadcast reviewers --input reload
  quorate swarm broadcast reviewers --input status --replies --deadline 2s
  quorate swarm broadcast reviewers --file question.json --first 3")]
    Broadcast(BroadcastArgs),
    /// Show a swarm's leader and its fencing token, or watch them.
    #[command(after_help = "\
Examples:
  quorate swarm leader reviewers
  quorate swarm leader reviewers --watch

`quorate call --leader reviewers` calls the leader.")]
    Leader {
        /// The swarm.
        #[arg(value_parser = swarm_name)]
        swarm: Name,
        /// Print the leader again after each change, until interrupted.
        #[arg(short, long)]
        watch: bool,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long, conflicts_with = "watch")]
        stale: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// The swarm.
    #[arg(value_parser = swarm_name)]
    pub(crate) swarm: Name,
    /// The agents, by id or name.
    #[arg(required = true)]
    pub(crate) agents: Vec<Name>,
}

#[derive(Debug, Args)]
pub(crate) struct BroadcastArgs {
    /// The swarm.
    #[arg(value_parser = swarm_name)]
    pub(crate) swarm: Name,
    /// Message body, as text. The same as --input.
    #[arg(group = "content")]
    pub(crate) message: Option<Text>,
    /// Message body, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<Text>,
    /// Read the message body from a file (`-` for stdin).
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Media type of the body.
    #[arg(long, default_value = "application/octet-stream")]
    pub(crate) content_type: Text,
    /// Capability to invoke. Without it, the members that have several are left out.
    #[arg(short, long)]
    pub(crate) capability: Option<Name>,
    /// Wait for the members' replies, and print them.
    #[arg(long)]
    pub(crate) replies: bool,
    /// Wait for only the first N successful replies.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) first: Option<u32>,
    /// Time for the members to run the message and reply. Defaults to 10s, or to just under
    /// --timeout. A bare number is milliseconds.
    #[arg(
        long, visible_alias = "deadline", value_name = "DURATION",
        value_parser = value::duration(MILLISECOND, MILLISECOND..=Duration::from_millis(DEADLINE_MS_MAX))
    )]
    pub(crate) deadline_ms: Option<Duration>,
    /// Send to the members that the node knows, without checking that they are the latest.
    #[arg(long)]
    pub(crate) stale: bool,
}
