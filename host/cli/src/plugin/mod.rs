//! `quorate plugin`: dispatches the subcommands, and implements `new`, `build` and `bench`.

mod build;
mod check;
pub(crate) mod library;
pub(crate) mod live;
mod project;
mod registry;
mod seal;
mod templates;
mod tools;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bytes::Bytes;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use quorate_client::Client;
use quorate_node::Grant;
use quorate_node::check::world_of;
use quorate_node::pace::{pace_agent, pace_balancer};
use quorate_registry::Registry;
use quorate_types::Digest;
use quorate_types::plugin::{LibraryChange, Publisher, PublisherKey, Version};
use serde::Serialize;

use crate::args::Global;
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::output::{Output, Table, notice};
pub(crate) use check::answer;
use library::PluginRef;
use project::{Lang, Project, World};
pub(crate) use project::{component_of, is_component};

#[derive(Debug, Subcommand)]
pub(crate) enum PluginCommand {
    /// Create a plugin project with working code, its WIT interface and a test.
    #[command(after_help = "\
Examples:
  quorate plugin new my-plugin
  quorate plugin new my-agent --world agent --lang python")]
    New(NewArgs),
    /// Build a plugin's component. The first build downloads the language's tools.
    #[command(after_help = "Example:\n  quorate plugin build my-plugin")]
    Build(DirArgs),
    /// Run a plugin's unit tests.
    #[command(after_help = "Example:\n  quorate plugin test my-plugin")]
    Test(DirArgs),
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
    /// publisher first.
    #[command(after_help = "\
Example:
  quorate plugin trust 8f0c…64 digits… --name acme --grant log")]
    Trust {
        /// Publisher key, as printed by `quorate plugin sign`.
        key: PublisherKey,
        /// Display name of the publisher.
        #[arg(long)]
        name: String,
        /// `quorate:host` interface that the publisher's plugins may use. Repeatable.
        #[arg(long = "grant", value_name = "NAME")]
        grants: Vec<Grant>,
    },
    /// Stop trusting a publisher. Active plugins and their rollback targets are not affected.
    #[command(after_help = "Example:\n  quorate plugin distrust acme")]
    Distrust {
        /// Publisher name or key.
        publisher: String,
    },
    /// List the publishers that the cluster trusts.
    #[command(after_help = "Example:\n  quorate plugin publishers")]
    Publishers,
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// Component file or plugin directory. The signature is written into the component.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
    /// Publisher key file. Defaults to `publisher.key` next to the context file.
    #[arg(short, long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Version, as MAJOR.MINOR.PATCH. It must not be lower than a version already in use.
    #[arg(long)]
    version: Version,
    /// Plugin name. Defaults to an agent's declared name, or the file name without its extension.
    #[arg(long)]
    name: Option<String>,
    /// `quorate:host` interface to request. Repeatable. Defaults to all that the component imports.
    #[arg(long = "grant", value_name = "NAME")]
    grants: Vec<Grant>,
}

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Component file or plugin directory.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct PullArgs {
    /// Plugin to download. Use NAMESPACE:NAME@VERSION for a plugin in an OCI registry.
    #[arg(value_name = "NAME@VERSION")]
    plugin: PluginRef,
    /// Output file. Defaults to NAME.wasm.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// OCI registry. Defaults to the registry that `wkg` has configured for the namespace.
    #[arg(long, value_name = "HOST")]
    registry: Option<Registry>,
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Name of the plugin and its directory: lowercase letters, digits and hyphens.
    #[arg(value_parser = project::name)]
    name: String,
    /// Kind of plugin.
    #[arg(short, long, value_enum, default_value = "balancer")]
    world: World,
    /// Implementation language.
    #[arg(short, long, value_enum, default_value = "rust")]
    lang: Lang,
}

#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// Plugin directory, as created by `quorate plugin new`.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Component file or plugin directory.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
    /// Configuration to pass to a balancer.
    #[arg(long, value_name = "JSON", default_value = "")]
    config: String,
    /// Text input to pass to an agent.
    #[arg(short, long, default_value = "hello")]
    input: String,
}

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Component file or plugin directory.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
    /// Number of endpoints that a balancer chooses from.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    endpoints: u16,
    /// Text input to pass to an agent.
    #[arg(short, long, default_value = "hello")]
    input: String,
}

#[derive(Serialize)]
struct BuildReport {
    file: PathBuf,
    bytes: usize,
    digest: Digest,
}

pub(crate) fn run(
    cmd: &PluginCommand,
    global: &Global,
    launch: &Launch,
    output: Output,
) -> anyhow::Result<()> {
    match cmd {
        PluginCommand::New(args) => create(args, output),
        PluginCommand::Build(DirArgs { dir }) => {
            let file = build::build(dir, &Project::read(dir)?)?;
            let component = read(&file)?;
            let built =
                BuildReport { bytes: component.len(), digest: Digest::of(&component), file };
            output.single(&built, |built| {
                let mut table = Table::fields();
                table.field("file", built.file.display());
                table.field("bytes", built.bytes);
                table.field("digest", built.digest);
                table
            })?;
            notice(&format!("next: quorate plugin check {}", built.file.display()));
            Ok(())
        }
        PluginCommand::Test(DirArgs { dir }) => build::test(dir, &Project::read(dir)?),
        PluginCommand::Check(args) => check::run(args, launch, output),
        PluginCommand::Bench(args) => bench(args, output),
        PluginCommand::Sign(args) => seal::sign(args, output),
        PluginCommand::Inspect(args) => seal::inspect(args, output),
        PluginCommand::Push(_)
        | PluginCommand::Pull(_)
        | PluginCommand::Ls
        | PluginCommand::Rm { .. }
        | PluginCommand::Trust { .. }
        | PluginCommand::Distrust { .. }
        | PluginCommand::Publishers => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.context("cannot start the async runtime")?;
            if let PluginCommand::Pull(args) = cmd
                && let Some(package) = registry::package(&args.plugin)
            {
                return registry::pull(&package, args, output);
            }
            if let PluginCommand::Pull(PullArgs { plugin, registry: Some(registry), .. }) = cmd {
                let message = format!("`{plugin}` needs a namespace to be pulled from {registry}");
                let next = format!("quorate plugin pull NAMESPACE:{plugin}");
                return Err(fatal(Exit::Usage, message, next));
            }
            runtime.block_on(run_online(cmd, &crate::verbs::client(global)?, output))
        }
    }
}

/// Runs a subcommand that needs a cluster.
async fn run_online(cmd: &PluginCommand, client: &Client, output: Output) -> anyhow::Result<()> {
    let change = match cmd {
        PluginCommand::Push(args) => return library::push(client, &args.file, output).await,
        PluginCommand::Pull(args) => return library::pull(client, args, output).await,
        PluginCommand::Ls => return library::list(client, output).await,
        PluginCommand::Publishers => return library::publishers(client, output).await,
        PluginCommand::Rm { plugin: PluginRef { name, version } } => {
            LibraryChange::Remove(name.clone(), *version)
        }
        PluginCommand::Trust { key, name, grants } => {
            let grants = grants.iter().map(|grant| grant.name().to_owned()).collect();
            let publisher = Publisher { key: *key, name: name.clone(), grants };
            return library::trust(client, publisher, output).await;
        }
        PluginCommand::Distrust { publisher } => {
            LibraryChange::Distrust(library::find_key(client, publisher).await?)
        }
        PluginCommand::New(_)
        | PluginCommand::Build(_)
        | PluginCommand::Test(_)
        | PluginCommand::Check(_)
        | PluginCommand::Bench(_)
        | PluginCommand::Sign(_)
        | PluginCommand::Inspect(_) => unreachable!("these subcommands run offline"),
    };
    library::change(client, &change, output).await
}

fn create(args: &NewArgs, output: Output) -> anyhow::Result<()> {
    let NewArgs { name, world, lang } = args;
    let project = Project { name: name.clone(), world: *world, lang: *lang };
    let files = project.create(Path::new(name))?;
    output.list(&files, &files, |files| {
        let mut table = Table::default();
        files.iter().for_each(|file| table.row([file.display().to_string()]));
        table
    })?;
    notice(&format!("next: cd {name} && quorate plugin test && quorate plugin build"));
    notice("note: the first test and build download the language's tools, which may take minutes");
    Ok(())
}

fn bench(args: &BenchArgs, output: Output) -> anyhow::Result<()> {
    let component = read(&args.file)?;
    let failed = |reason: String| {
        let path = args.file.display();
        let next = format!("quorate plugin check {path}");
        fatal(Exit::CheckFailed, format!("cannot benchmark {path}: {reason}"), next)
    };
    let world = world_of(&component).map_err(|error| failed(error.to_string()))?;
    if cfg!(debug_assertions) {
        notice("note: this is a debug build, so the timings are not representative");
    }
    if world == quorate_node::World::Agent {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let input = Bytes::copy_from_slice(args.input.as_bytes());
        let runtime = runtime.context("cannot start the async runtime")?;
        let timing = runtime.block_on(pace_agent(&component, input)).map_err(failed)?;
        return output.single(&timing, |timing| {
            let mut table = Table::fields();
            table.field("first request", format!("{:.0} µs", timing.first_us));
            table.field("p50", format!("{:.0} µs", timing.p50_us));
            table.field("p99", format!("{:.0} µs", timing.p99_us));
            table
        });
    }
    let timings = pace_balancer(&component, args.endpoints.into()).map_err(failed)?;
    output.list(&timings, &timings, |timings| {
        let mut table = Table::new(&["POLICY", "PICK", "IN NO-OP CALLS", "BATCHED (64)", "NATIVE"]);
        for timing in timings {
            let ns = |ns: f64| format!("{ns:.0} ns");
            let native = timing.native_ns.map_or_else(|| "-".to_owned(), ns);
            let calls = format!("{:.1}", timing.pick_calls);
            let [single, batched] = [timing.pick_ns, timing.batched_ns].map(ns);
            table.row([timing.policy.clone(), single, calls, batched, native]);
        }
        table
    })
}

/// Reads a component file. If that fails, the error suggests the command that builds it.
pub(crate) fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let dir = file.parent().filter(|dir| Project::read(dir).is_ok());
    let dir = dir.map_or_else(|| "DIR".to_owned(), |dir| dir.display().to_string());
    crate::exit::read(file, &format!("quorate plugin build {dir}"))
}
