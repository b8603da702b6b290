//! The `quorate` binary. It cannot inject faults into a real node.

use std::process::ExitCode;

use quorate_cli::Launch;

fn main() -> ExitCode {
    quorate_cli::main(&Launch::plain(), std::env::args_os().skip(1))
}
