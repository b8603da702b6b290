//! The entry point: parses arguments, sets up logging, runs the command and reports its error.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::Parser as _;
use tracing_subscriber::EnvFilter;

use crate::args::cluster::ClusterCommand;
use crate::args::run::NodeCommand;
use crate::args::{Cli, Command};
use crate::commands::{self, cluster, demo, dev, node, plugin, sim, storage};
use crate::exit::{CHECK_NODES, Exit, classify, classify_with, fatal};
use crate::launch::Launch;
use crate::output::{Output, notice};

/// A node's default log filter; libraries log only problems. Otherwise an openraft leader would
/// report an unreachable member at every heartbeat, 26 lines a second.
const NODE_LOG: &str = "info,openraft=warn,openraft::core::heartbeat=error,openraft::replication=error,\
    openraft::engine::handler::replication_handler=error,libp2p=warn,libp2p_swarm=warn";
/// Holds a `tracing` filter. The defaults for libraries still apply unless the filter names them,
/// so that `info` does not enable every library's output.
const LOG_VARIABLE: &str = "QUORATE_LOG";
/// Filters that use the released name of a renamed crate keep working.
const RENAMED_LOG_TARGETS: [(&str, &str); 2] =
    [("quorate_crank", "quorate_runtime"), ("quorate_council", "quorate_bft_runtime")];

/// Runs the command in `arguments`, which exclude the binary's name, and prints any error once.
/// Child nodes are started as `launch` specifies.
pub fn main(launch: &Launch, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(std::iter::once("quorate".into()).chain(arguments)) {
        Ok(cli) => cli,
        // Prints help to standard output with code 0, a usage error to standard error with 2.
        Err(error) => error.exit(),
    };
    let list_hint = cli.command.list_hint();
    let is_status = matches!(cli.command, Command::Cluster(ClusterCommand::Status));
    let Err(error) = run(cli, launch) else { return ExitCode::SUCCESS };
    let (exit, next) = classify_with(&error, list_hint);
    // A failed `cluster status` must not suggest itself.
    let is_circular = is_status && next.contains("`quorate cluster status`");
    print_error(&error, (exit, if is_circular { CHECK_NODES.to_owned() } else { next }))
}

/// Prints an error with its causes and next step, and returns its exit code.
pub fn report_error(error: &anyhow::Error) -> ExitCode {
    print_error(error, classify(error))
}

fn print_error(error: &anyhow::Error, (exit, next): (Exit, String)) -> ExitCode {
    notice(&format!("error: {error:#}"));
    if !next.is_empty() {
        notice(&format!("next: {next}"));
    }
    exit.into()
}

fn run(cli: Cli, launch: &Launch) -> anyhow::Result<()> {
    let output = Output::new(cli.global.output);
    init_logging(&cli)?;
    match &cli.command {
        Command::Node(NodeCommand::Run(args)) => node::run(args, launch, output),
        Command::Node(NodeCommand::Key { file }) => cluster::membership::key(file, output),
        Command::Node(NodeCommand::Compile { order }) => {
            quorate_node::run_compile_subprocess(order).map_err(anyhow::Error::msg)
        }
        Command::Node(NodeCommand::Answer { config }) => plugin::answer(config, launch),
        Command::Dev(args) => dev::run(args, launch, output),
        Command::Demo(args) => demo::run(args, launch, output),
        Command::Sim(cmd) => sim::run(cmd, launch, output),
        Command::Plugin(cmd) => plugin::run(cmd, &cli.global, launch, output),
        Command::Storage(cmd) => storage::run(cmd, output),
        Command::Cluster(ClusterCommand::Restore(args)) => cluster::restore::restore(args, output),
        Command::Cluster(ClusterCommand::Recover(args)) => cluster::restore::recover(args, output),
        Command::Bft(cmd) => cmd.run_offline(output).unwrap_or_else(|| commands::run(&cli, output)),
        Command::Task(_)
        | Command::Call(_)
        | Command::Kv(_)
        | Command::Lock(_)
        | Command::Elect(_)
        | Command::Agent(_)
        | Command::Policy(_)
        | Command::Cluster(_)
        | Command::Member(_)
        | Command::Events(_)
        | Command::Decide(_)
        | Command::Audit(_) => commands::run(&cli, output),
    }
}

/// Sends logs to standard error. Nodes log at `info`, other commands at `warn`.
fn init_logging(cli: &Cli) -> anyhow::Result<()> {
    let mut directives = std::env::var(LOG_VARIABLE).unwrap_or_default();
    for (released, renamed) in RENAMED_LOG_TARGETS {
        directives = directives.replace(released, renamed);
    }
    // The per-library defaults would override a global `off` or `error`.
    let is_quiet = directives.split(',').any(|directive| matches!(directive, "off" | "error"));
    let is_verbose = matches!(cli.command, Command::Node(_)) && !is_quiet;
    let default = if is_verbose { NODE_LOG } else { "warn" };
    let filter = EnvFilter::try_new(format!("{default},{directives}")).map_err(|error| {
        let message = format!("invalid log filter {LOG_VARIABLE}=`{directives}`: {error}");
        let next =
            format!("unset it, or use a filter such as {LOG_VARIABLE}=quorate_raft=debug,info");
        fatal(Exit::Usage, message, next)
    })?;
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // The subscriber would report a failed write on standard error too, and panic. A full log disk
    // must not crash the thread that logs.
    let subscriber = subscriber.log_internal_errors(false);
    // Text for a terminal, JSON for a log collector.
    if std::io::stderr().is_terminal() {
        subscriber.init();
    } else {
        subscriber.json().init();
    }
    Ok(())
}
