//! The steps of both `quorate lock` and `quorate elect`: waiting for a lock or for leadership,
//! noticing its loss, and running a command in between.

use std::time::{Duration, Instant};

use quorate_client::{ClientError, LeaseOptions, SessionLease, StreamSession};
use quorate_types::Token;
use quorate_types::kv::LockKind;
use quorate_types::problem::ProblemKind;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::low_level::emulate_default_handler;

use super::warn_of_dots;
use crate::args::kv::HoldArgs;
use crate::commands::Session;
use crate::commands::wait_hint::with_hint;
use crate::deadline;
use crate::exit::{Exit, fatal};
use crate::output::{notice, quote, warn};
use crate::process::Supervised;
use crate::signals::{Signals, StopSignal};

/// Time limit for releasing a lock that was already lost.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for checking that a lock was still held when its command ended.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the nodes get to accept a connection, however short `--wait` is.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Pause before watching the holder again after an error.
const REWATCH_PAUSE: Duration = Duration::from_millis(200);
/// Passes the fencing token, which increases with each holder, to the command.
const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";

/// A lock or a leadership that this process holds.
pub(super) struct Held<'a> {
    pub(super) link: &'a StreamSession,
    pub(super) kind: LockKind,
    pub(super) name: &'a str,
    pub(super) token: Token,
    pub(super) lease: &'a SessionLease,
}

impl Session<'_> {
    /// Connects, and runs `acquire` with the shorter of `--wait` and `--timeout`.
    pub(super) async fn acquire<T>(
        &self,
        (kind, name): (LockKind, &str),
        args: &HoldArgs,
        acquire: impl AsyncFnOnce(StreamSession, LeaseOptions) -> Result<T, ClientError>,
    ) -> anyhow::Result<(StreamSession, T)> {
        warn_of_dots(name);
        // QUORATE_TIMEOUT does not override an explicit --wait.
        let is_flag = self.global.is_flag("timeout");
        let is_shorter =
            |timeout: &Duration| args.wait.is_none_or(|wait| is_flag && *timeout < wait);
        let timeout = self.global.timeout.filter(is_shorter);
        let hint = match kind {
            LockKind::Lock => {
                format!("note: waiting for lock {name}; `quorate lock ls` shows the holder")
            }
            LockKind::Election => format!("note: waiting to lead {name}; see `quorate elect ls`"),
        };

        let (link, wait) = self.connect_within(args.wait).await?;
        let mut signals = Signals::listen()?;
        let acquiring = acquire(link.clone(), args.hold(timeout.or(wait)));
        let acquired = tokio::select! {
            acquired = with_hint(acquiring, async { notice(&hint) }) => acquired,
            signal = signals.next() => return Err(leave_queue_and_exit(link, signal).await),
        };

        match acquired {
            Err(error) if timeout.is_some() && error.kind() == Some(ProblemKind::Conflict) => {
                Err(fatal(Exit::NoQuorum, error.to_string(), "pass a longer --timeout"))
            }
            result => Ok((link, result?)),
        }
    }

    /// Connects within `--wait`, and returns the rest of that time.
    async fn connect_within(
        &self,
        wait: Option<Duration>,
    ) -> Result<(StreamSession, Option<Duration>), ClientError> {
        let connecting = self.client.connect_stream();
        let Some(limit) = wait.filter(|wait| !wait.is_zero()) else {
            return Ok((connecting.await?, wait));
        };

        let started = Instant::now();
        let after = limit.max(CONNECT_TIMEOUT_MIN);
        let Ok(link) = tokio::time::timeout(after, connecting).await else {
            return Err(ClientError::Timeout { url: self.client.nodes()[0].to_string(), after });
        };

        // Zero would mean one try without a time limit.
        let left = limit.saturating_sub(started.elapsed()).max(Duration::from_millis(1));
        Ok((link?, Some(left)))
    }

    /// Waits until the lock is lost or may be. Keepalives alone would notice a revocation only after
    /// a third of the TTL, so this also watches the holder.
    pub(super) async fn lost(&self, held: &Held<'_>) {
        let replaced = async {
            loop {
                let namespace = self.global.namespace();
                if let Ok(mut holders) = held.link.observe(namespace, held.kind, held.name).await {
                    while let Some(Ok((_revision, holder))) = holders.next().await {
                        if holder.is_none_or(|holder| holder.token != held.token) {
                            return;
                        }
                    }
                }
                tokio::time::sleep(REWATCH_PAUSE).await;
            }
        };
        tokio::select! {
            () = held.lease.lost() => {}
            () = replaced => {}
        }
    }

    pub(super) fn lost_error(&self, held: &Held<'_>, effect: &str) -> anyhow::Error {
        let (what, next) = match held.kind {
            LockKind::Lock => ("lock", "holder with: quorate lock"),
            LockKind::Election => ("leadership", "leader with: quorate elect"),
        };
        let (name, namespace) = (quote(held.name), self.namespace_flag());
        let next = format!("find the new {next} observe {name}{namespace}");
        fatal(Exit::Conflict, format!("{what} lost{effect}"), next)
    }

    /// Runs a command with the fencing token, and returns its exit code. If the lock is lost first,
    /// the command is killed, because another process may now hold the lock.
    pub(super) async fn run_while_held(
        &self,
        held: &Held<'_>,
        args: &HoldArgs,
        command: &[String],
    ) -> anyhow::Result<i32> {
        // A keepalive is due after a third of the TTL, so a stopped holder may have two thirds left.
        let stopped_max = args.ttl / 2;
        let token = (TOKEN_VARIABLE, held.token.to_string());
        let mut running = Supervised::spawn(self.launch, command, token, stopped_max)?;
        let lost = || self.lost_error(held, "; the command was killed");
        let error = tokio::select! {
            biased;
            () = self.lost(held) => lost(),
            code = running.wait() => match code? {
                Some(code) => return self.confirm_held(held, code).await.map(|()| code),
                None => lost(),
            },
            () = deadline::reached() => deadline::error().context("the command was killed"),
        };
        running.kill().await;
        Err(error)
    }

    /// Fails if the lock was lost by the time that its command ended with `code`. The news of a loss
    /// can arrive after the command's exit, for example if this process was frozen.
    async fn confirm_held(&self, held: &Held<'_>, code: i32) -> anyhow::Result<()> {
        let read = held.link.lock_info(self.global.namespace(), held.kind, held.name);
        let is_held = tokio::select! {
            biased;
            () = held.lease.lost() => false,
            read = tokio::time::timeout(CONFIRM_TIMEOUT, read) => match read {
                Ok(Ok((info, _revision))) => info.holder.is_some_and(|it| it.token == held.token),
                // Without an answer, the keepalives still show that the lease has not expired.
                Ok(Err(_)) | Err(_) => true,
            },
        };

        if is_held {
            return Ok(());
        }
        let effect = format!("; the command exited with {code}, but may have run without it");
        Err(self.lost_error(held, &effect))
    }
}

/// Lets a signal end the process once the waiter's lease, which outlives the connection, is revoked.
async fn leave_queue_and_exit(link: StreamSession, signal: StopSignal) -> anyhow::Error {
    tokio::time::timeout(RELEASE_TIMEOUT, link.close()).await.ok();

    let number = match signal {
        StopSignal::Interrupt => SIGINT,
        StopSignal::Terminate => SIGTERM,
    };
    emulate_default_handler(number).ok();
    anyhow::Error::msg(signal.describe())
}

/// Releases the lock, and exits with the command's exit code.
pub(super) async fn release_and_exit(
    result: anyhow::Result<i32>,
    release: impl Future<Output = Result<(), ClientError>>,
) -> anyhow::Result<()> {
    match result {
        Ok(code) => {
            if let Err(error) = release.await {
                warn(format!(
                    "cannot revoke the lease, so it may last until its TTL ends: {error}"
                ));
            }
            std::process::exit(code)
        }
        // Release a lost lock too, because a partitioned node cannot expire it. Wait only briefly.
        Err(error) => {
            tokio::time::timeout(RELEASE_TIMEOUT, release).await.ok();
            Err(error)
        }
    }
}
