//! Checks that a policy is deterministic across nodes, by running the same inputs in several
//! processes that each compile it as a node would.

use std::io::{self, Read, Write as _};
use std::process::{Command, Stdio};

use quorate_types::Digest;
use quorate_types::text::error_chain;

use super::{Check, balancer, failure, world_of};
use crate::builtin::World;
use crate::compile::subprocess::CompilerCommand;

/// The size of the smallest fault-tolerant cluster.
const NODES: usize = 3;
const ANSWER_BYTES_MAX: u64 = 4096;

/// Returns a digest of a policy's outputs and fuel use for fixed inputs. Agents need not be
/// deterministic, so they are rejected.
///
/// # Errors
/// Returns a human-readable message if the component cannot run.
pub fn answers(
    component: &[u8],
    config: &[u8],
    compiler: CompilerCommand,
) -> Result<Digest, String> {
    match world_of(component).map_err(|error| error_chain(&error))? {
        World::Balancer => balancer::answers(component, config, compiler),
        World::Failure => failure::answers(component, config, compiler),
        World::Agent => Err("agents need not be deterministic".to_owned()),
    }
}

/// Compares the output of several processes created by `node`. Each must read the component from
/// stdin and print the result of [`answers`].
pub fn check_nodes(component: &[u8], node: impl Fn() -> io::Result<Command> + Sync) -> Check {
    let outputs = std::thread::scope(|scope| {
        let outputs = [(); NODES].map(|()| scope.spawn(|| run_process(node(), component)));
        outputs.map(|one| one.join().unwrap_or_else(|_panic| Err("thread panicked".to_owned())))
    });
    Check::of("equal on 3 nodes", agreed(outputs))
}

fn agreed(outputs: [Result<String, String>; NODES]) -> Result<String, String> {
    let mut answers = Vec::new();
    for (nth, answer) in outputs.into_iter().enumerate() {
        answers.push(answer.map_err(|why| format!("node {} failed: {why}", nth + 1))?);
    }
    match answers.iter().position(|answer| *answer != answers[0]) {
        Some(other) => Err(format!("node {} disagrees with node 1", other + 1)),
        None => Ok(format!("{NODES} independent processes gave identical results")),
    }
}

fn run_process(node: io::Result<Command>, component: &[u8]) -> Result<String, String> {
    let broken = |error: io::Error| error.to_string();
    let mut node = node.map_err(broken)?;
    node.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut node = node.spawn().map_err(broken)?;
    if let Some(mut stdin) = node.stdin.take() {
        // If the process has already exited, its stderr explains why.
        stdin.write_all(component).ok();
    }
    let read_text = |from: Option<&mut dyn Read>| {
        let mut text = String::new();
        let read = from.map(|from| from.take(ANSWER_BYTES_MAX).read_to_string(&mut text));
        read.transpose().map_err(broken)?;
        Ok::<_, String>(text.trim().to_owned())
    };
    let answer = read_text(node.stdout.as_mut().map(|out| out as _))?;
    let message = read_text(node.stderr.as_mut().map(|err| err as _))?;
    let ended = node.wait().map_err(broken)?;
    if ended.success() { Ok(answer) } else { Err(format!("{message} ({ended})")) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Runs the check with a different script for the third process.
    fn checked(usual: &str, third: &str) -> Check {
        let started = AtomicUsize::new(0);
        check_nodes(b"a component", || {
            let is_third = started.fetch_add(1, Ordering::Relaxed) == 2;
            let mut node = Command::new("/bin/sh");
            node.args(["-c", if is_third { third } else { usual }]);
            Ok(node)
        })
    }

    #[test]
    fn disagreeing_or_failing_process_is_reported() {
        assert!(checked("sha256sum", "sha256sum").passed);
        let other = checked("sha256sum", "echo 7");
        assert!(!other.passed && other.found.contains("disagrees"), "{other:?}");
        let silent = checked("sha256sum", "cat > /dev/null; echo no engine >&2; exit 3");
        assert!(!silent.passed && silent.found.contains("failed: no engine"), "{silent:?}");
    }
}
