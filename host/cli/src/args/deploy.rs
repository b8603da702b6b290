//! The subcommands of `quorate agent` that manage deployments, upgrade plugins and read logs.

use clap::{ArgGroup, Args, Subcommand, ValueEnum, value_parser};
use quorate_node::{Grant, TcpRule};
use quorate_types::TaskId;
use quorate_types::deployment::{PUBLIC_RULE, REPLICAS_MAX, is_public_rule};

use super::instance::InstanceArgs;
use super::plugin::grants;
use super::strings::{Label, Name, PathOrName, Pattern, Sensitive, Setting};
use super::value::{self, Choice};

#[derive(Debug, Subcommand)]
pub(crate) enum DeploymentCommand {
    /// Run an agent on nodes that the cluster chooses. Deploying a name again replaces its
    /// component, changes the settings that you name, and keeps the others.
    #[command(after_help = "\
Examples:
  quorate agent deploy ./crier.wasm --replicas 3
  quorate agent deploy crier@1.2.0 --every-node --on zone=a --concurrency 8
  quorate agent deploy ./chat.wasm --env MODEL=small --secret API_KEY
  quorate agent deploy ./tool.wasm --arg --format=json --mount ./assets:/data --memory 256MiB
  quorate agent deploy ./site.wasm --passthrough --label tier=cheap
  quorate agent deploy worker.py --watch
  quorate agent deploy worker.py --unset secret=OLD_KEY --unset http
  quorate agent deploy ./fetch.wasm --grant log --grant http --http example.org")]
    Deploy(Box<DeployArgs>),
    /// Change a deployment's number of replicas. Surplus replicas finish their work first.
    #[command(after_help = "\
Examples:
  quorate agent scale crier --replicas 5
  quorate agent scale crier --every-node")]
    Scale(ScaleArgs),
    /// Stop a deployment's replicas and remove it. The replicas finish their work first.
    #[command(after_help = "Example:\n  quorate agent undeploy crier")]
    Undeploy {
        /// Deployment name.
        name: Name,
        /// Return once the change is committed, without waiting for the replicas.
        #[arg(long)]
        no_wait: bool,
    },
    /// List deployments, their state and what they wait for, or show one with its replicas.
    #[command(after_help = "\
Examples:
  quorate agent deployments
  quorate agent deployments crier")]
    Deployments {
        /// Deployment to show.
        name: Option<Name>,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Show the recent log lines and crashes of a deployment or a hosted agent, from all nodes.
    #[command(after_help = "\
Examples:
  quorate agent logs crier
  quorate agent logs crier.2 --follow
  quorate agent logs --task t0001000000000001")]
    Logs(LogsArgs),
}

impl DeploymentCommand {
    pub(crate) const fn follows(&self) -> bool {
        matches!(self, Self::Logs(LogsArgs { follow: true, .. }))
    }
}

fn replicas() -> clap::builder::RangedI64ValueParser<u32> {
    value_parser!(u32).range(..=i64::from(REPLICAS_MAX))
}

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    /// Worker's source file in Python or TypeScript, component file, WASI program, a plugin stored in the cluster, or a built-in agent.
    #[arg(value_name = "FILE|NAME@VERSION", value_parser = value::path_or_name)]
    pub(crate) component: PathOrName,
    /// Deployment name. Defaults to the name that the component declares, or a program's file name.
    #[arg(long)]
    pub(crate) name: Option<Name>,
    /// Number of replicas, spread over the matching nodes. A new deployment has 1.
    #[arg(long, value_name = "N", value_parser = replicas())]
    pub(crate) replicas: Option<u32>,
    /// Run one replica on each matching node, including nodes that join later.
    #[arg(long, conflicts_with = "replicas")]
    pub(crate) every_node: bool,
    /// Use only nodes with this label. Every node also has `name` and `role`. Repeat to require
    /// several.
    #[arg(long, value_name = "LABEL=VALUE", value_parser = Label::of_node)]
    pub(crate) on: Vec<Label>,
    /// Calls and tasks that each replica runs at once. Defaults to 1, or to the worker's own option.
    #[arg(long, alias = "slots", value_name = "N")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub(crate) concurrency: Option<u32>,
    /// Each replica's share of work under weighted policies. Defaults to 1, or to the worker's own
    /// option.
    #[arg(long, value_name = "N")]
    pub(crate) weight: Option<u32>,
    /// Label of the replicas, which balancing policies see. Repeatable: the values of one name are
    /// joined with commas.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = Label::of_agent)]
    pub(crate) labels: Vec<Label>,
    /// Pass the requests to /v1/http/CAPABILITY to the replicas. Needs a `wasi:http` handler.
    #[arg(long)]
    pub(crate) passthrough: bool,
    /// Serve this capability instead of those that the component declares. Repeatable.
    #[arg(short, long = "capability", value_name = "NAME")]
    pub(crate) capabilities: Vec<Name>,
    /// Host interface that the component may import. Repeatable. Defaults to all that its
    /// signature allows, but calls to `council` fail unless it is named.
    #[arg(long = "grant", alias = "grants", value_name = "NAME", value_delimiter = ',')]
    #[arg(value_parser = value::choice(grants()))]
    pub(crate) grants: Vec<Choice<Grant>>,
    /// Let the component import no host interface.
    #[arg(long, conflicts_with = "grants")]
    pub(crate) no_grants: bool,
    /// Host to which the replicas may send HTTP requests, or `public` for every host with a public
    /// address. A node's config must allow it too. Repeatable.
    #[arg(long, value_name = "HOST")]
    pub(crate) http: Vec<Pattern>,
    /// Host and port to which the replicas may open TCP connections. A node's config must allow
    /// them too. Repeatable.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) tcp: Vec<TcpRule>,
    /// Environment variable of the replicas, which every reader of the deployment sees. Repeatable.
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub(crate) env: Vec<Setting>,
    /// Secret from `quorate secret set` that the replicas get as an environment variable.
    /// Repeatable.
    #[arg(long = "secret", value_name = "NAME")]
    pub(crate) secrets: Vec<Sensitive>,
    #[command(flatten)]
    pub(crate) instance: InstanceArgs,
    /// Swarm that each replica joins. Repeatable.
    #[arg(long = "swarm", alias = "swarms", value_name = "NAME")]
    pub(crate) swarms: Vec<Name>,
    /// Give every call and task a new instance, so that no memory carries over.
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Make each replica a standby for the agent with this name.
    #[arg(long, value_name = "NAME")]
    pub(crate) standby_for: Option<Name>,
    /// Remove what an earlier deploy has set with this flag, or one entry of it, as in
    /// `--unset env=MODEL`. Repeatable.
    #[arg(long, value_name = "FLAG[=ENTRY]", value_parser = Unset::parse)]
    pub(crate) unset: Vec<Unset>,
    /// Keep none of the deployment's settings, and replace even a worker with other capabilities.
    #[arg(long, conflicts_with = "unset")]
    pub(crate) replace: bool,
    /// Keep running, and deploy a worker's source again whenever one of its files is saved.
    #[arg(long)]
    pub(crate) watch: bool,
    /// Return once the change is committed, without waiting for the replicas.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// A flag of `agent deploy` whose setting can be removed.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum DeployFlag {
    On,
    Concurrency,
    Weight,
    Label,
    Passthrough,
    Capability,
    Grant,
    Http,
    Tcp,
    Env,
    Secret,
    Arg,
    Mount,
    TmpSize,
    Memory,
    SuccessStatus,
    StreamOutput,
    Swarm,
    Fresh,
    StandbyFor,
}

#[derive(Clone, Debug)]
pub(crate) struct Unset {
    pub(crate) flag: DeployFlag,
    /// The name of a variable, label, secret or swarm, a host, or the path of a mount.
    pub(crate) entry: Option<String>,
}

impl Unset {
    fn parse(text: &str) -> Result<Self, String> {
        use DeployFlag::{Env, Http, Label, Mount, On, Secret, Swarm, Tcp};

        let (name, entry) = text.split_once('=').map_or((text, None), |(a, b)| (a, Some(b)));
        let flag = DeployFlag::from_str(name, true).map_err(|_unknown| {
            let all = DeployFlag::value_variants().iter().filter_map(ValueEnum::to_possible_value);
            let names: Vec<String> = all.map(|it| it.get_name().to_owned()).collect();
            format!("expected one of {}", names.join(", "))
        })?;

        let has_entries = matches!(flag, On | Label | Env | Secret | Mount | Swarm | Http | Tcp);
        if entry.is_some() && !has_entries {
            return Err(format!("--{name} is set as a whole; pass it with the values to keep"));
        }

        // A rule is compared in the spelling in which it is stored.
        let entry = match entry {
            Some(entry) if matches!(flag, Tcp) => {
                Some(entry.parse::<TcpRule>().map_err(|error| error.to_string())?.to_string())
            }
            Some(entry) if matches!(flag, Http) && is_public_rule(entry) => {
                Some(PUBLIC_RULE.to_owned())
            }
            entry => entry.map(str::to_owned),
        };
        Ok(Self { flag, entry })
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate agent apply ./crier.wasm
  quorate agent apply ./crier.wasm --namespace shop
  quorate agent apply crier@1.2.0 --plugin crier --all-namespaces")]
pub(crate) struct UpgradeArgs {
    /// Component file, or a plugin stored in the cluster.
    #[arg(value_name = "FILE|NAME@VERSION", value_parser = value::path_or_name)]
    pub(crate) component: PathOrName,
    /// Plugin name. Defaults to the name that the component declares, or a program's file name.
    #[arg(long)]
    pub(crate) plugin: Option<Name>,
    /// Apply even if a live member cannot run it. That member keeps the previous version.
    #[arg(long)]
    pub(crate) force: bool,
    /// Upgrade the plugin although it is deployed outside the namespace `default`.
    #[arg(long)]
    pub(crate) all_namespaces: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate agent rollback worker
  quorate agent rollback crier --all-namespaces")]
pub(crate) struct RollbackArgs {
    /// Name of a deployment, or of a plugin as its component declares it.
    pub(crate) name: Name,
    /// Undo an `agent apply --all-namespaces`.
    #[arg(long)]
    pub(crate) all_namespaces: bool,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("size").required(true).args(["count", "replicas", "every_node"])))]
pub(crate) struct ScaleArgs {
    /// Deployment name.
    pub(crate) name: Name,
    /// The same as --replicas.
    #[arg(value_name = "N", value_parser = replicas())]
    pub(crate) count: Option<u32>,
    /// Number of replicas. With 0, the deployment stays without replicas.
    #[arg(long, value_name = "N", value_parser = replicas())]
    pub(crate) replicas: Option<u32>,
    /// Run one replica on each matching node.
    #[arg(long)]
    pub(crate) every_node: bool,
    /// Return once the change is committed, without waiting for the replicas.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Name of a deployment or of a hosted agent in the namespace, or an agent id.
    #[arg(value_name = "NAME|ID", required_unless_present = "task")]
    pub(crate) name: Option<Name>,
    /// Show only the lines that were logged for this task.
    #[arg(long, value_name = "ID")]
    pub(crate) task: Option<TaskId>,
    /// Show this many of the latest lines, at most 1000.
    #[arg(long, alias = "tail", value_name = "N", default_value_t = 100)]
    #[arg(value_parser = value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
    /// Keep printing new lines.
    #[arg(short, long)]
    pub(crate) follow: bool,
}
