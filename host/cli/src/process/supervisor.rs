//! The process between a lock's holder and its command.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::process::{
    Pid, Signal, WaitOptions, getpgid, getppid, kill_process, kill_process_group, wait,
};

use super::tree::{self, Tree};
use super::{LOST, SIGNALS_MAX, STOP_SIGNALS, listen, pid_of, shell_code};
use crate::output::notice;

/// The first argument of a supervisor. The holder's pid, the time for which the holder may stay
/// stopped in milliseconds, and the command follow.
pub(crate) const ARGUMENT: &str = "--supervise";
/// The process name. It differs from the binary's, so that `killall quorate` leaves the supervisor
/// to clean up.
pub(super) const NAME: &str = "lock-supervisor";

/// Interval between checks of the holder. On Linux, its death also sends a signal.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time for the rest of an interrupted command to exit after its first process has.
const STOP_GRACE: Duration = Duration::from_secs(2);

struct Supervisor {
    holder: Pid,
    stopped_max: Duration,
    command: Pid,
    tree: Tree,
    signals: Receiver<Signal>,
}

/// Runs the command, and returns its exit code as a shell reports it.
pub(crate) fn run(mut arguments: impl Iterator<Item = OsString>) -> anyhow::Result<ExitCode> {
    let mut number = || arguments.next()?.to_str()?.parse::<u32>().ok();
    let (holder, stopped_ms) = (number().and_then(pid_of), number());
    let ((holder, stopped_ms), program) = holder
        .zip(stopped_ms)
        .zip(arguments.next())
        .context("only `quorate lock` starts a supervisor")?;
    let (sender, signals) = sync_channel(SIGNALS_MAX);
    listen(&[Signal::CHILD], move |signal, _is_from_kernel| {
        sender.send(signal).ok();
    })?;
    #[cfg(target_os = "linux")]
    {
        rustix::process::set_parent_process_death_signal(Some(LOST))?;
        rustix::thread::set_name(&std::ffi::CString::new(NAME)?)?;
    }
    anyhow::ensure!(getppid() == Some(holder), "the lock's holder has exited");
    let tree = Tree::adopt();
    // At a terminal, the command joins the holder's job, so that it can read the terminal and obeys
    // job control. Elsewhere it gets its own group, so that `kill 0` in a script reaches only it.
    let has_terminal = std::fs::File::open("/dev/tty").is_ok();
    let group = if has_terminal { getpgid(Some(holder))?.as_raw_pid() } else { 0 };
    let command = match Command::new(&program).args(arguments).process_group(group).spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            notice(&format!("error: cannot run `{}`: {error}", program.display()));
            return Ok(if error.kind() == ErrorKind::NotFound { 127 } else { 126 }.into());
        }
    };
    let stopped_max = Duration::from_millis(stopped_ms.into());
    let code = Supervisor { holder, stopped_max, command, tree, signals }.supervise();
    Ok(u8::try_from(code).unwrap_or(u8::MAX).into())
}

impl Supervisor {
    fn supervise(&self) -> i32 {
        let (mut ended, mut is_interrupted) = (None, false);
        let mut stopped_since = None;
        loop {
            let signal = self.signals.recv_timeout(CHECK_INTERVAL).ok();
            if signal == Some(LOST) || getppid() != Some(self.holder) {
                self.kill(ended.is_none());
                return 0;
            }
            stopped_since =
                tree::is_stopped(self.holder).then(|| stopped_since.unwrap_or_else(Instant::now));
            if stopped_since.is_some_and(|since| since.elapsed() >= self.stopped_max) {
                self.kill(ended.is_none());
                kill_process(self.holder, LOST).ok();
                // An exit would look like the command's own, so wait for the holder's answer.
                while self.signals.recv_timeout(CHECK_INTERVAL) != Ok(LOST)
                    && getppid() == Some(self.holder)
                {}
                return 0;
            }
            if let Some(signal) = signal.filter(|signal| *signal != Signal::CHILD) {
                let is_stop = STOP_SIGNALS.contains(&signal);
                is_interrupted |= is_stop;
                let has_reached_tree = is_stop && self.tree.signal(signal) > 0;
                if !has_reached_tree && ended.is_none() {
                    kill_process(self.command, signal).ok();
                }
            }
            let has_children = loop {
                match wait(WaitOptions::NOHANG) {
                    Ok(Some((pid, status))) if pid == self.command => {
                        is_interrupted |= status.signaled();
                        let code = shell_code(status.exit_status(), status.terminating_signal());
                        ended = Some((code, Instant::now()));
                    }
                    Ok(Some(_orphan)) => {}
                    Ok(None) => break true,
                    Err(_no_children) => break false,
                }
            };
            let Some((code, since)) = ended else { continue };
            // A command that finished by itself may leave a daemon behind on purpose.
            if !is_interrupted || !has_children {
                return code;
            }
            if since.elapsed() >= STOP_GRACE {
                self.kill(false);
                return code;
            }
        }
    }

    /// `is_running` says that the command is not reaped yet, so that its pid is still its own.
    fn kill(&self, is_running: bool) {
        if is_running {
            // These need no process list, so they act at once and on every system.
            kill_process_group(self.command, Signal::KILL).ok();
            kill_process(self.command, Signal::KILL).ok();
        }
        self.tree.kill();
    }
}
