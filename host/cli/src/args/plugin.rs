//! Arguments of `quorate plugin`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use quorate_node::{Grant, TcpRule};
use quorate_registry::Registry;
use quorate_types::plugin::{PublisherKey, Version};

use super::instance::{InstanceArgs, MountArg};
use super::strings::{self, Key, Name, Pattern, Sensitive, Setting, Text};
use super::value::{self, MILLISECOND, Members};
use crate::plugin::PluginRef;
use crate::plugin::project::{self, Lang, World};

pub(crate) const INPUT_DEFAULT: &str = "hello";
pub(crate) const ENDPOINTS_DEFAULT: u16 = 100;

pub(super) fn grants() -> Members<Grant> {
    Grant::ALL.map(|grant| (grant.name(), grant)).to_vec()
}

#[derive(Debug, Subcommand)]
pub(crate) enum PluginCommand {
    /// Create a plugin project with working code, its WIT interface and a test.
    #[command(after_help = "\
Examples:
  quorate plugin new my-plugin
  quorate plugin new my-retries --world failure
  quorate plugin new my-agent --world agent --lang python")]
    New(NewArgs),
    /// Build a plugin's component. The first build downloads the language's tools.
    ///
    /// Given a worker's source file instead of a directory, writes its component beside it.
    #[command(
        after_help = "Examples:\n  quorate plugin build my-plugin\n  quorate plugin build worker.py"
    )]
    Build(DirArgs),
    /// Run a plugin's unit tests.
    #[command(after_help = "Example:\n  quorate plugin test my-plugin")]
    Test(DirArgs),
    /// Run an agent once, without a cluster. Prints its result, and its log to standard error.
    ///
    /// Keys and blobs are kept in memory, and no other agent exists.
    #[command(after_help = "\
Examples:
  quorate plugin run my-agent.wasm --input hello
  quorate plugin run my-agent.wasm --file page.html --env MODE=fast --http example.org")]
    Run(Box<RunArgs>),
    /// Run a worker's interpreter on this machine, for the scripts that prepare a deploy.
    #[command(hide = true)]
    #[command(after_help = "Example:\n  quorate plugin interpret python.wasm --folder out:/out:rw")]
    Interpret(InterpretArgs),
    /// Check a component against its interface contract and the node's limits. Exits 7 on failure.
    #[command(after_help = "\
Examples:
  quorate plugin check my-plugin.wasm
  quorate plugin check my-plugin.wasm -o json
  quorate plugin check my-agent.wasm --input hello")]
    Check(CheckArgs),
    /// Benchmark a component. A policy is compared with the built-in policies and native code.
    #[command(after_help = "\
Examples:
  quorate plugin bench my-plugin.wasm
  quorate plugin bench my-plugin.wasm --endpoints 1000 -o json
  quorate plugin bench my-agent.wasm --input hello")]
    Bench(BenchArgs),
    /// Sign a component as its publisher. Creates the key file if it is missing.
    #[command(disable_version_flag = true)]
    #[command(after_help = "\
Examples:
  quorate plugin sign my-plugin.wasm --version 1.0.0
  quorate plugin sign my-agent.wasm --version 1.0.0 --grant blobs --key acme.key")]
    Sign(SignArgs),
    /// Show a component's type, imports and publisher.
    #[command(after_help = "Example:\n  quorate plugin inspect my-plugin.wasm")]
    Inspect(InspectArgs),
    /// Upload a signed plugin to the cluster, under its name and version.
    #[command(after_help = "Example:\n  quorate plugin push my-plugin.wasm")]
    Push(InspectArgs),
    /// Download a plugin from the cluster or from an OCI registry.
    #[command(after_help = "\
Examples:
  quorate plugin pull my-plugin@1.0.0 --to old.wasm
  quorate plugin pull acme:my-plugin@1.0.0 --registry ghcr.io")]
    Pull(PullArgs),
    /// List the plugins stored in the cluster.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate plugin ls")]
    Ls,
    /// Remove a plugin from the cluster. A slot that already uses it is not affected.
    #[command(visible_alias = "delete")]
    #[command(after_help = "Example:\n  quorate plugin rm my-plugin@1.0.0")]
    Rm {
        /// Plugin to remove.
        #[arg(value_name = "NAME@VERSION")]
        plugin: PluginRef,
    },
    /// Trust a publisher's plugins.
    ///
    /// Grants add to those that the publisher already has. To remove a grant, distrust the
    /// publisher first, and afterwards apply its policies again.
    #[command(after_help = "\
Example:
  quorate plugin trust 8f0c…64 digits… --name acme --grant log")]
    Trust {
        /// Publisher key, as printed by `quorate plugin sign`.
        key: PublisherKey,
        /// Display name of the publisher.
        #[arg(long)]
        name: Key,
        /// Host interface that the publisher's plugins may use. Repeatable.
        #[arg(long = "grant", value_name = "NAME", value_parser = value::one_of(grants()))]
        grants: Vec<Grant>,
    },
    /// Stop trusting a publisher, and withdraw its policies.
    ///
    /// The requests of a balancer that fails closed then fail until you apply another. Any other
    /// policy gives way to the previous one. Running agents are not affected.
    #[command(after_help = "Example:\n  quorate plugin distrust acme")]
    Distrust {
        /// Publisher name or key.
        publisher: Key,
    },
    /// List the publishers that the cluster trusts.
    #[command(after_help = "Example:\n  quorate plugin publishers")]
    Publishers,
}

#[derive(Debug, Args)]
pub(crate) struct InterpretArgs {
    /// The interpreter.
    #[arg(value_name = "FILE", value_parser = value::component(), value_hint = ValueHint::FilePath)]
    pub(crate) component: PathBuf,
    /// Folder that the interpreter sees, and with `:rw` may change. Repeatable.
    #[arg(long = "folder", value_name = "FOLDER:PATH[:rw]", value_parser = MountArg::parse)]
    pub(crate) folders: Vec<MountArg>,
    /// Host to which the interpreter may send HTTP requests. Repeatable.
    #[arg(long, value_name = "HOST")]
    pub(crate) http: Vec<Pattern>,
    /// Host and port to which the interpreter may open TCP connections. Repeatable.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) tcp: Vec<TcpRule>,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Component file, WASI program or plugin directory.
    #[arg(value_name = "FILE", value_parser = value::component(), value_hint = ValueHint::FilePath)]
    pub(crate) component: PathBuf,
    /// Input, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<Text>,
    /// Read the input from a file (`-` for stdin).
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Media type of the input.
    #[arg(long, default_value = "application/octet-stream")]
    pub(crate) content_type: Text,
    /// Capability to invoke. Needed if the agent has several.
    #[arg(short, long, value_name = "NAME")]
    pub(crate) capability: Option<Name>,
    /// Give the agent a task instead of a call.
    #[arg(long)]
    pub(crate) task: bool,
    /// Give the agent the first turn of a session with this name.
    #[arg(long, value_name = "NAME")]
    pub(crate) session: Option<Name>,
    /// Environment variable of the agent. Repeatable.
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) env: Vec<Setting>,
    #[command(flatten)]
    pub(crate) instance: InstanceArgs,
    /// Host to which the agent may send HTTP requests, or `public` for every host with a public
    /// address. Repeatable.
    #[arg(long, value_name = "HOST")]
    pub(crate) http: Vec<Pattern>,
    /// Forward proxy for those requests.
    #[arg(long, value_name = "URL")]
    pub(crate) http_proxy: Option<Sensitive>,
    /// Host and port to which the agent may open TCP connections. Repeatable.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) tcp: Vec<TcpRule>,
    /// Host interface that the agent may use. Repeatable. Defaults to all.
    #[arg(long = "grant", value_name = "NAME", value_delimiter = ',')]
    #[arg(value_parser = value::one_of(grants()))]
    pub(crate) grants: Vec<Grant>,
    /// Deadline for the result. A bare number is milliseconds.
    #[arg(long = "deadline", value_name = "DURATION", default_value = "1m")]
    #[arg(value_parser = value::duration(MILLISECOND, MILLISECOND..=Duration::from_hours(24)))]
    pub(crate) deadline_ms: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// Component file or plugin directory. The signature is written into the component.
    #[arg(value_name = "FILE", value_parser = value::component(), value_hint = ValueHint::FilePath)]
    pub(crate) file: PathBuf,
    /// Publisher key file. Defaults to `publisher.key` next to the context file.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Version, as MAJOR.MINOR.PATCH. It must not be lower than a version already in use.
    #[arg(long)]
    pub(crate) version: Version,
    /// Plugin name. Defaults to an agent's declared name, or the file name without its extension.
    #[arg(long)]
    pub(crate) name: Option<Name>,
    /// Host interface to request. Repeatable. Defaults to all that the component imports.
    #[arg(long = "grant", value_name = "NAME", value_parser = value::one_of(grants()))]
    pub(crate) grants: Vec<Grant>,
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Component file or plugin directory.
    #[arg(value_name = "FILE", value_parser = value::component(), value_hint = ValueHint::FilePath)]
    pub(crate) file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct PullArgs {
    /// Plugin to download. Use NAMESPACE:NAME@VERSION for a plugin in an OCI registry.
    #[arg(value_name = "NAME@VERSION")]
    pub(crate) plugin: PluginRef,
    /// Output file. Defaults to NAME.wasm.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// OCI registry. Defaults to the registry that `wkg` has configured for the namespace.
    #[arg(long, value_name = "HOST")]
    pub(crate) registry: Option<Registry>,
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Name of the plugin and its directory: lowercase letters, digits and hyphens.
    #[arg(value_parser = strings::checked(project::name))]
    pub(crate) name: Name,
    /// Kind of plugin.
    #[arg(short, long, value_enum, default_value = "balancer")]
    pub(crate) world: World,
    /// Implementation language.
    #[arg(short, long, value_enum, default_value = "rust")]
    pub(crate) lang: Lang,
}

#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// Plugin directory, as created by `quorate plugin new`.
    #[arg(value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Component file or plugin directory.
    #[arg(value_name = "FILE", value_parser = value::component(), value_hint = ValueHint::FilePath)]
    pub(crate) file: PathBuf,
    /// Configuration to pass to a policy.
    #[arg(long, value_name = "JSON", default_value = "")]
    pub(crate) config: Text,
    /// Text input to pass to an agent.
    #[arg(short, long, default_value = INPUT_DEFAULT)]
    pub(crate) input: Text,
}

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Component file or plugin directory.
    #[arg(value_name = "FILE", value_parser = value::component(), value_hint = ValueHint::FilePath)]
    pub(crate) file: PathBuf,
    /// Number of endpoints that a balancer chooses from.
    #[arg(long, default_value_t = ENDPOINTS_DEFAULT, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) endpoints: u16,
    /// Text input to pass to an agent.
    #[arg(short, long, default_value = INPUT_DEFAULT)]
    pub(crate) input: Text,
}
