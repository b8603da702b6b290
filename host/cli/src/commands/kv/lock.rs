//! `quorate lock`: holds a lock while a command runs. By default the lock is bound to this
//! process's stream, so it is released however the process exits.

use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Context as _;
use quorate_client::{ClientError, SessionLease};
use quorate_types::Token;
use quorate_types::kv::{LockInfo, LockKind};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::signal::unix::{SignalKind, signal};

use super::value_text;
use crate::args::kv::{LockArgs, LockCommand};
use crate::commands::Session;
use crate::commands::wait_hint::with_hint;
use crate::exit::{Exit, fatal};
use crate::output::{Table, notice};
use crate::signals::{Signals, StopSignal};

const PAGE: u32 = 1000;
/// Time limit for releasing a lock that was already lost.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Passes the fencing token, which increases with each holder, to the command.
const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";

impl Session<'_> {
    pub(crate) async fn lock(&self, args: &LockArgs) -> anyhow::Result<()> {
        let name = match (&args.subcommand, &args.name) {
            (Some(LockCommand::Ls), _) => return self.list_holders(LockKind::Lock).await,
            (Some(LockCommand::Observe { name }), _) => {
                return self.observe(LockKind::Lock, name).await;
            }
            (None, Some(name)) => name,
            (None, None) => unreachable!("clap requires a name or a subcommand"),
        };
        let link = self.client.connect_stream().await?;
        let locking = link.lock(&self.global.namespace, name, args.lease.hold());
        let hint = format!("note: waiting for lock {name}; `quorate lock ls` shows the holder");
        let held = with_hint(locking, async { notice(&hint) }).await?;
        let result = run_with_lease(&args.command, held.token(), held.lease()).await;
        release_and_exit(result, held.release()).await
    }

    pub(crate) async fn list_holders(&self, kind: LockKind) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let mut entries: Vec<LockInfo> = Vec::new();
        let mut cursor = None;
        loop {
            let page = link.list_locks(&self.global.namespace, kind, cursor, PAGE).await?;
            entries.extend(page.seats);
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        self.output.list(&entries, &entries, |entries| {
            let mut table = Table::new(&["NAME", "HOLDER", "TOKEN", "WAITING", "VALUE"]);
            for entry in entries {
                let Some(holder) = &entry.holder else { continue };
                table.row([
                    entry.name.to_string(),
                    holder.lease.to_string(),
                    holder.token.to_string(),
                    entry.waiting.len().to_string(),
                    value_text(&holder.value),
                ]);
            }
            table
        })
    }
}

/// Runs a command with a fencing token. If the lease is lost first, the command is killed, because
/// another process may now hold the lock.
///
/// Without a terminal, the command gets its own process group, and the kill and forwarded signals
/// reach all of its descendants. A terminal delivers signals to them itself.
pub(crate) async fn run_with_lease(
    command: &[String],
    token: Token,
    lease: &SessionLease,
) -> anyhow::Result<ExitStatus> {
    let (program, arguments) = command.split_first().context("no command given")?;
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).env(TOKEN_VARIABLE, token.to_string()).kill_on_drop(true);
    let own_group = std::fs::File::open("/dev/tty").is_err();
    if own_group {
        command.process_group(0);
    }
    let mut child = command.spawn().with_context(|| format!("cannot run `{program}`"))?;
    let group =
        child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)).filter(|_| own_group);
    // An error means that the group has already exited.
    let forward = |signal| group.map(|group| kill_process_group(group, signal).ok());
    let mut signals = Signals::listen()?;
    // A terminal sends SIGHUP to both processes itself.
    let mut hangup = own_group.then(|| signal(SignalKind::hangup())).transpose()?;
    loop {
        tokio::select! {
            status = child.wait() => return status.context("cannot wait for the command"),
            () = lease.lost() => {
                forward(Signal::KILL);
                child.kill().await.context("cannot kill the command")?;
                let message = "lock lost; the command was killed";
                let next = "find the new holder with `quorate lock ls`";
                return Err(fatal(Exit::Conflict, message, next));
            }
            // Without SIGHUP, the command would keep running unattended.
            _signal = recv(&mut hangup) => drop(forward(Signal::HUP)),
            // Forward the signal and let the command decide when to exit.
            received = signals.next() => {
                forward(match received {
                    StopSignal::Interrupt => Signal::INT,
                    StopSignal::Terminate => Signal::TERM,
                });
                notice(&format!("{}: waiting for the command to exit", received.describe()));
            }
        }
    }
}

async fn recv(stream: &mut Option<tokio::signal::unix::Signal>) {
    match stream {
        Some(stream) => drop(stream.recv().await),
        None => std::future::pending().await,
    }
}

pub(crate) async fn release_and_exit(
    result: anyhow::Result<ExitStatus>,
    release: impl Future<Output = Result<(), ClientError>>,
) -> anyhow::Result<()> {
    match result {
        Ok(status) => {
            release.await?;
            exit_with(status)
        }
        // Release a lost lock too, because a partitioned node cannot expire it. Wait only briefly.
        Err(error) => {
            tokio::time::timeout(RELEASE_TIMEOUT, release).await.ok();
            Err(error)
        }
    }
}

fn exit_with(status: ExitStatus) -> anyhow::Result<()> {
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => std::process::exit(code),
        None => Err(fatal(Exit::Failed, "the command was killed by a signal", "")),
    }
}
