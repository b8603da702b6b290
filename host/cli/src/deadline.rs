//! The limit that `--timeout` puts on a whole command.
//!
//! Async commands stop at the limit and clean up. A watchdog thread ends the others, such as one
//! that is blocked on standard input or in a compiler.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use rustix::process::{Signal, getpid, kill_process};

use crate::args::{Command, Scope};
use crate::exit::{Exit, fatal};
use crate::process::tree::Tree;

/// Time for a request that ran into the same limit to report its own, more specific error.
const REQUEST_GRACE: Duration = Duration::from_millis(750);
/// Time for an async command to clean up, such as to release a lock.
const CLEANUP_GRACE: Duration = Duration::from_millis(1_500);
/// Time for nodes to finish short work, transfer leadership and close their logs.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(25);

static LIMIT: OnceLock<(Instant, Duration)> = OnceLock::new();

/// Starts the clock.
pub(crate) fn start(timeout: Duration, command: &Command) -> anyhow::Result<()> {
    LIMIT.get_or_init(|| (Instant::now() + timeout, timeout));
    let (is_server, is_async) = (command.scope() == Scope::Server, command.uses_cluster());
    let tree = Tree::new();
    std::thread::Builder::new().name("deadline".to_owned()).spawn(move || {
        std::thread::sleep(timeout);
        if is_server {
            kill_process(getpid(), Signal::TERM).ok();
            std::thread::sleep(SHUTDOWN_GRACE);
        } else if is_async {
            std::thread::sleep(REQUEST_GRACE + CLEANUP_GRACE);
        }
        crate::exit::abort(&error(), || tree.kill());
    })?;
    Ok(())
}

pub(crate) fn has_passed() -> bool {
    LIMIT.get().is_some_and(|(until, _timeout)| Instant::now() >= *until)
}

/// Completes at the limit, or never if there is none.
pub(crate) async fn reached() {
    match LIMIT.get() {
        Some((until, _timeout)) => tokio::time::sleep_until((*until).into()).await,
        None => std::future::pending().await,
    }
}

/// Runs a command until it ends or the limit has passed.
pub(crate) async fn bound(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let expired = async {
        reached().await;
        tokio::time::sleep(REQUEST_GRACE).await;
    };
    tokio::select! {
        result = command => result,
        () = expired => Err(error()),
    }
}

pub(crate) fn error() -> anyhow::Error {
    let timeout = LIMIT.get().map_or(Duration::ZERO, |(_until, timeout)| *timeout);
    let next = "pass a longer --timeout; a change that was already sent may still take effect";
    fatal(Exit::NoQuorum, format!("timed out after {timeout:?}"), next)
}
