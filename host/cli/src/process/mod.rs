//! Running a user's command so that none of its processes outlives a lock.
//!
//! The command runs under a supervisor: a second process of this binary, which adopts the command's
//! orphans. The supervisor kills the whole tree when the holder tells it to, and also when the
//! holder is killed or stays stopped, which the holder cannot handle by itself.

pub(crate) mod supervisor;
pub(crate) mod tree;

use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, getpid, kill_process};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;

use self::tree::Tree;
use crate::launch::Launch;
use crate::output::notice;

/// Signals that ask the command to stop. Every process of the command receives them.
const STOP_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// Sent between the holder and the supervisor: the lock is lost, or may be.
const LOST: Signal = Signal::ALARM;
/// `si_code` of a signal that the kernel sent, such as for Ctrl-C.
const SI_KERNEL: i32 = 0x80;
/// The supervisor needs milliseconds to kill the command, unless it is stopped itself.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);
/// The kernel keeps one pending signal of each kind. The listener blocks while this queue is full.
const SIGNALS_MAX: usize = 16;

/// A running command.
pub(crate) struct Supervised {
    supervisor: Child,
    signals: mpsc::Receiver<(Signal, bool)>,
    tree: Tree,
}

impl Supervised {
    /// Starts `command` with one more environment variable. The command is killed if this process
    /// stays stopped for `stopped_max`.
    pub(crate) fn spawn(
        launch: &Launch,
        command: &[String],
        (variable, value): (&str, String),
        stopped_max: Duration,
    ) -> anyhow::Result<Self> {
        let (sender, signals) = mpsc::channel(SIGNALS_MAX);
        listen(&[], move |signal, is_from_kernel| {
            sender.blocking_send((signal, is_from_kernel)).ok();
        })?;
        let tree = Tree::adopt();
        let (program, flags) = launch.same_binary().context("cannot locate the quorate binary")?;
        let supervisor = Command::new(program)
            .arg0(supervisor::NAME)
            .args(flags)
            .args([
                supervisor::ARGUMENT,
                &getpid().to_string(),
                &stopped_max.as_millis().to_string(),
            ])
            .args(command)
            .env(variable, value)
            // A signal to this process's group must not kill the supervisor too.
            .process_group(0)
            .spawn()
            .context("cannot start the command's supervisor")?;
        Ok(Self { supervisor, signals, tree })
    }

    /// Forwards signals until the command exits, and returns its exit code as a shell reports it.
    /// Returns `None` if the supervisor killed the command because this process was stopped.
    pub(crate) async fn wait(&mut self) -> anyhow::Result<Option<i32>> {
        loop {
            let (signal, is_from_kernel) = tokio::select! {
                status = self.supervisor.wait() => {
                    let status = status.context("cannot wait for the command")?;
                    if status.signal().is_some() {
                        self.tree.kill();
                    }
                    return Ok(Some(shell_code(status.code(), status.signal())));
                }
                Some(received) = self.signals.recv() => received,
            };
            if signal == LOST {
                return Ok(None);
            }
            // The terminal has sent Ctrl-C and Ctrl-\ to the command already.
            let is_typed = is_from_kernel && [Signal::INT, Signal::QUIT].contains(&signal);
            if !is_typed {
                self.send(signal);
            }
            if [Signal::INT, Signal::TERM].contains(&signal) {
                let cause = if signal == Signal::INT { "interrupted" } else { "terminated" };
                notice(&format!("{cause}: waiting for the command to exit"));
            }
        }
    }

    /// Kills every process of the command, and returns when they have ended.
    pub(crate) async fn kill(mut self) {
        self.send(LOST);
        let ended = tokio::time::timeout(KILL_TIMEOUT, self.supervisor.wait()).await;
        if !matches!(ended, Ok(Ok(status)) if status.success()) {
            self.tree.kill();
        }
    }

    fn send(&self, signal: Signal) {
        if let Some(pid) = self.supervisor.id().and_then(pid_of) {
            // An error means that the supervisor has exited.
            kill_process(pid, signal).ok();
        }
    }
}

/// Calls `on_signal` on a new thread for each forwarded signal, for [`LOST`] and for `more`. Its
/// second argument is whether the kernel sent the signal.
fn listen(
    more: &[Signal],
    on_signal: impl Fn(Signal, bool) + Send + 'static,
) -> anyhow::Result<()> {
    // Under `nohup`, the command must inherit the ignored signal.
    let stop = STOP_SIGNALS.iter().filter(|it| **it != Signal::HUP || !tree::is_ignored(**it));
    let all = stop.chain(&[Signal::USR1, Signal::USR2, LOST]).chain(more);
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(all.map(|signal| signal.as_raw()))
        .context("cannot listen for signals")?;
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        for info in signals.forever() {
            if let Some(signal) = Signal::from_named_raw(info.si_signo) {
                on_signal(signal, info.si_code == SI_KERNEL);
            }
        }
    })?;
    Ok(())
}

fn shell_code(code: Option<i32>, signal: Option<i32>) -> i32 {
    code.unwrap_or(128 + signal.unwrap_or(0))
}

fn pid_of(id: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(id).ok()?)
}
