//! `quorate plugin`: dispatches the subcommands, and implements `new`, `build` and `bench`.

pub(crate) mod catalog;
mod check;
mod interpret;
mod registry;
mod run;
mod sign;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bytes::Bytes;
use quorate_client::Client;
use quorate_node::conformance::benchmark::{benchmark_agent, benchmark_balancer};
use quorate_node::conformance::world_of;
use quorate_types::Digest;
use quorate_types::plugin::{Publisher, RegistryChange};
use serde::Serialize;

use crate::args::Global;
use crate::args::plugin::{
    BenchArgs, DirArgs, ENDPOINTS_DEFAULT, INPUT_DEFAULT, NewArgs, PluginCommand, PullArgs,
};
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::output::{Output, Table, notice, quote};
use crate::plugin::parts::stored_digest;
use crate::plugin::project::Project;
use crate::plugin::source;
use crate::plugin::{PluginRef, build, read};
pub(crate) use check::answer;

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
            let file = if source::is_source(dir) {
                build_source(dir)?
            } else {
                build::build(dir, &Project::read(dir)?)?
            };
            let component = read(&file)?;
            let built =
                BuildReport { bytes: component.len(), digest: stored_digest(&component), file };
            output.item(&built, |built| {
                let mut table = Table::fields();
                table.field("file", built.file.display());
                table.field("bytes", built.bytes);
                table.field("digest", built.digest);
                table
            })?;
            notice(&format!("next: quorate plugin check {}", quote(built.file.display())));
            Ok(())
        }
        PluginCommand::Test(DirArgs { dir }) => {
            build::test(dir, &Project::read(dir)?)?;
            if !output.is_json() {
                return Ok(());
            }
            output.item(&serde_json::json!({ "passed": true }), |_| Table::fields())
        }
        PluginCommand::Check(args) => {
            check_flags(&args.file, (!args.config.is_empty(), "--config"), &args.input)?;
            check::run(args, launch, output)
        }
        PluginCommand::Bench(args) => {
            let has_endpoints = args.endpoints != ENDPOINTS_DEFAULT;
            check_flags(&args.file, (has_endpoints, "--endpoints"), &args.input)?;
            bench(args, output)
        }
        PluginCommand::Run(args) => run::run(args, output),
        PluginCommand::Interpret(args) => interpret::run(args),
        PluginCommand::Sign(args) => sign::sign(args, output),
        PluginCommand::Inspect(args) => sign::inspect(args, output),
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
                let next = format!("quorate plugin pull {}", quote(format!("NAMESPACE:{plugin}")));
                return Err(fatal(Exit::Usage, message, next));
            }
            let client = crate::commands::client(global)?;
            runtime.block_on(crate::deadline::bound(run_online(cmd, &client, output)))
        }
    }
}

async fn run_online(cmd: &PluginCommand, client: &Client, output: Output) -> anyhow::Result<()> {
    let change = match cmd {
        PluginCommand::Push(args) => return catalog::push(client, &args.file, output).await,
        PluginCommand::Pull(args) => return catalog::pull(client, args, output).await,
        PluginCommand::Ls => return catalog::list(client, output).await,
        PluginCommand::Publishers => return catalog::publishers(client, output).await,
        PluginCommand::Rm { plugin: PluginRef { name, version } } => {
            RegistryChange::Remove(name.clone(), *version)
        }
        PluginCommand::Trust { key, name, grants } => {
            let grants = grants.iter().map(|grant| grant.name().to_owned()).collect();
            let publisher = Publisher { key: *key, name: name.to_string(), grants };
            return catalog::trust(client, publisher, output).await;
        }
        PluginCommand::Distrust { publisher } => {
            RegistryChange::Distrust(catalog::find_key(client, publisher).await?)
        }
        PluginCommand::New(_)
        | PluginCommand::Build(_)
        | PluginCommand::Test(_)
        | PluginCommand::Check(_)
        | PluginCommand::Run(_)
        | PluginCommand::Interpret(_)
        | PluginCommand::Bench(_)
        | PluginCommand::Sign(_)
        | PluginCommand::Inspect(_) => unreachable!("these subcommands run offline"),
    };
    catalog::change(client, &change, output).await
}

/// Writes the component of a worker beside its source, for example in order to sign it.
fn build_source(entry: &Path) -> anyhow::Result<PathBuf> {
    let component = source::Worker::new(entry, None).build()?.join()?;
    let file = entry.with_extension("wasm");
    std::fs::write(&file, component).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(file)
}

/// Refuses a flag that is for the other kind of component.
fn check_flags(
    file: &Path,
    (is_given, policy_flag): (bool, &str),
    input: &str,
) -> anyhow::Result<()> {
    let world = read(file).ok().and_then(|component| world_of(&component).ok());
    let (flag, kind) = match world.map(|world| world == quorate_node::World::Agent) {
        Some(true) if is_given => (policy_flag, "an agent"),
        Some(false) if input != INPUT_DEFAULT => ("--input", "a policy"),
        Some(_) | None => return Ok(()),
    };
    Err(fatal(Exit::Usage, format!("{flag} does not apply to {kind}"), "remove it"))
}

fn create(args: &NewArgs, output: Output) -> anyhow::Result<()> {
    let NewArgs { name, world, lang } = args;
    let project = Project::new(name.to_string(), *world, *lang);
    let files = project.create(Path::new(&project.name))?;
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
        let next = format!("quorate plugin check {}", quote(&path));
        fatal(Exit::CheckFailed, format!("cannot benchmark {path}: {reason}"), next)
    };
    let world = world_of(&component).map_err(|error| failed(error.to_string()))?;
    if world == quorate_node::World::Failure {
        let message = "a failure policy runs only after failures, so it has no benchmark";
        let next = format!("quorate sim policy {}", quote(args.file.display()));
        return Err(fatal(Exit::CheckFailed, message, next));
    }
    if cfg!(debug_assertions) {
        notice("note: this is a debug build, so the timings are not representative");
    }
    if world == quorate_node::World::Agent {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let input = Bytes::copy_from_slice(args.input.as_bytes());
        let runtime = runtime.context("cannot start the async runtime")?;
        let timing = runtime.block_on(benchmark_agent(&component, input)).map_err(failed)?;
        return output.item(&timing, |timing| {
            let mut table = Table::fields();
            table.field("first request", format!("{:.0} µs", timing.first_us));
            table.field("p50", format!("{:.0} µs", timing.p50_us));
            table.field("p99", format!("{:.0} µs", timing.p99_us));
            table
        });
    }
    let timings = benchmark_balancer(&component, args.endpoints.into()).map_err(failed)?;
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
