//! The entry point: parses arguments, sets up logging, runs the command and reports its error.

use std::ffi::OsString;
use std::num::ParseIntError;
use std::process::ExitCode;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

use crate::args::cluster::ClusterCommand;
use crate::args::run::NodeCommand;
use crate::args::{Cli, Command, Scope};
use crate::commands::{self, cluster, demo, dev, manual, node, plugin, sim, storage};
use crate::exit::{CHECK_NODES, Exit, classify, classify_with, report};
use crate::launch::Launch;
use crate::output::{Output, escape, notice_lines, progress, redact, warn};
use crate::process::supervisor;
use crate::{deadline, logging};

/// Runs the command in `arguments`, which exclude the binary's name, and prints any error once.
/// Child nodes are started as `launch` specifies.
pub fn main(launch: &Launch, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let mut arguments = arguments.peekable();
    if arguments.next_if(|first| first == supervisor::ARGUMENT).is_some() {
        return supervisor::run(arguments).unwrap_or_else(|error| report_error(&error));
    }
    let cli = match Cli::read(std::iter::once("quorate".into()).chain(arguments)) {
        Ok(cli) => cli,
        Err(error) => return report_usage(error),
    };
    let Err(error) = run(&cli, launch) else { return ExitCode::SUCCESS };
    let (exit, next) = classify_with(&error, cli.command.list_hint());
    // A failed `cluster status` must not suggest itself.
    let is_status = matches!(cli.command, Command::Cluster(ClusterCommand::Status));
    let is_circular = is_status && next.contains("`quorate cluster status`");
    report(&error, (exit, if is_circular { CHECK_NODES.to_owned() } else { next }))
}

/// Prints an error with its causes and next step, and returns its exit code.
pub fn report_error(error: &anyhow::Error) -> ExitCode {
    report(error, classify(error))
}

/// Prints help to standard output with code 0, or a usage error to standard error with code 2.
fn report_usage(mut error: clap::Error) -> ExitCode {
    let typed = |(kind, value): (ContextKind, &ContextValue)| {
        let ContextValue::String(text) = value else { return None };
        (escape(&redact(text)) != *text).then(|| (kind, text.clone()))
    };
    let unsafe_values: Vec<_> = error.context().filter_map(typed).collect();
    let source = std::error::Error::source(&error);
    let is_number = source.is_some_and(|cause| cause.is::<ParseIntError>());
    let cause = source.map(ToString::to_string);
    if unsafe_values.is_empty() && !is_number {
        error.exit();
    }
    for (kind, text) in &unsafe_values {
        error.insert(*kind, ContextValue::String(escape(text).into_owned()));
    }
    // The tips and the value parser's message may quote the value again.
    error.remove(ContextKind::Suggested);
    let mut message = error.render().ansi().to_string();
    if let Some(cause) = cause {
        let plain =
            if is_number { "expected a whole number in range".into() } else { escape(&cause) };
        message = message.replace(&cause, &plain);
    }
    notice_lines(StyledStr::from(message).to_string().lines());
    Exit::Usage.into()
}

fn run(cli: &Cli, launch: &Launch) -> anyhow::Result<()> {
    let output = Output::new(cli.global.output);
    logging::init(cli, output)?;
    cli.check_reach()?;
    cli.unused_flags().iter().for_each(warn);
    cli.warnings.iter().for_each(warn);
    if let Some(limit) = cli.time_limit() {
        deadline::start(limit, &cli.command)?;
    }
    // Servers log to the terminal, and the demo draws on it.
    if !output.is_json() && cli.command.scope() != Scope::Server {
        progress::enable();
    }
    let result = dispatch(cli, launch, output);
    // At the limit, a server shuts down as it does on SIGTERM.
    if cli.command.scope() == Scope::Server && deadline::has_passed() {
        return Err(deadline::error());
    }
    result
}

fn dispatch(cli: &Cli, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let online = || commands::run(cli, launch, output);
    match &cli.command {
        Command::Node(NodeCommand::Run(args)) => node::run(args, launch, output),
        Command::Node(NodeCommand::Start(args)) => node::start(args, launch, output),
        Command::Node(NodeCommand::Check(args)) => node::check(args, output),
        Command::Context(cmd) => commands::context::run(cmd, &cli.global, output),
        Command::Node(NodeCommand::Key { file }) => cluster::membership::key(file, output),
        Command::Node(NodeCommand::Compile { order }) => {
            quorate_node::run_compile_subprocess(order).map_err(anyhow::Error::msg)
        }
        Command::Node(NodeCommand::Answer { config }) => plugin::answer(config, launch),
        Command::Dev(args) => dev::run(args, launch, output),
        Command::Demo(args) => demo::run(args, launch, output),
        Command::Sim(cmd) => sim::run(cmd, launch, output),
        Command::Plugin(cmd) => plugin::run(cmd, &cli.global, launch, output),
        Command::Completion(args) => manual::completion(args.shell),
        Command::Man(args) => manual::man(&args.dir, output),
        Command::Storage(cmd) => storage::run(cmd, output),
        Command::Cluster(ClusterCommand::Restore(args)) => cluster::restore::restore(args, output),
        Command::Cluster(ClusterCommand::Recover(args)) => cluster::restore::recover(args, output),
        Command::Bft(cmd) => cmd.run_offline(output).unwrap_or_else(online),
        Command::Node(NodeCommand::Drain(_))
        | Command::Token(_)
        | Command::Task(_)
        | Command::Queue(_)
        | Command::Quota(_)
        | Command::Apply(_)
        | Command::Export(_)
        | Command::Namespace(_)
        | Command::Schedule(_)
        | Command::Session(_)
        | Command::Blob(_)
        | Command::Call(_)
        | Command::Kv(_)
        | Command::Lock(_)
        | Command::Elect(_)
        | Command::Agent(_)
        | Command::Secret(_)
        | Command::Policy(_)
        | Command::Cluster(_)
        | Command::Member(_)
        | Command::Events(_)
        | Command::Decide(_)
        | Command::Mcp
        | Command::Bench(_)
        | Command::Gossip(_)
        | Command::Swarm(_)
        | Command::Doctor
        | Command::Audit(_) => online(),
    }
}
