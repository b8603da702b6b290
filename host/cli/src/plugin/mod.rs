//! `quorate plugin …`: from nothing to a component that a node takes.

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
use crate::exit::{Exit, ended};
use crate::launch::Launch;
use crate::output::{Output, Table, remark};
pub(crate) use check::answer;
use library::Named;
use project::{Lang, Project, World};
pub(crate) use project::{component_of, is_component};

/// What can be done with a plugin of one's own.
#[derive(Debug, Subcommand)]
pub(crate) enum PluginVerb {
    /// Begin a plugin: a folder with a small working one, its contract and its test.
    #[command(after_help = "\
Examples:
  quorate plugin new my-plugin
  quorate plugin new my-agent --world agent --lang python")]
    New(NewArgs),
    /// Build a plugin's component; fetches its language's tool the first time.
    #[command(after_help = "Example:\n  quorate plugin build my-plugin")]
    Build(DirArgs),
    /// Run a plugin's own tests.
    #[command(after_help = "Example:\n  quorate plugin test my-plugin")]
    Test(DirArgs),
    /// Check that a component keeps its contract and a node's limits; exits 7 if it does not.
    #[command(after_help = "\
Examples:
  quorate plugin check my-plugin.wasm
  quorate plugin check my-plugin.wasm -o json
  quorate plugin check my-agent.wasm --input hello")]
    Check(CheckArgs),
    /// Time a component, beside the policies that ship with the node and native code.
    #[command(after_help = "\
Examples:
  quorate plugin bench my-plugin.wasm
  quorate plugin bench my-plugin.wasm --endpoints 1000 -o json
  quorate plugin bench my-agent.wasm --input hello")]
    Bench(BenchArgs),
    /// Sign a component as its publisher; makes the key file where there is none.
    #[command(
        disable_version_flag = true,
        after_help = "\
Examples:
  quorate plugin sign my-plugin.wasm --version 1.0.0
  quorate plugin sign my-agent.wasm --version 1.0.0 --grant blobs --key acme.key"
    )]
    Sign(SignArgs),
    /// Show what a component is, and who signed it.
    #[command(after_help = "Example:\n  quorate plugin inspect my-plugin.wasm")]
    Inspect(InspectArgs),
    /// Put a signed plugin into the cluster, under its name and version.
    #[command(after_help = "Example:\n  quorate plugin push my-plugin.wasm")]
    Push(InspectArgs),
    /// Fetch a plugin that the cluster holds, or one from an OCI registry.
    #[command(after_help = "\
Examples:
  quorate plugin pull my-plugin@1.0.0 --to old.wasm
  quorate plugin pull acme:my-plugin@1.0.0 --registry ghcr.io")]
    Pull(PullArgs),
    /// List the plugins that the cluster holds.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate plugin ls")]
    Ls,
    /// Hold a plugin no more. What is in a slot stays.
    #[command(
        visible_alias = "delete",
        after_help = "Example:\n  quorate plugin rm my-plugin@1.0.0"
    )]
    Rm {
        /// Which.
        #[arg(value_name = "NAME@VERSION")]
        plugin: Named,
    },
    /// Take a publisher's plugins from now on. One that is trusted already keeps what they may have; to take
    /// that away, distrust it first.
    #[command(after_help = "\
Example:
  quorate plugin trust 8f0c…64 digits… --name acme --grant log")]
    Trust {
        /// The key that `quorate plugin sign` shows.
        key: PublisherKey,
        /// For people.
        #[arg(long)]
        name: String,
        /// An interface of `quorate:host` that its plugins may have; several.
        #[arg(long = "grant", value_name = "NAME")]
        grants: Vec<Grant>,
    },
    /// Take no more plugins of a publisher. What is in a slot stays, and what that may go back to.
    #[command(after_help = "Example:\n  quorate plugin distrust acme")]
    Distrust {
        /// Its name, or its key.
        publisher: String,
    },
    /// List the publishers that the cluster trusts.
    #[command(after_help = "Example:\n  quorate plugin publishers")]
    Publishers,
}

/// What a publisher says.
#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// The component, which the signature is written into, or its plugin's folder.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
    /// The publisher's key file; one of this user's own by default.
    #[arg(short, long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Its version, three numbers; never below one that was in use.
    #[arg(long)]
    version: Version,
    /// Its name; the file's stem by default.
    #[arg(long)]
    name: Option<String>,
    /// An interface of `quorate:host` that it wants; several. All that it imports by default.
    #[arg(long = "grant", value_name = "NAME")]
    grants: Vec<Grant>,
}

/// Which component.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// The component, or its plugin's folder.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
}

/// Which plugin, and where to.
#[derive(Debug, Args)]
pub(crate) struct PullArgs {
    /// Which; NAMESPACE:NAME@VERSION for one of a registry.
    #[arg(value_name = "NAME@VERSION")]
    plugin: Named,
    /// The file; NAME.wasm by default.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// The registry that has it; by default the one that `wkg` is set up with for its namespace.
    #[arg(long, value_name = "HOST")]
    registry: Option<Registry>,
}

/// What to begin.
#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Its name, and that of its folder: small letters, digits and hyphens.
    #[arg(value_parser = project::name)]
    name: String,
    /// What it is to do.
    #[arg(short, long, value_enum, default_value = "balancer")]
    world: World,
    /// What it is written in.
    #[arg(short, long, value_enum, default_value = "rust")]
    lang: Lang,
}

/// Which plugin.
#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// The folder that `quorate plugin new` made.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

/// Which component, and what it is given.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The component, or its plugin's folder.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
    /// A balancer's configuration.
    #[arg(long, value_name = "JSON", default_value = "")]
    config: String,
    /// What an agent is given to do, as text.
    #[arg(short, long, default_value = "hello")]
    input: String,
}

/// Which component, and what it is timed with.
#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// The component, or its plugin's folder.
    #[arg(value_name = "FILE", value_parser = PathBufValueParser::new().map(component_of))]
    file: PathBuf,
    /// How many endpoints a balancer chooses from.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    endpoints: u16,
    /// What an agent is given to do, as text.
    #[arg(short, long, default_value = "hello")]
    input: String,
}

#[derive(Serialize)]
struct Built {
    file: PathBuf,
    bytes: usize,
    digest: Digest,
}

/// Runs one verb to its end.
pub(crate) fn run(
    verb: &PluginVerb,
    global: &Global,
    launch: &Launch,
    output: Output,
) -> anyhow::Result<()> {
    match verb {
        PluginVerb::New(args) => begin(args, output),
        PluginVerb::Build(DirArgs { dir }) => {
            let file = build::build(dir, &Project::read(dir)?)?;
            let component = read(&file)?;
            let built = Built { bytes: component.len(), digest: Digest::of(&component), file };
            output.one(&built, |built| {
                let mut table = Table::of_fields();
                table.field("file", built.file.display());
                table.field("bytes", built.bytes);
                table.field("digest", built.digest);
                table
            })?;
            remark(&format!("next: quorate plugin check {}", built.file.display()));
            Ok(())
        }
        PluginVerb::Test(DirArgs { dir }) => build::test(dir, &Project::read(dir)?),
        PluginVerb::Check(args) => check::run(args, launch, output),
        PluginVerb::Bench(args) => bench(args, output),
        PluginVerb::Sign(args) => seal::sign(args, output),
        PluginVerb::Inspect(args) => seal::inspect(args, output),
        PluginVerb::Push(_)
        | PluginVerb::Pull(_)
        | PluginVerb::Ls
        | PluginVerb::Rm { .. }
        | PluginVerb::Trust { .. }
        | PluginVerb::Distrust { .. }
        | PluginVerb::Publishers => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.context("cannot start a runtime")?;
            if let PluginVerb::Pull(args) = verb
                && let Some(package) = registry::package(&args.plugin)
            {
                return registry::pull(&package, args, output);
            }
            if let PluginVerb::Pull(PullArgs { plugin, registry: Some(registry), .. }) = verb {
                let what =
                    format!("a plugin of {registry} has a namespace, and `{plugin}` has none");
                return Err(ended(
                    Exit::Usage,
                    what,
                    format!("quorate plugin pull NAMESPACE:{plugin}"),
                ));
            }
            runtime.block_on(ask(verb, &crate::verbs::client(global)?, output))
        }
    }
}

/// What is asked of the cluster.
async fn ask(verb: &PluginVerb, client: &Client, output: Output) -> anyhow::Result<()> {
    let change = match verb {
        PluginVerb::Push(args) => return library::push(client, &args.file, output).await,
        PluginVerb::Pull(args) => return library::pull(client, args, output).await,
        PluginVerb::Ls => return library::list(client, output).await,
        PluginVerb::Publishers => return library::publishers(client, output).await,
        PluginVerb::Rm { plugin: Named { name, version } } => {
            LibraryChange::Remove(name.clone(), *version)
        }
        PluginVerb::Trust { key, name, grants } => {
            let grants = grants.iter().map(|grant| grant.name().to_owned()).collect();
            let publisher = Publisher { key: *key, name: name.clone(), grants };
            return library::trust(client, publisher, output).await;
        }
        PluginVerb::Distrust { publisher } => {
            LibraryChange::Distrust(library::key_of(client, publisher).await?)
        }
        PluginVerb::New(_)
        | PluginVerb::Build(_)
        | PluginVerb::Test(_)
        | PluginVerb::Check(_)
        | PluginVerb::Bench(_)
        | PluginVerb::Sign(_)
        | PluginVerb::Inspect(_) => unreachable!("no cluster is asked for these"),
    };
    library::change(client, &change, output).await
}

fn begin(args: &NewArgs, output: Output) -> anyhow::Result<()> {
    let NewArgs { name, world, lang } = args;
    let project = Project { name: name.clone(), world: *world, lang: *lang };
    let files = project.create(Path::new(name))?;
    output.many(&files, &files, |files| {
        let mut table = Table::default();
        files.iter().for_each(|file| table.row([file.display().to_string()]));
        table
    })?;
    remark(&format!("next: cd {name} && quorate plugin test && quorate plugin build"));
    remark("note: the first time each fetches what the language needs, which may take minutes");
    Ok(())
}

fn bench(args: &BenchArgs, output: Output) -> anyhow::Result<()> {
    let component = read(&args.file)?;
    let failed = |why: String| {
        let shown = args.file.display();
        let next = format!("quorate plugin check {shown}");
        ended(Exit::CheckFailed, format!("{shown} cannot be timed: {why}"), next)
    };
    let world = world_of(&component).map_err(|error| failed(error.to_string()))?;
    if cfg!(debug_assertions) {
        remark("note: this program was built without optimisation, and so are its figures");
    }
    if world == quorate_node::World::Agent {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let input = Bytes::copy_from_slice(args.input.as_bytes());
        let runtime = runtime.context("cannot start a runtime")?;
        let pace = runtime.block_on(pace_agent(&component, input)).map_err(failed)?;
        return output.one(&pace, |pace| {
            let mut table = Table::of_fields();
            table.field("first work", format!("{:.0} µs", pace.first_us));
            table.field("then, p50", format!("{:.0} µs", pace.p50_us));
            table.field("p99", format!("{:.0} µs", pace.p99_us));
            table
        });
    }
    let paces = pace_balancer(&component, args.endpoints.into()).map_err(failed)?;
    output.many(&paces, &paces, |paces| {
        let mut table = Table::with_heads(&["POLICY", "A PICK", "BARE CALLS", "OF 64", "NATIVE"]);
        for pace in paces {
            let ns = |ns: f64| format!("{ns:.0} ns");
            let native = pace.native_ns.map_or_else(|| "-".to_owned(), ns);
            let calls = format!("{:.1}", pace.pick_calls);
            let [one, of_64] = [pace.pick_ns, pace.batched_ns].map(ns);
            table.row([pace.policy.clone(), one, calls, of_64, native]);
        }
        table
    })
}

/// A component file; where it is not there, how to build it.
pub(crate) fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let folder = file.parent().filter(|folder| Project::read(folder).is_ok());
    let folder = folder.map_or_else(|| "FOLDER".to_owned(), |folder| folder.display().to_string());
    crate::exit::read(file, &format!("quorate plugin build {folder}"))
}
