//! Command-line definitions. Doc comments on commands and fields become the `--help` text, and the
//! help of every leaf command ends with examples.

pub(crate) mod bft;
pub(crate) mod cluster;
pub(crate) mod kv;
pub(crate) mod plugin;
pub(crate) mod policy;
pub(crate) mod run;
pub(crate) mod sim;

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_types::{AgentId, TaskId, TaskState};

use self::bft::{BftCommand, DecideArgs};
use self::cluster::{ClusterCommand, MemberCommand};
use self::kv::{ElectArgs, KvCommand, LockArgs};
use self::plugin::PluginCommand;
use self::policy::PolicyCommand;
use self::run::{DemoArgs, DevArgs, NodeCommand, StorageCommand};
use self::sim::SimCommand;
use crate::output::Format;

static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (commit {})", env!("CARGO_PKG_VERSION"), quorate_sim::COMMIT));

/// A fault-tolerant coordination runtime for agents, tasks, calls and keys.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version = VERSION.as_str(),
    propagate_version = true,
    arg_required_else_help = true,
    after_help = "\
Examples:
  quorate demo                              Run a sample job through failures and verify it
  quorate dev                               Start a local cluster
  quorate task submit -c echo -i hello      Submit a task
  quorate plugin new crier --world agent    Create an agent; `quorate dev --plugin crier` runs it
  quorate call shout --input hello          Call that agent's `shout` capability

Exit codes: 0 ok, 1 failed, 2 usage, 3 not found, 4 conflict, 5 denied, 6 no quorum or timeout,
7 check failed."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Flags that every command accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Node API URLs, comma-separated. The CLI fails over between them.
    #[arg(long, global = true, env = "QUORATE_URL", value_delimiter = ',', value_name = "URL")]
    pub(crate) url: Vec<String>,
    /// API token of the cluster.
    #[arg(long, global = true, env = "QUORATE_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// Namespace of tasks, agents, keys and locks.
    #[arg(short, long, global = true, env = "QUORATE_NAMESPACE", default_value = "default")]
    pub(crate) namespace: String,
    /// Output format.
    #[arg(short, long, global = true, env = "QUORATE_OUTPUT", value_enum, default_value = "table")]
    pub(crate) output: Format,
    /// Request timeout, in seconds.
    #[arg(
        long, global = true, env = "QUORATE_TIMEOUT", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=300), value_name = "SECONDS"
    )]
    pub(crate) timeout: u64,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Submit, inspect and cancel durable tasks.
    #[command(subcommand)]
    Task(TaskCommand),
    /// Call an agent and print its reply.
    Call(CallArgs),
    /// Read, write and watch keys, and manage leases.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Run a command while holding a lock.
    Lock(LockArgs),
    /// Campaign in a leader election, or observe one.
    Elect(ElectArgs),
    /// List, upgrade, roll back and remove agents.
    #[command(subcommand)]
    Agent(AgentCommand),
    /// Apply, compare and roll back load-balancing policies.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Create, build, test, sign and publish plugins.
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Check, reconfigure, back up and restore the cluster.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, add, remove and replace cluster members.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Stream cluster events in log order until interrupted.
    Events(EventsArgs),
    /// Read the audit log of changes and denied requests.
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Propose a value to the council for a Byzantine fault tolerant decision.
    Decide(DecideArgs),
    /// Manage the council (the BFT validator set), and list or verify its decisions.
    #[command(subcommand)]
    Bft(BftCommand),
    /// Run a node, or create its key.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Run a local cluster until interrupted.
    Dev(DevArgs),
    /// Run a sample job on a local cluster, kill the leader, swap the policy and verify the
    /// results.
    Demo(DemoArgs),
    /// Run deterministic simulations of a cluster or a policy.
    #[command(subcommand)]
    Sim(SimCommand),
    /// Inspect or verify a stopped node's data directory.
    #[command(subcommand)]
    Storage(StorageCommand),
}

impl Command {
    /// The commands to suggest after a not-found or conflict error.
    pub(crate) const fn list_hint(&self) -> &'static str {
        match self {
            Self::Task(_) => "`quorate task ls`",
            Self::Kv(_) => "`quorate kv ls PREFIX/`, `quorate kv lease ls`",
            Self::Lock(_) => "`quorate lock ls`",
            Self::Elect(_) => "`quorate elect ls`",
            Self::Agent(_) | Self::Call(_) => "`quorate agent ls`",
            Self::Policy(_) => "`quorate policy ls`, `quorate policy history`, `quorate plugin ls`",
            Self::Plugin(_) => "`quorate plugin ls`",
            Self::Decide(_) | Self::Bft(_) => "`quorate bft status`, `quorate bft ls`",
            Self::Cluster(_)
            | Self::Member(_)
            | Self::Events(_)
            | Self::Audit(_)
            | Self::Node(_)
            | Self::Dev(_)
            | Self::Demo(_)
            | Self::Sim(_)
            | Self::Storage(_) => "`quorate cluster status`",
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Submit a task. Returns once a quorum has stored it on disk.
    #[command(after_help = "\
Examples:
  quorate task submit --capability echo --input hello
  quorate task submit --capability index --file main.rs --key main.rs --wait
  quorate task submit --spec task.json
  producer | quorate task submit --capability echo --file -")]
    Submit(SubmitArgs),
    /// List tasks, ordered by id.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate task ls --state queued
  quorate task ls --queue default --limit 500 -o jsonl")]
    Ls(TaskLsArgs),
    /// Show a task and its result.
    #[command(after_help = "Example:\n  quorate task get t0000000000000001 -o json")]
    Get {
        /// Task id.
        id: TaskId,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Show the progress that a task's agent has reported.
    #[command(after_help = "Example:\n  quorate task progress t0000000000000001")]
    Progress {
        /// Task id.
        id: TaskId,
    },
    /// Explain a task's routing: the policy, the candidates and the agent chosen for each attempt.
    #[command(after_help = "Example:\n  quorate task why t0000000000000001")]
    Why {
        /// Task id.
        id: TaskId,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Follow a task until it ends. Exits 1 unless it completes.
    #[command(after_help = "Example:\n  quorate task watch t0000000000000001")]
    Watch {
        /// Task id.
        id: TaskId,
    },
    /// Cancel a task. A result that arrives later is rejected.
    #[command(after_help = "Example:\n  quorate task cancel t0000000000000001")]
    Cancel {
        /// Task id.
        id: TaskId,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SubmitArgs {
    /// Capability that the agent must have. Repeat to require several.
    #[arg(short, long = "capability", required_unless_present = "spec")]
    pub(crate) capabilities: Vec<String>,
    /// Task input, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<String>,
    /// Read the input from a file (`-` for stdin). Input over 64 KiB is stored as a blob.
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Read the whole task from a JSON file (`-` for stdin), in the format of POST /v1/tasks.
    #[arg(
        long, value_name = "FILE",
        conflicts_with_all = [
            "capabilities", "content", "queue", "priority", "key", "labels", "content_type", "deterministic"
        ]
    )]
    pub(crate) spec: Option<PathBuf>,
    /// Queue name.
    #[arg(short, long, default_value = "default")]
    pub(crate) queue: String,
    /// Priority from 0 to 9. Higher runs first.
    #[arg(short, long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(0..=9))]
    pub(crate) priority: u8,
    /// Idempotency key. Resubmitting the same task with the same key returns the existing task.
    #[arg(short, long)]
    pub(crate) key: Option<String>,
    /// Label to attach. Repeatable.
    #[arg(short, long = "label", value_parser = parse_label, value_name = "NAME=VALUE")]
    pub(crate) labels: Vec<(String, String)>,
    /// Media type of the input.
    #[arg(long, default_value = "application/octet-stream")]
    pub(crate) content_type: String,
    /// Declare that every honest agent returns a byte-identical result.
    #[arg(long)]
    pub(crate) deterministic: bool,
    /// Tolerate N Byzantine nodes by requiring N+1 matching results.
    #[arg(
        long, alias = "liars", value_name = "N", default_value_t = 0, requires = "deterministic",
        value_parser = clap::value_parser!(u8).range(0..=5)
    )]
    pub(crate) byzantine: u8,
    /// Follow the task until it ends. Exits 1 unless it completes.
    #[arg(short, long)]
    pub(crate) wait: bool,
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| "expected NAME=VALUE".to_owned())
}

#[derive(Debug, Args)]
pub(crate) struct TaskLsArgs {
    /// List only tasks in this state.
    #[arg(short, long, value_enum)]
    pub(crate) state: Option<TaskStateArg>,
    /// List only tasks in this queue.
    #[arg(short, long)]
    pub(crate) queue: Option<String>,
    /// Maximum number of tasks to list.
    #[arg(short, long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
    /// Continue from the cursor printed after the previous page.
    #[arg(long)]
    pub(crate) cursor: Option<String>,
    /// Read the node's local state without contacting the leader. May be out of date.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum TaskStateArg {
    /// Waiting for an agent.
    Queued,
    /// Assigned to an agent.
    Leased,
    /// Failed, and waiting for the next attempt.
    Retrying,
    /// Finished successfully.
    Completed,
    /// Out of attempts, or past its deadline.
    DeadLetter,
    /// Cancelled by a client.
    Cancelled,
}

impl From<TaskStateArg> for TaskState {
    fn from(state: TaskStateArg) -> Self {
        match state {
            TaskStateArg::Queued => Self::Queued,
            TaskStateArg::Leased => Self::Leased,
            TaskStateArg::Retrying => Self::Retrying,
            TaskStateArg::Completed => Self::Completed,
            TaskStateArg::DeadLetter => Self::DeadLetter,
            TaskStateArg::Cancelled => Self::Cancelled,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate call shout --input hello
  quorate call search --file query.json --deadline-ms 2000
  quorate call tail --stream")]
pub(crate) struct CallArgs {
    /// Capabilities that the agent must have.
    #[arg(required = true)]
    pub(crate) capabilities: Vec<String>,
    /// Request body, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<String>,
    /// Read the request body from a file (`-` for stdin).
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Media type of the body.
    #[arg(long, default_value = "application/octet-stream")]
    pub(crate) content_type: String,
    /// Deadline for the reply, in milliseconds. Defaults to --timeout.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=300_000))]
    pub(crate) deadline_ms: Option<u64>,
    /// Declare the call safe to run twice, so that it is retried if its node fails mid-call.
    #[arg(long)]
    pub(crate) idempotent: bool,
    /// Affinity key. A policy such as `bounded-hash` routes calls with equal keys to one agent.
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Print the reply as it arrives.
    #[arg(long)]
    pub(crate) stream: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// List agents and their load.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate agent ls
  quorate agent ls --capability index --capability rust")]
    Ls {
        /// List only agents with this capability. Repeat to require several.
        #[arg(short, long = "capability")]
        capabilities: Vec<String>,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Upgrade a plugin's agents on all nodes. Work in flight finishes on the old version.
    #[command(after_help = "\
Examples:
  quorate agent apply ./crier.wasm
  quorate agent apply crier@1.2.0 --plugin crier")]
    Apply {
        /// Component file, or a plugin stored in the cluster.
        #[arg(value_name = "FILE|NAME@VERSION")]
        component: String,
        /// Plugin name. Defaults to the name that the component declares.
        #[arg(long)]
        plugin: Option<String>,
        /// Apply even if a live member cannot run it. That member keeps the previous version.
        #[arg(long)]
        force: bool,
    },
    /// Roll a plugin's agents back to the previous version.
    #[command(after_help = "Example:\n  quorate agent rollback crier")]
    Rollback {
        /// Plugin name, as the component declares it.
        plugin: String,
    },
    /// Deregister an agent and requeue its leased tasks.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate agent rm a3")]
    Rm {
        /// Agent id.
        id: AgentId,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// List audit entries, newest first.
    #[command(visible_alias = "list")]
    #[command(
        after_help = "Examples:\n  quorate audit ls\n  quorate audit ls --limit 1000 -o jsonl"
    )]
    Ls {
        /// Maximum number of entries to list.
        #[arg(short, long, default_value_t = 50)]
        limit: u32,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate events
  quorate events --after 0-160.0 -o jsonl")]
pub(crate) struct EventsArgs {
    /// Resume after this revision. By default, only new events are shown.
    #[arg(long, value_name = "REVISION")]
    pub(crate) after: Option<String>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn definitions_are_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_leaf_command_has_examples() {
        fn collect_missing(command: &clap::Command, missing: &mut Vec<String>) {
            let children: Vec<_> = command.get_subcommands().collect();
            let has_examples =
                command.get_after_help().is_some_and(|help| help.to_string().contains("Example"));
            if children.is_empty() && !has_examples {
                missing.push(command.get_name().to_owned());
            }
            children.into_iter().for_each(|child| collect_missing(child, missing));
        }
        let mut missing = Vec::new();
        collect_missing(&Cli::command(), &mut missing);
        assert_eq!(missing, Vec::<String>::new());
    }

    #[test]
    fn submit_requires_capability_or_spec() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' '));
        assert!(parse("quorate task submit --capability echo --input hi -o json").is_ok());
        assert!(parse("quorate task submit --input hi").is_err(), "needs a capability");
        assert!(parse("quorate task submit --spec t.json --input hi").is_err(), "two inputs");
    }
}
