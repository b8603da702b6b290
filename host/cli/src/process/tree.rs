//! The descendants of this process, as `/proc` lists them. Without `/proc`, the list is empty.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::output::warn;

/// A killed process can linger in uninterruptible I/O, but it runs no more of its own code.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// The processes that this one starts from now on, and their descendants.
#[derive(Debug)]
pub(crate) struct Tree {
    /// Children inherited through `exec`, such as a shell's process substitutions.
    earlier: Vec<i32>,
}

struct Process {
    pid: i32,
    parent: i32,
    state: char,
}

impl Tree {
    /// Also makes this process the parent of its descendants' orphans, so that a double fork or
    /// `setsid` does not take a process out of the tree.
    pub(super) fn adopt() -> Self {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid())).ok();
        Self::new()
    }

    pub(crate) fn new() -> Self {
        // Most processes have no child, and then need not read the whole process list.
        let options = rustix::process::WaitIdOptions::EXITED
            | rustix::process::WaitIdOptions::NOHANG
            | rustix::process::WaitIdOptions::NOWAIT;
        if rustix::process::waitid(rustix::process::WaitId::All, options).is_err() {
            return Self { earlier: Vec::new() };
        }
        let own = processes().filter(|process| process.parent == getpid().as_raw_pid());
        Self { earlier: own.map(|process| process.pid).collect() }
    }

    /// Signals every process, and returns how many live ones received the signal.
    pub(super) fn signal(&self, signal: Signal) -> usize {
        let send = |process: &&Process| {
            Pid::from_raw(process.pid).is_some_and(|pid| kill_process(pid, signal).is_ok())
        };
        // The first thread of a running process can be a zombie, so zombies get the signal too.
        self.list().iter().filter(send).filter(|process| process.state != 'Z').count()
    }

    /// Kills every process, including those that are forked meanwhile.
    pub(crate) fn kill(&self) {
        let started = Instant::now();
        // One reading of `/proc` can miss a process whose parent exits during the reading.
        let mut empty_rounds = 0;
        while empty_rounds < 2 && started.elapsed() < KILL_TIMEOUT {
            empty_rounds = if self.signal(Signal::KILL) == 0 { empty_rounds + 1 } else { 0 };
            std::thread::sleep(Duration::from_millis(1));
        }
        for process in self.list().iter().filter(|process| process.state != 'Z') {
            warn(format!("cannot kill process {}; it may belong to another user", process.pid));
        }
    }

    /// Parents come first, so that a shell is dead before it can react to its child's death.
    fn list(&self) -> Vec<Process> {
        let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
        for process in processes().filter(|process| !self.earlier.contains(&process.pid)) {
            children.entry(process.parent).or_default().push(process);
        }
        let mut found = children.remove(&getpid().as_raw_pid()).unwrap_or_default();
        let mut next = 0;
        while let Some(process) = found.get(next) {
            let more = children.remove(&process.pid).unwrap_or_default();
            found.extend(more);
            next += 1;
        }
        found
    }
}

/// Whether a signal has stopped the process.
pub(super) fn is_stopped(pid: Pid) -> bool {
    process(pid.as_raw_pid()).is_some_and(|process| process.state == 'T')
}

/// Whether this process ignores the signal.
pub(super) fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

fn processes() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| process(entry.file_name().to_str()?.parse().ok()?))
}

/// Reads `PID (NAME) STATE PARENT …`, where the name may hold any byte.
fn process(pid: i32) -> Option<Process> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some(Process {
        pid,
        state: fields.next()?.chars().next()?,
        parent: fields.next()?.parse().ok()?,
    })
}
