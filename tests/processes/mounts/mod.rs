//! Disk fault injection with system tools: a disk image that can lose power, a small file system,
//! and syncs that fail or lie. Mounts are removed however a test ends.

#![allow(dead_code, reason = "each test uses its own part")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// Makes a missing prerequisite an error. The binary under test does not read this variable.
const NO_SKIPS: &str = "QUORATE_CI";
/// An unmount waits for processes that have just been killed.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a prerequisite, or prints the reason for skipping the test.
pub(crate) fn need<T>(what: &str, found: Result<T, String>) -> Option<T> {
    match found {
        Ok(found) => Some(found),
        Err(why) => {
            let forbidden = std::env::var_os(NO_SKIPS).is_some();
            assert!(!forbidden, "missing prerequisite: {what}: {why}");
            eprintln!("skipped, for want of {what}: {why}");
            None
        }
    }
}

/// Whether these programs are on the `PATH`. If not, prints the reason for skipping the test.
pub(crate) fn has_programs(programs: &[&str]) -> bool {
    programs.iter().all(|program| {
        let found = run("sh", &["-c", r#"command -v "$0""#, program]);
        need(program, found.map_err(|_silent| "it is not on the PATH".to_owned())).is_some()
    })
}

/// Runs a system tool, and returns its error output on failure.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("`{program}` does not start: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    Err(format!("`{program} {}`: {}", arguments.join(" "), printed.trim()))
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are UTF-8")
}

/// A mounted file system; unmounted when dropped.
pub(crate) struct Mount {
    pub(crate) point: PathBuf,
    image: Option<PathBuf>,
    base: TempDir,
    cuts: u32,
}

impl Mount {
    fn new() -> Self {
        let base = tempfile::Builder::new().prefix("quorate-mount-").tempdir().expect("a folder");
        let point = base.path().join("mount");
        fs::create_dir(&point).expect("a folder");
        Self { point, image: None, base, cuts: 0 }
    }

    /// An ext4 image that writes unsynced data back only after a minute.
    pub(crate) fn ext4(mebibytes: u64) -> Result<Self, String> {
        let mut mount = Self::new();
        let image = mount.base.path().join("image-0");
        let file = fs::File::create(&image).map_err(|error| error.to_string())?;
        file.set_len(mebibytes << 20).map_err(|error| error.to_string())?;
        run("mkfs.ext4", &["-q", "-F", text(&image)])?;
        mount.attach(image)?;
        Ok(mount)
    }

    /// A file system in memory, of this size.
    pub(crate) fn tmpfs(mebibytes: u64) -> Result<Self, String> {
        let mount = Self::new();
        let size = format!("size={mebibytes}m");
        run("mount", &["-t", "tmpfs", "-o", &size, "quorate-test", text(&mount.point)])?;
        Ok(mount)
    }

    /// Replaces a directory by a file system in memory, of this size and with the same content.
    pub(crate) fn tmpfs_over(dir: &Path, mebibytes: u64) -> Result<Self, String> {
        let mut mount = Self::new();
        let saved = mount.point.join(".");
        run("cp", &["-a", text(&dir.join(".")), text(&saved)])?;

        let size = format!("size={mebibytes}m");
        run("mount", &["-t", "tmpfs", "-o", &size, "quorate-test", text(dir)])?;
        mount.point = dir.to_owned();
        run("cp", &["-a", text(&saved), text(dir)])?;
        Ok(mount)
    }

    fn attach(&mut self, image: PathBuf) -> Result<(), String> {
        run("mount", &["-o", "loop,commit=60,noatime", text(&image), text(&self.point)])?;
        self.image = Some(image);
        Ok(())
    }

    /// Makes all written data durable.
    pub(crate) fn sync(&self) {
        run("sync", &["-f", text(&self.point)]).expect("synced");
    }

    /// Copies the image as a power cut would leave it, with little but the synced data. Processes
    /// that use it must be paused.
    pub(crate) fn copy_image(&mut self) -> PathBuf {
        self.cuts += 1;
        let copy = self.base.path().join(format!("image-{}", self.cuts));
        let image = self.image.as_ref().expect("an image is mounted");
        run("cp", &["--sparse=always", text(image), text(&copy)]).expect("copied");
        copy
    }

    /// Remounts from a copy of the image. No process may be using the mount.
    pub(crate) fn remount_from(&mut self, copy: PathBuf) {
        self.unmount().expect("unmounted");
        let old = self.image.replace(copy.clone()).expect("an image was mounted");
        fs::remove_file(old).expect("I/O");
        self.attach(copy).expect("a journal is replayed at the mount");
    }

    fn unmount(&self) -> Result<(), String> {
        let deadline = Instant::now() + UNMOUNT_TIMEOUT;
        loop {
            match run("umount", &[text(&self.point)]) {
                Err(why) if Instant::now() >= deadline => return Err(why),
                Err(_busy) => std::thread::sleep(Duration::from_millis(20)),
                Ok(()) => return Ok(()),
            }
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        if mounts.contains(text(&self.point)) && self.unmount().is_err() {
            // A lazy unmount completes when the last open file is closed.
            run("umount", &["-l", text(&self.point)]).ok();
        }
    }
}

/// A wrapper around `quorate` that injects system call faults. The file `inject-node-N` beside it
/// holds that node's `strace -e inject=` expression.
pub(crate) struct FaultyBinary {
    dir: PathBuf,
    pub(crate) program: PathBuf,
}

impl FaultyBinary {
    pub(crate) fn new(dir: &Path, quorate: &str) -> Result<Self, String> {
        run("strace", &["-qq", "-f", "-o", "/dev/null", "-e", "inject=fsync:error=EIO", "true"])?;
        let (program, dir) = (dir.join("quorate-tampered"), dir.to_owned());
        let script = format!(
            "#!/bin/sh\nfor file in '{}'/inject-node-*; do\n  node=\"${{file##*/inject-}}/\"\n  \
             case \"$*\" in *\"$node\"*)\n    exec strace -qq -f --seccomp-bpf -o /dev/null -e \
             trace=fsync,fdatasync -e \"inject=$(cat \"$file\")\" '{quorate}' \"$@\";;\n  \
             esac\ndone\nexec '{quorate}' \"$@\"\n",
            dir.display()
        );
        fs::write(&program, script).map_err(|error| error.to_string())?;
        let mode = fs::Permissions::from_mode(0o700);
        fs::set_permissions(&program, mode).map_err(|error| error.to_string())?;
        Ok(Self { dir, program })
    }

    /// Sets the fault for this node's syncs, from its next start.
    pub(crate) fn inject(&self, node: u64, what: &str) {
        fs::write(self.dir.join(format!("inject-node-{node}")), what).expect("writable");
    }

    pub(crate) fn clear(&self, node: u64) {
        fs::remove_file(self.dir.join(format!("inject-node-{node}"))).expect("injected");
    }
}

/// Sends a signal to a process, and to the one that it traces.
pub(crate) fn signal(pid: u32, name: &str) {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let traced = children.unwrap_or_default();
    for target in traced.split_whitespace().chain([pid.to_string().as_str()]) {
        // A tracer exits with its tracee.
        run("sh", &["-c", &format!("kill -s {name} {target}")]).ok();
    }
}
