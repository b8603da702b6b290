//! Runs `host/clients/rust/examples/upgrade_worker.rs`, as built against the released client.

use std::path::Path;
use std::process::Stdio;

use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::harness::TIMEOUT;

/// The worker for the tasks of every `Record`, and the turns of every `Conversation`.
pub(super) struct ReleasedWorker(Child);

impl ReleasedWorker {
    /// `released` is the path of the released `quorate`.
    pub(super) fn start(released: &str, urls: &[String], ca: Option<&Path>, token: &str) -> Self {
        let program = Path::new(released).with_file_name("examples/upgrade_worker");
        let started = Command::new(&program)
            .env("QUORATE_URL", urls.join(","))
            .env("QUORATE_TOKEN", token)
            .envs(ca.map(|file| ("QUORATE_CA_CERT", file)))
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn();

        Self(started.unwrap_or_else(|error| panic!("cannot start {}: {error}", program.display())))
    }

    /// Stops the worker, which checks that no step has run twice.
    pub(super) async fn stop(mut self) {
        // Waiting closes its standard input.
        let status = timeout(TIMEOUT, self.0.wait()).await.expect("the worker ends");
        assert!(status.expect("a child").success(), "the worker has failed");
    }
}
