//! Log output: text for a terminal, JSON for a log collector.

use std::fmt;
use std::io::IsTerminal as _;

use quorate_api::{AUDIT_TARGET, INTENT_TARGET};
use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

use crate::args::run::NodeCommand;
use crate::args::{AgentCommand, Cli, Command};
use crate::exit::{Exit, fatal};
use crate::output::{self, Output, escape};

/// A node's default log filter; libraries log only problems.
const NODE_LOG: &str = "info,libp2p=warn,libp2p_swarm=warn";
/// The default of an interactive `node start`: problems, and what a join is waiting for.
const INTERACTIVE_LOG: &str = "warn,quorate_cli::commands::node::start=info";
/// The default of `agent proxy`: problems, and when they end.
const PROXY_LOG: &str = "warn,quorate_client::proxy=info";
/// openraft logs each clean stop as an error, and each message to a stopped peer as a warning. The
/// `raft` crate reports its real failures, with their causes.
const SILENT_LIBRARIES: &str = "openraft=off";
/// Holds a `tracing` filter. The defaults for libraries still apply unless the filter names them,
/// so that `info` does not enable every library's output.
const LOG_VARIABLE: &str = "QUORATE_LOG";

/// Whether a person reads both output streams, and has asked for neither JSON nor a log filter.
pub(crate) fn is_interactive(output: Output) -> bool {
    let has_filter = std::env::var_os(LOG_VARIABLE).is_some_and(|filter| !filter.is_empty());
    output::is_terminal() && std::io::stderr().is_terminal() && !output.is_json() && !has_filter
}

/// Sends logs to standard error. Nodes log at `info`, other commands at `warn`.
pub(crate) fn init(cli: &Cli, output: Output) -> anyhow::Result<()> {
    let directives = std::env::var(LOG_VARIABLE).unwrap_or_default();
    // The per-library defaults would override a global `off` or `error`.
    let silences = |text: &str| ["off", "error"].iter().any(|it| text.eq_ignore_ascii_case(it));
    let is_quiet = directives.split(',').any(silences);
    let is_node = matches!(cli.command, Command::Node(_)) && !cli.command.uses_cluster();
    let default = if is_node && !is_quiet { NODE_LOG } else { "warn" };
    let is_start = matches!(cli.command, Command::Node(NodeCommand::Start(_)));
    let default = if is_start && is_interactive(output) { INTERACTIVE_LOG } else { default };
    let is_proxy = matches!(cli.command, Command::Agent(AgentCommand::Proxy(_)));
    let default = if is_proxy && !is_quiet { PROXY_LOG } else { default };

    // The most specific directive wins, so only one that names the audit trail can silence it.
    let audit = format!("{AUDIT_TARGET}=info,{INTENT_TARGET}=info");
    let all = format!("{default},{SILENT_LIBRARIES},{audit},{directives}");
    let filter = EnvFilter::try_new(all).map_err(|error| {
        let message = format!("invalid log filter {LOG_VARIABLE}=`{directives}`: {error}");
        let next =
            format!("unset it, or use a filter such as {LOG_VARIABLE}=quorate_raft=debug,info");
        fatal(Exit::Usage, message, next)
    })?;
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // The subscriber would report a failed write on standard error too, and panic. A full log disk
    // must not crash the thread that logs.
    let subscriber = subscriber.log_internal_errors(false);
    if std::io::stderr().is_terminal() {
        subscriber.fmt_fields(escaped_fields()).init();
    } else {
        subscriber.json().init();
    }
    Ok(())
}

/// Formats the fields of events and spans as the default does, but escapes their values.
fn escaped_fields() -> impl for<'writer> FormatFields<'writer> + Send + Sync + 'static {
    let format = |writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug| {
        let value = format!("{value:?}");
        match field.name() {
            "message" => write!(writer, "{}", escape(&value)),
            name => write!(writer, "{name}={}", escape(&value)),
        }
    };
    debug_fn(format).delimited(" ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn terminal_log_escapes_messages_and_fields() {
        let log = tempfile::NamedTempFile::new().expect("temp file");
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().expect("reopened"));
        let subscriber = subscriber.with_ansi(false).fmt_fields(super::escaped_fields()).finish();
        let name = "a\nINFO forged\x1b[2J\u{202e}";
        tracing::subscriber::with_default(subscriber, || {
            tracing::info_span!("agent", %name).in_scope(|| tracing::info!(%name, "lost {name}"));
        });
        let text = std::fs::read_to_string(log.path()).expect("written");
        assert_eq!(text.matches(r"a\nINFO forged\u{1b}[2J\u{202e}").count(), 3, "{text:?}");
    }
}
