//! `quorate-faulty --fault NAME=N …`: the CLI with an injected bug, for tests that prove the checks
//! notice it. This binary is never shipped, and no environment variable enables a fault.

use std::process::ExitCode;

use quorate_cli::Launch;

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let (flag, fault) = (arguments.next(), arguments.next());
    match Launch::faulty(flag, fault) {
        Ok(launch) => quorate_cli::main(&launch, arguments),
        Err(error) => quorate_cli::report_error(&error.into()),
    }
}
