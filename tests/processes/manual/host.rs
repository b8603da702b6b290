//! A reader's shell on one host.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::{QUORATE, until};
use crate::lan::Lan;

/// Moves the absolute paths of a deployment into the host's home directory.
pub(crate) fn relocate(lan: &Lan, host: usize, text: &str) -> String {
    let root = lan.home(host).display().to_string();
    let moved = |text: String, path| text.replace(path, &format!("{root}{path}"));
    ["/var/lib/quorate", "/etc/quorate", "/srv/quorate"].into_iter().fold(text.to_owned(), moved)
}

pub(crate) struct Host<'a> {
    lan: &'a Lan,
    index: usize,
    /// Runs before each command.
    profile: RefCell<String>,
    started: Cell<u32>,
}

impl<'a> Host<'a> {
    pub(crate) fn new(lan: &'a Lan, index: usize) -> Self {
        Self { lan, index, profile: RefCell::default(), started: Cell::new(0) }
    }

    /// Defines variables or functions for all later commands.
    pub(crate) fn define(&self, line: &str) {
        *self.profile.borrow_mut() += &format!("{line}\n");
    }

    fn shell(&self, line: &str) -> Command {
        let binaries = Path::new(QUORATE).parent().expect("a directory").display();
        let script = relocate(self.lan, self.index, &format!("{}{line}", self.profile.borrow()));
        let mut shell = self.lan.command(self.index, "sh");
        shell.args(["-ec", &format!("PATH='{binaries}':$PATH\n{script}")]);
        shell
    }

    /// Returns a command's standard output, or else its exit code and standard error.
    pub(crate) fn try_run(&self, line: &str) -> Result<String, (Option<i32>, String)> {
        let output = self.shell(line).output().expect("sh starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err((output.status.code(), text(&output.stderr)))
        }
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.try_run(line).unwrap_or_else(|error| panic!("`{line}`: {error:?}"))
    }

    /// Waits until a command's JSON output has this property.
    pub(crate) fn await_json(&self, line: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(line, || {
            let output = self.try_run(&format!("{line} -o json")).ok()?;
            serde_json::from_str(&output).ok().filter(&holds)
        })
    }

    /// Waits until these nodes answer as the voters, with a leader and at their feature level.
    pub(crate) fn await_voters(&self, voters: &[u64]) {
        let is_settled = |node: &Value| {
            let group = &node["groups"][0];
            group["voters"] == Value::from(voters)
                && !group["leader"].is_null()
                && node["feature_level"] == node["knows_level"]
        };
        self.await_json("quorate cluster status", |status| {
            let nodes = || status["nodes"].as_array().into_iter().flatten();
            voters.iter().all(|id| nodes().any(|node| node["node"] == *id && is_settled(node)))
        });
    }

    /// Starts a command in the background. It may begin with variables.
    pub(crate) fn spawn(&self, line: &str) -> Running {
        let number = self.started.replace(self.started.get() + 1);
        let log = self.lan.home(self.index).join(format!("process-{number}.log"));
        let open = || File::options().create(true).append(true).open(&log).expect("writable");
        let mut shell = self.shell(&format!("exec env {line}"));
        let child = shell.stdout(open()).stderr(open()).spawn().expect("sh starts");
        Running { child, log }
    }

    /// Starts a node, and waits until it serves.
    pub(crate) fn serve(&self, line: &str) -> Running {
        let mut node = self.spawn(line);
        node.await_serving();
        node
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.lan.home(self.index).join(relocate(self.lan, self.index, name))
    }

    /// Copies a file, with its mode, to another host.
    pub(crate) fn copy(&self, name: &str, to: &Self, new_name: &str) {
        let target = to.path(new_name);
        fs::create_dir_all(target.parent().expect("a folder")).expect("writable");
        fs::copy(self.path(name), target).expect(name);
    }
}

/// A command in the background, killed on drop.
pub(crate) struct Running {
    child: Child,
    log: PathBuf,
}

impl Running {
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The standard output and standard error so far.
    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the command has printed this text, and fails if it ends first.
    pub(crate) fn await_output(&mut self, text: &str) {
        until(text, || {
            let status = self.child.try_wait().expect("a child");
            let is_printed = self.output().contains(text);
            assert!(is_printed || status.is_none(), "{status:?} before `{text}`");
            is_printed.then_some(())
        });
    }

    pub(crate) fn await_serving(&mut self) {
        self.await_output("is serving on");
    }

    /// Waits until the command ends by itself, with this exit code and message.
    #[track_caller]
    pub(crate) fn assert_ends(&mut self, code: i32, message: &str) {
        let status = until("the command ends", || self.child.try_wait().expect("a child"));
        assert_eq!(status.code(), Some(code));
        assert!(self.output().contains(message), "no `{message}`");
    }

    /// Stops a node cleanly.
    #[track_caller]
    pub(crate) fn stop(&mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("our child");
        self.assert_ends(0, "node is shutting down");
    }
}

impl Drop for Running {
    #[expect(clippy::print_stdout, reason = "the output explains a failed test")]
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            let output = self.output();
            let last: Vec<&str> = output.lines().rev().take(6).collect();
            println!("{}, newest line first:\n{}", self.log.display(), last.join("\n"));
        }
    }
}
