//! `quorate plugin check`: runs the conformance checks on a component. A policy must also make
//! identical choices in three separate processes.

use std::io::{Read as _, Write as _};

use anyhow::Context as _;
use bytes::Bytes;
use quorate_node::World;
use quorate_node::conformance::{
    Check, answers, check_agent, check_balancer, check_failure, check_nodes, world_of,
};
use quorate_types::Digest;
use serde::Serialize;

use crate::args::plugin::CheckArgs;
use crate::exit::{Exit, fatal};
use crate::launch::Launch;
use crate::output::progress::Progress;
use crate::output::{Output, Table};
use crate::plugin::parts::stored_digest;
use crate::plugin::{read, warn_of_fake_network};

#[derive(Serialize)]
struct CheckReport<'a> {
    passed: bool,
    digest: Digest,
    checks: &'a [Check],
}

pub(super) fn run(args: &CheckArgs, launch: &Launch, output: Output) -> anyhow::Result<()> {
    let file = args.file.display();
    let component = read(&args.file)?;
    let world = world_of(&component)
        .map_err(|error| fatal(Exit::CheckFailed, format!("{file}: {error}"), ""))?;
    warn_of_fake_network(&file, &component);

    let progress = Progress::spinner(&format!("checking {file}"));
    let mut checks = match world {
        World::Balancer => check_balancer(&component, args.config.as_bytes())?,
        World::Failure => check_failure(&component, args.config.as_bytes())?,
        World::Agent => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let input = Bytes::copy_from_slice(args.input.as_bytes());
            runtime
                .context("cannot start the async runtime")?
                .block_on(check_agent(&component, input))?
        }
    };
    if world != World::Agent && checks.iter().all(|check| check.passed) {
        progress.describe("comparing the choices of separate processes");
        checks.push(check_nodes(&component, || {
            let mut node = launch.command()?;
            node.args(["node", "answer", &*args.config]);
            Ok(node)
        }));
    }
    drop(progress);
    let failed = checks.iter().filter(|check| !check.passed).count();
    let digest = stored_digest(&component);
    output.list(&CheckReport { passed: failed == 0, digest, checks: &checks }, &checks, rows)?;
    if failed == 0 {
        return Ok(());
    }
    let message = format!("{failed} of {} checks of {file} failed", checks.len());
    Err(fatal(Exit::CheckFailed, message, ""))
}

/// `quorate node answer`: prints a digest of the choices of the policy on standard input.
pub(crate) fn answer(config: &str, launch: &Launch) -> anyhow::Result<()> {
    let mut component = Vec::new();
    std::io::stdin().lock().read_to_end(&mut component)?;
    let digest = answers(&component, config.as_bytes(), launch.compiler()?);
    Ok(writeln!(std::io::stdout(), "{}", digest.map_err(anyhow::Error::msg)?)?)
}

fn rows(checks: &[Check]) -> Table {
    let mut table = Table::new(&["CHECK", "RESULT", "DETAILS"]);
    for check in checks {
        let result = if check.passed { "ok" } else { "FAILED" };
        table.row([check.what.to_owned(), result.to_owned(), check.found.clone()]);
    }
    table
}
