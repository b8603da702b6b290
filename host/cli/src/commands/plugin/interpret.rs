//! `quorate plugin interpret`, with which the packaging scripts run a worker's interpreter.

use anyhow::Context as _;
use quorate_node::conformance::{SharedFolder, run_interpreter};
use quorate_node::{Allowlist, HttpEgress, LocalMachine, TcpConnections};

use crate::args::instance::MountArg;
use crate::args::plugin::InterpretArgs;
use crate::args::strings::{tcp_strings, to_strings};
use crate::exit::{Exit, fatal};
use crate::output::notice;
use crate::plugin::compile_cache;
use crate::plugin::read;

pub(super) fn run(args: &InterpretArgs) -> anyhow::Result<()> {
    let interpreter = read(&args.component)?;

    // WASI has only variables in UTF-8.
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let machine = LocalMachine {
        variables: variables.collect(),
        hosts: Allowlist::new(&to_strings(&args.http)),
        http: HttpEgress::new(None).into(),
        tcp: TcpConnections::default().restricted_to(&tcp_strings(&args.tcp)),
        log: |_level, text| notice(text),
    };

    let shared = |MountArg { folder, path, is_writable }| SharedFolder {
        host: folder,
        guest: path,
        is_writable,
    };
    let folders: Vec<_> = args.folders.iter().cloned().map(shared).collect();

    let ran = run_interpreter(&interpreter, &folders, compile_cache(), Box::new(machine));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .context("cannot start the async runtime")?
        .block_on(ran)
        .map_err(|message| fatal(Exit::Failed, message, ""))
}
