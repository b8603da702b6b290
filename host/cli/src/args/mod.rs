//! Command-line definitions. Doc comments on commands and fields become the `--help` text, and the
//! help of every leaf command ends with examples.

pub(crate) mod access;
pub(crate) mod bench;
pub(crate) mod bft;
pub(crate) mod blob;
pub(crate) mod cluster;
pub(crate) mod deploy;
pub(crate) mod gossip;
mod groups;
pub(crate) mod instance;
pub(crate) mod kv;
mod manual;
pub(crate) mod node;
pub(crate) mod plugin;
pub(crate) mod policy;
pub(crate) mod proxy;
pub(crate) mod queue;
pub(crate) mod quota;
mod redaction;
pub(crate) mod run;
pub(crate) mod runner;
pub(crate) mod schedule;
mod scope;
pub(crate) mod secret;
pub(crate) mod session;
pub(crate) mod setup;
pub(crate) mod sim;
pub(crate) mod strings;
pub(crate) mod swarm;
pub(crate) mod task;
pub(crate) mod value;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::task::NAMESPACE_DEFAULT;

use self::access::{ContextCommand, TokenCommand};
use self::bft::{BftCommand, DecideArgs};
use self::cluster::{ClusterCommand, MemberCommand};
use self::kv::{ElectArgs, KvCommand, LockArgs};
use self::plugin::PluginCommand;
use self::policy::PolicyCommand;
use self::run::{DemoArgs, DevArgs, NodeCommand, StorageCommand};
pub(crate) use self::scope::Scope;
use self::sim::SimCommand;
use self::strings::{Key, Label, Name, PathOrName, Sensitive, Text};
use self::task::TaskCommand;
use self::value::{MILLISECOND, SECOND};
use crate::context::store;
use crate::output::Format;

static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (commit {})", env!("CARGO_PKG_VERSION"), quorate_sim::COMMIT));

/// A fault-tolerant runtime for durable workflows, sessions, routing and coordination.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version = VERSION.as_str(),
    propagate_version = true,
    arg_required_else_help = true,
    after_help = "\
Examples:
  quorate dev                               Start a local cluster
  quorate agent deploy worker.py            Run a worker's handlers and workflows in it
  quorate task submit -c echo -i hello      Submit a task, or start a workflow
  quorate demo                              Run a sample job through failures and verify it
  quorate node start --dir DIR              Create a cluster on this machine's network

Durations are written as 500ms, 90s, 5m or 1h30m.

Exit codes: 0 ok, 1 failed, 2 usage, 3 not found, 4 conflict, 5 denied, 6 no quorum or timeout,
7 check failed."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Warnings about values that are valid, but probably not what the user meant.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
}

impl Cli {
    /// The command tree, with the spellings that every argument accepts.
    fn definition() -> clap::Command {
        // A variable that is set to nothing counts as unset.
        let command = Self::command().mut_args(|arg| {
            let value = arg.get_env().and_then(std::env::var_os);
            if value.is_some_and(|value| value.is_empty()) { arg.env(None) } else { arg }
        });
        let command = groups::with_grouped_help(value::normalize(command));

        let globals: Vec<Arg> =
            command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
        restore_globals(command, &globals)
    }

    /// Parses a command line, which starts with the binary's name.
    pub(crate) fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let arguments: Vec<OsString> = arguments.into_iter().collect();
        let mut definition = Self::definition();
        let parsed = definition.try_get_matches_from_mut(arguments.iter().cloned());
        let matches =
            parsed.map_err(|error| redaction::hide_secrets(error, &definition, &arguments))?;

        let mut cli = Self::from_arg_matches(&matches)?;
        if let Some(matches) = matches.subcommand_matches("mcp") {
            cli.global.mcp = access::McpArgs::from_arg_matches(matches)?;
        }
        cli.warnings = strings::warnings(&definition, &matches);
        let is_flag = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
        cli.global.flags =
            ["url", "token", "token_file", "ca_cert", "context", "namespace", "timeout"]
                .into_iter()
                .filter(is_flag)
                .collect();

        if let Command::Policy(cmd) = &mut cli.command
            && cli.global.is_flag("namespace")
            && let Some(namespace) = &cli.global.namespace
        {
            let conflict = |message| definition.error(ErrorKind::ArgumentConflict, message);
            cmd.narrow_to(namespace).map_err(conflict)?;
        }
        Ok(cli)
    }
}

/// clap does not pass a global flag down through a command that has its own flag of that name, as
/// `cluster invite` has `--namespace`. This gives the flag back to that command's subcommands.
fn restore_globals(command: clap::Command, globals: &[Arg]) -> clap::Command {
    let is_replaced = |global: &&Arg| {
        command.get_arguments().any(|own| own.get_id() == global.get_id() && !own.is_global_set())
    };
    let replaced: Vec<Arg> = globals.iter().filter(is_replaced).cloned().collect();

    command.mut_subcommands(|child| restore_globals(child.args(replaced.clone()), globals))
}

/// Flags that every command accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Node API URLs, comma-separated. The CLI fails over between them.
    #[arg(long, global = true, env = "QUORATE_URL", value_delimiter = ',', value_name = "URL")]
    pub(crate) url: Vec<Text>,
    /// API token of the cluster.
    #[arg(long, global = true, env = "QUORATE_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<Sensitive>,
    /// Read the API token from this file, which may be replaced while the command runs.
    #[arg(
        long, global = true, env = "QUORATE_TOKEN_FILE", value_name = "FILE",
        value_parser = value::path_or_name
    )]
    pub(crate) token_file: Option<PathOrName>,
    /// Trust only the certificates in this PEM file, such as a node's `ca.pem`. With it, a URL
    /// without a scheme is HTTPS on loopback too.
    #[arg(
        long, global = true, env = "QUORATE_CA_CERT", value_name = "FILE",
        value_parser = value::path_or_name
    )]
    pub(crate) ca_cert: Option<PathOrName>,
    /// Use this saved context instead of the current one.
    #[arg(long, global = true, value_name = "NAME", value_parser = strings::checked(store::name))]
    pub(crate) context: Option<Name>,
    /// Namespace of tasks, agents, keys and locks. Defaults to `default`. A command that concerns the
    /// whole cluster refuses it.
    #[arg(short, long, global = true, env = "QUORATE_NAMESPACE")]
    namespace: Option<Name>,
    /// Output format.
    #[arg(short, long, global = true, env = "QUORATE_OUTPUT", value_enum, default_value = "table")]
    pub(crate) output: Format,
    /// Time limit for the whole command, which then exits 6. Without it, each request has 10s. A
    /// bare number is seconds.
    #[arg(
        long, global = true, env = "QUORATE_TIMEOUT", value_name = "DURATION",
        value_parser = value::duration(SECOND, MILLISECOND..)
    )]
    pub(crate) timeout: Option<Duration>,
    /// The options that were given as flags, and not by variables.
    #[arg(skip)]
    flags: Vec<&'static str>,
    /// The flags of `quorate mcp`.
    #[arg(skip)]
    pub(crate) mcp: access::McpArgs,
}

impl Global {
    pub(crate) fn is_flag(&self, option: &str) -> bool {
        self.flags.contains(&option)
    }

    /// The namespace that the flag or the variable names.
    pub(crate) fn given_namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// The flag or the variable that gives the namespace, for messages.
    pub(crate) fn namespace_source(&self) -> &'static str {
        if self.is_flag("namespace") { "--namespace" } else { "QUORATE_NAMESPACE" }
    }

    pub(crate) fn namespace(&self) -> &str {
        self.given_namespace().unwrap_or(NAMESPACE_DEFAULT)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Submit, inspect, signal, cancel and retry durable tasks and workflows.
    #[command(subcommand)]
    Task(TaskCommand),
    /// Send messages to sessions, and read their turns, state and events.
    #[command(subcommand)]
    Session(session::SessionCommand),
    /// List queues with their backlog, and pause or resume them.
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Limit how many tasks run or wait, and how fast they start.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Submit tasks on a cron schedule.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Store and fetch large inputs and results by their SHA-256.
    #[command(subcommand)]
    Blob(blob::BlobCommand),
    /// Call an agent and print its reply.
    Call(CallArgs),
    /// Read, write and watch keys, and manage leases.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Read, write and watch gossip keys, which every node serves without a quorum.
    #[command(subcommand)]
    Gossip(gossip::GossipCommand),
    /// Run a command while holding a lock.
    Lock(LockArgs),
    /// Campaign in a leader election, or observe one.
    Elect(ElectArgs),
    /// Deploy, scale, list, inspect, upgrade and remove agents.
    #[command(subcommand)]
    Agent(AgentCommand),
    /// Set, list and remove the secrets of deployed agents.
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Group agents into swarms, broadcast to them, and find their leader.
    #[command(subcommand)]
    Swarm(swarm::SwarmCommand),
    /// Apply, compare and roll back load-balancing and failure policies.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Create, build, test, sign and publish plugins.
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Make the deployments, policies, quotas and schedules match a file, and print what changes.
    Apply(setup::ApplyArgs),
    /// Write the file for `quorate apply`, with its components and mounts, but no secrets. With
    /// --namespace, export only that namespace.
    Export(setup::ExportArgs),
    /// List namespaces.
    #[command(subcommand)]
    Namespace(setup::NamespaceCommand),
    /// Check, reconfigure, back up and restore the cluster.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Examine the cluster, and print each problem with its cause and repair. Exits 7 on a problem.
    #[command(after_help = "\
Examples:
  quorate doctor
  quorate doctor -o json")]
    Doctor,
    /// List, add, remove and replace cluster members.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Stream task, agent and policy events in log order until interrupted.
    Events(EventsArgs),
    /// Read the audit log of changes and denied requests.
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Propose a value to the council for a Byzantine fault tolerant decision.
    Decide(DecideArgs),
    /// Manage the council (the BFT validator set), and list or verify its decisions.
    #[command(subcommand)]
    Bft(BftCommand),
    /// Create, list and revoke API tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Save clusters under names, and select the one that commands use.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Start, check or drain a node.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Run a local cluster until interrupted.
    Dev(DevArgs),
    /// Run a sample job on a local cluster, kill the leader, swap the balancing and failure
    /// policies, and verify the results.
    Demo(DemoArgs),
    /// Measure the throughput and latency of a running cluster.
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Run deterministic simulations of a cluster or a policy.
    #[command(subcommand)]
    Sim(SimCommand),
    /// Inspect or verify a stopped node's data directory.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Serve the cluster's agents and tasks as Model Context Protocol tools on standard input and
    /// output.
    #[command(args = access::McpArgs::definitions(), after_help = "\
Examples:
  quorate mcp
  quorate mcp --role operator --all-namespaces
  quorate mcp --context prod --namespace team")]
    Mcp,
    /// Print a script that completes commands and flags in a shell.
    Completion(manual::CompletionArgs),
    /// Write a man page for each command.
    Man(manual::ManArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate call shout --input hello
  quorate call search --file query.json --deadline 2s
  quorate call --agent echo-1 --input hello
  quorate call --leader reviewers --input hello
  quorate call tail --stream")]
pub(crate) struct CallArgs {
    /// Capabilities that the agent must have.
    #[arg(required_unless_present_any = ["agent", "leader"])]
    pub(crate) capabilities: Vec<Name>,
    /// Call this agent, by id or name, instead of one that the balancer picks.
    #[arg(long, conflicts_with_all = ["leader", "idempotent", "key", "stream"])]
    pub(crate) agent: Option<Name>,
    /// Call the leader of this swarm.
    #[arg(long, value_name = "SWARM", conflicts_with_all = ["idempotent", "key", "stream"])]
    pub(crate) leader: Option<Name>,
    /// Request body, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<Text>,
    /// Read the request body from a file (`-` for stdin).
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Media type of the body.
    #[arg(long, default_value = "application/octet-stream")]
    pub(crate) content_type: Text,
    /// Deadline for the reply. Defaults to --timeout. A bare number is milliseconds.
    #[arg(
        long, visible_alias = "deadline", value_name = "DURATION",
        value_parser = value::duration(MILLISECOND, MILLISECOND..=Duration::from_millis(DEADLINE_MS_MAX))
    )]
    pub(crate) deadline_ms: Option<Duration>,
    /// Declare the call safe to run twice, so that it is retried if its node fails mid-call.
    #[arg(long)]
    pub(crate) idempotent: bool,
    /// Affinity key. A policy such as `bounded-hash` routes calls with equal keys to one agent.
    #[arg(long)]
    pub(crate) key: Option<Key>,
    /// Label that the balancing policy sees. Repeatable.
    #[arg(
        short, long = "label", value_parser = Label::of_task, value_name = "NAME=VALUE",
        conflicts_with_all = ["agent", "leader"]
    )]
    pub(crate) labels: Vec<Label>,
    /// Estimate of the effort, for the balancing policy.
    #[arg(long, conflicts_with_all = ["agent", "leader"])]
    pub(crate) cost: Option<u32>,
    /// Fail at once if no registered agent could serve the call, instead of waiting for one.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Print the reply as it arrives.
    #[arg(long)]
    pub(crate) stream: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// List agents, their status and their load. With --namespace, list only that namespace.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate agent ls
  quorate agent ls --capability index --capability rust
  quorate agent ls --limit 100 --cursor a100")]
    Ls {
        /// List one page of at most this many agents. By default, all agents are listed.
        #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: Option<u32>,
        /// Continue from the cursor printed after the previous page.
        #[arg(long)]
        cursor: Option<quorate_types::AgentId>,
        /// List only agents with this capability. Repeat to require several.
        #[arg(short, long = "capability")]
        capabilities: Vec<Name>,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Show an agent: its status, when it was last seen, its standby role, labels and metrics.
    #[command(
        after_help = "Examples:\n  quorate agent get a3\n  quorate agent get indexer -o json"
    )]
    Get {
        /// Agent id, or the name of an agent in the namespace.
        #[arg(value_name = "ID|NAME")]
        agent: Name,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    #[command(flatten)]
    Deployment(deploy::DeploymentCommand),
    /// Deploy the sandboxes in which `run_code` runs a model's Python or JavaScript.
    InstallRunner(runner::InstallRunnerArgs),
    /// Serve a capability from an unchanged HTTP server, until SIGTERM.
    Proxy(Box<proxy::ProxyArgs>),
    /// Make a standby the primary. The previous primary is fenced, and returns as the standby.
    #[command(
        after_help = "Examples:\n  quorate agent promote a4\n  quorate agent promote indexer-2"
    )]
    Promote {
        /// The standby's id, or its name in the namespace.
        #[arg(value_name = "ID|NAME")]
        agent: Name,
    },
    /// Upgrade a plugin's agents, or with --namespace its deployments there. Work in flight finishes
    /// on the old version.
    Apply(deploy::UpgradeArgs),
    /// Restore the version before the last `agent deploy` or `agent apply`.
    Rollback(deploy::RollbackArgs),
    /// Deregister an agent and requeue its leased tasks.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate agent rm a3")]
    Rm {
        /// Agent id, or the name of an agent in the namespace.
        #[arg(value_name = "ID|NAME")]
        agent: Name,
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
    pub(crate) after: Option<Text>,
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
