//! Arguments of `quorate session`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use quorate_types::TaskId;
use quorate_types::session::SessionSettings;

use super::queue::PageArgs;
use super::strings::{Key, Name, Text};
use super::task::{EventRange, OneOffArgs, TaskArgs};
use super::value::{self, SECOND, millis};

#[derive(Debug, Subcommand)]
pub(crate) enum SessionCommand {
    /// Send a message, and print the id of its turn. A session exists from its first message.
    ///
    /// The turn is a task, which runs after the session's earlier turns have ended.
    #[command(after_help = "\
Examples:
  quorate session send chat customer-42 --input hello --wait
  quorate session send chat customer-42 --file message.json --idle-expiry 24h
  quorate session send chat customer-42 --input remind --delay 1h")]
    Send(Box<SendArgs>),
    /// List sessions, ordered by capability and name.
    #[command(visible_alias = "list")]
    #[command(after_help = "Examples:\n  quorate session ls\n  quorate session ls -c chat")]
    Ls {
        /// List only the sessions of this capability.
        #[arg(short, long)]
        capability: Option<Name>,
        /// List only the sessions whose name contains this text, ignoring case.
        #[arg(long, value_name = "TEXT")]
        search: Option<Key>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a session with its state, its recent turns and the signals that it awaits.
    #[command(after_help = "\
Examples:
  quorate session get chat customer-42
  quorate session get chat customer-42 --key history")]
    Get {
        #[command(flatten)]
        session: SessionName,
        /// Print only the value of this key of the state, byte for byte.
        #[arg(short, long)]
        key: Option<Key>,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Print the events of a session's turns, one per line, until interrupted.
    #[command(after_help = "\
Examples:
  quorate session watch chat customer-42
  quorate session watch chat customer-42 --no-follow -o jsonl")]
    Watch {
        #[command(flatten)]
        session: SessionName,
        #[command(flatten)]
        range: EventRange,
    },
    /// Send a signal to the current turn. Exits 4 unless that turn awaits it.
    #[command(after_help = "\
Examples:
  quorate session signal chat customer-42 approve
  quorate session signal chat customer-42 approve --input true --turn t0000000000000001")]
    Signal(SignalArgs),
    /// Stop the current turn. Its interruptible steps are aborted, and the others finish.
    #[command(after_help = "\
Examples:
  quorate session stop chat customer-42
  quorate session stop chat customer-42 --turn t0000000000000001")]
    Stop {
        #[command(flatten)]
        session: SessionName,
        /// Stop this turn, and no other if it has ended.
        #[arg(long, value_name = "ID")]
        turn: Option<TaskId>,
    },
    /// Change a session's idle expiry or event retention.
    #[command(after_help = "\
Examples:
  quorate session set chat customer-42 --idle-expiry 24h --event-retention 1h
  quorate session set chat customer-42 --idle-expiry 0")]
    #[command(group(
        ArgGroup::new("change").args(["idle_expiry", "event_retention"]).required(true).multiple(true)
    ))]
    Set {
        #[command(flatten)]
        session: SessionName,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Delete a session with its state, its events, and its turns with their descendants.
    #[command(visible_alias = "delete")]
    #[command(after_help = "Example:\n  quorate session rm chat customer-42")]
    Rm {
        #[command(flatten)]
        session: SessionName,
        /// Cancel unfinished turns and descendants. Without this flag, they make the command exit 4.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SessionName {
    /// Capability of the agents that run the turns.
    pub(crate) capability: Name,
    /// Session name.
    pub(crate) name: Key,
}

#[derive(Debug, Args)]
#[command(mut_args(|arg| match arg.get_id().as_str() {
    "capabilities" => arg
        .required_unless_present("capability")
        .help("Further capability that the agent must have. Repeatable"),
    "queue_timeout" => arg
        .help("Make the turn a dead letter if no agent has taken it this long after it becomes current"),
    // The cluster refuses a turn that compares results.
    "deterministic" | "byzantine" => arg.hide(true),
    _ => arg,
}))]
pub(crate) struct SendArgs {
    #[command(flatten)]
    pub(crate) session: SessionName,
    #[command(flatten)]
    pub(crate) task: TaskArgs,
    #[command(flatten)]
    pub(crate) once: OneOffArgs,
    #[command(flatten)]
    pub(crate) settings: SettingsArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SignalArgs {
    #[command(flatten)]
    pub(crate) session: SessionName,
    /// Signal name.
    pub(crate) signal: Name,
    /// Signal value, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<Text>,
    /// Read the value from a file (`-` for stdin). A value over 64 KiB is stored as a blob.
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Signal only this turn, so that a repeated command cannot reach the next one.
    #[arg(long, value_name = "ID")]
    pub(crate) turn: Option<TaskId>,
}

#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// Delete the session once it has had no unfinished turn for this long. A new session has 0,
    /// which means never.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, ..))]
    idle_expiry: Option<Duration>,
    /// Keep the session's events for this long. A new session has 0, which means as long as the
    /// session.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, ..))]
    event_retention: Option<Duration>,
}

impl SettingsArgs {
    /// The flags' settings, and those of `base` where a flag is absent.
    pub(crate) fn over(&self, base: SessionSettings) -> SessionSettings {
        let idle_ms = self.idle_expiry.map(millis).or(base.idle_ms);
        let events_ms = self.event_retention.map(millis).or(base.events_ms);
        SessionSettings::new(idle_ms, events_ms)
    }
}
