//! Compiles components in a subprocess.
//!
//! In-process compilation cannot be cancelled, and a crafted component can take minutes or
//! gigabytes. A node therefore re-executes its own binary for each component, at low priority, with
//! limits on memory and CPU time. The child reads the component from stdin and writes native code
//! to stdout.
//!
//! Wall-clock time says nothing about a component, because the machine may be saturated. The
//! deadline at which the child is killed is only a backstop for a child that hangs.

use std::ffi::OsString;
use std::fmt;
use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, nice, setrlimit};

use crate::compile::code::Code;
use crate::engine::{self, CompileMode, Metering};
use crate::error::AdmitError;
use crate::trap::reason;

/// Memory limit of the subprocess. Compiling CPython needs 1.3 GiB.
const MEMORY_BYTES_MAX: u64 = 4 << 30;

/// Output limit of the subprocess. Native code is a few times larger than its component.
const CODE_BYTES_MAX: u64 = 512 << 20;

/// On a saturated machine, a compiler gets half the share of one of the node's threads.
const NICENESS: i32 = 3;

/// Stack size of the compiling thread. The compiler recurses on deeply nested blocks.
pub(crate) const STACK_BYTES: usize = 16 << 20;

/// Threads that compile a large component. They share the memory limit of the subprocess.
const THREADS_MAX: usize = 4;

/// The first output byte, which says whether code or an error message follows.
const CODE: u8 = 0;
const REJECTED: u8 = 1;

/// A command that passes its last argument to [`run_compile_subprocess`].
#[derive(Clone, Debug)]
pub struct CompilerCommand {
    /// Path of the executable.
    pub path: PathBuf,
    /// Arguments that precede the compile request.
    pub arguments: Vec<OsString>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CompileError {
    Rejected(String),
    /// The subprocess exceeded a limit, died or could not start.
    Aborted(String),
    /// The subprocess was killed after this time, within its CPU limit.
    Stalled(Duration),
}

impl From<CompileError> for AdmitError {
    fn from(error: CompileError) -> Self {
        match error {
            CompileError::Rejected(reason) => Self::of_compiler(reason),
            CompileError::Aborted(how) => Self::CompileAborted { how },
            CompileError::Stalled(after) => Self::CompilerStalled { seconds: after.as_secs() },
        }
    }
}

/// Compile settings, encoded as the subprocess's last argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompileRequest {
    pub(crate) metering: Metering,
    pub(crate) is_parallel: bool,
    /// CPU time limit.
    pub(crate) seconds_max: u64,
}

impl fmt::Display for CompileRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Metering { fuel, epoch, unwind, bounds } = self.metering;
        let flags = [fuel, epoch, unwind, self.is_parallel].map(u8::from);
        flags.iter().try_for_each(|flag| write!(f, "{flag}"))?;
        f.write_str(if bounds { "b" } else { "" })?;
        write!(f, "-{}", self.seconds_max)
    }
}

impl FromStr for CompileRequest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("`{text}` is not a valid compile request");
        let (flags, seconds) = text.split_once('-').ok_or_else(bad)?;
        let (flags, bounds) = flags.strip_suffix('b').map_or((flags, false), |rest| (rest, true));
        let [fuel, epoch, unwind, is_parallel] = flags.as_bytes() else { return Err(bad()) };
        let is_on = |flag: &u8| match flag {
            b'0' => Ok(false),
            b'1' => Ok(true),
            _ => Err(bad()),
        };
        let metering =
            Metering { fuel: is_on(fuel)?, epoch: is_on(epoch)?, unwind: is_on(unwind)?, bounds };
        let seconds_max = seconds.parse().map_err(|_error| bad())?;
        Ok(Self { metering, is_parallel: is_on(is_parallel)?, seconds_max })
    }
}

/// Entry point of the subprocess: reads a component from stdin and writes its native code to
/// stdout. Permanently lowers the resource limits of the calling process.
///
/// # Errors
/// Fails if `request` is malformed or the parent has exited.
pub fn run_compile_subprocess(request: &str) -> Result<(), String> {
    let request: CompileRequest = request.parse()?;
    limit(&request).map_err(|error| format!("cannot set resource limits: {error}"))?;
    let mut component = Vec::new();
    io::stdin().lock().read_to_end(&mut component).map_err(|error| error.to_string())?;
    let compile = move || {
        let mode = if request.is_parallel { CompileMode::Parallel } else { CompileMode::Serial };
        let engine = engine::compiling(request.metering, mode)?;
        Code::precompile(&engine, &component)
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(compile);
    let thread = thread.map_err(|error| error.to_string())?;
    let (kind, answer) = match thread.join() {
        Ok(Ok(code)) => (CODE, code),
        Ok(Err(error)) => (REJECTED, reason(&error).into_bytes()),
        Err(_panic) => (REJECTED, b"the compiler panicked on it".to_vec()),
    };
    let mut out = io::stdout().lock();
    let output = out.write_all(&[kind]).and_then(|()| out.write_all(&answer));
    output.and_then(|()| out.flush()).map_err(|error| error.to_string())
}

fn limit(request: &CompileRequest) -> io::Result<()> {
    // Raising a limit that the node inherited would fail, or defeat its purpose.
    let lower = |resource, soft: u64, hard: u64| {
        let Rlimit { current, maximum } = getrlimit(resource);
        let least = |ours: u64, theirs: Option<u64>| Some(ours.min(theirs.unwrap_or(u64::MAX)));
        setrlimit(resource, Rlimit { current: least(soft, current), maximum: least(hard, maximum) })
    };
    // The soft limit sends SIGXCPU, which identifies the cause. The hard limit sends SIGKILL.
    lower(Resource::Cpu, request.seconds_max, request.seconds_max + 2)?;
    // Limit data, not address space, which wasmtime over-reserves. Only Linux counts `mmap` here.
    #[cfg(target_os = "linux")]
    lower(Resource::Data, MEMORY_BYTES_MAX, MEMORY_BYTES_MAX)?;
    lower(Resource::Core, 0, 0)?;
    // The first build of `.ci/build-pgo`, which is never shipped, writes its counts at exit.
    #[cfg(not(instrumented))]
    lower(Resource::Fsize, 0, 0)?;
    nice(NICENESS)?;
    // Ends the compiler if its node is killed. On other systems the CPU limit ends it later.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    Ok(())
}

impl CompilerCommand {
    /// Compiles a component in a subprocess, which has exited by the time this returns.
    pub(crate) fn compile(
        &self,
        request: &CompileRequest,
        component: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, CompileError> {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).arg(request.to_string()).env_clear();
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        command.env("RAYON_NUM_THREADS", threads.to_string());
        command.env("RUST_MIN_STACK", STACK_BYTES.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| {
            CompileError::Aborted(format!("cannot start the compiler ({error})"))
        })?;
        let (answer, status) = communicate(&mut child, component, timeout);
        let Some(answer) = answer else { return Err(CompileError::Stalled(timeout)) };
        match (status, answer.split_first()) {
            (Ok(status), Some((&CODE, code))) if status.success() => Ok(code.to_vec()),
            (Ok(status), Some((&REJECTED, reason))) if status.success() => {
                Err(CompileError::Rejected(String::from_utf8_lossy(reason).into_owned()))
            }
            (Ok(status), _) => Err(CompileError::Aborted(describe_exit(status))),
            (Err(error), _) => {
                Err(CompileError::Aborted(format!("cannot wait for the compiler ({error})")))
            }
        }
    }
}

/// Writes the component to the child and reads its output. The output is `None` on timeout.
fn communicate(
    child: &mut Child,
    component: &[u8],
    timeout: Duration,
) -> (Option<Vec<u8>>, io::Result<ExitStatus>) {
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    std::thread::scope(|scope| {
        // Ignore a broken pipe: the exit status explains an early death better.
        scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(component)));
        let (sender, output) = sync_channel(1);
        scope.spawn(move || {
            let mut answer = Vec::new();
            let read = stdout.map(|stdout| stdout.take(CODE_BYTES_MAX).read_to_end(&mut answer));
            let whole = matches!(read, Some(Ok(_bytes)));
            // The receiver is gone after a timeout.
            sender.send(if whole { answer } else { Vec::new() }).ok();
        });
        let answer = output.recv_timeout(timeout).ok();
        if answer.is_none() {
            // The child may have just exited.
            child.kill().ok();
        }
        (answer, child.wait())
    })
}

fn describe_exit(status: ExitStatus) -> String {
    match status.signal() {
        Some(signal) if signal == Signal::XCPU.as_raw() => {
            "the compiler exceeded its processor time limit".to_owned()
        }
        Some(signal) if signal == Signal::ABORT.as_raw() => {
            format!("the compiler needed more than {} GiB of memory", MEMORY_BYTES_MAX >> 30)
        }
        Some(_) | None => format!("the compiler ended with {status}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips_and_rejects_garbage() {
        let metering = Metering { fuel: true, epoch: false, unwind: true, bounds: false };
        let request = CompileRequest { metering, is_parallel: true, seconds_max: 30 };
        assert_eq!(request.to_string(), "1011-30");
        assert_eq!(request.to_string().parse(), Ok(request));
        let checked = CompileRequest { metering: Metering { bounds: true, ..metering }, ..request };
        assert_eq!(checked.to_string().parse(), Ok(checked));
        for text in ["", "1011", "101-30", "1012-30", "1011-x", "10111-30"] {
            assert!(text.parse::<CompileRequest>().is_err(), "{text}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn child_sets_resource_limits() {
        const CHILD: &str = "QUORATE_TEST_COMPILES";
        if std::env::var_os(CHILD).is_some() {
            run_compile_subprocess("1011-7").expect("the request is valid");
            let limits = std::fs::read_to_string("/proc/self/limits").expect("on Linux");
            io::stderr().write_all(limits.as_bytes()).expect("write to stderr");
            return;
        }
        let mut again = Command::new(std::env::current_exe().expect("this program"));
        let test = "compile::subprocess::tests::child_sets_resource_limits";
        again.args(["--exact", "--nocapture", test]);
        let output = again.env(CHILD, "1").stdin(Stdio::null()).output().expect("run the child");
        let output = String::from_utf8_lossy(&output.stderr).into_owned();
        let limit = |name: &str| {
            let line = output.lines().find_map(|line| line.strip_prefix(name));
            let line = line.unwrap_or_else(|| panic!("no {name} in {output}"));
            line.split_whitespace().take(2).map(str::to_owned).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(limit("Max cpu time"), "7 9");
        assert_eq!(limit("Max data size"), format!("{MEMORY_BYTES_MAX} {MEMORY_BYTES_MAX}"));
        assert_eq!([limit("Max file size"), limit("Max core file size")], ["0 0", "0 0"]);
    }

    fn program(script: &str) -> CompilerCommand {
        let arguments = ["-c", script].map(OsString::from).to_vec();
        CompilerCommand { path: "/bin/sh".into(), arguments }
    }

    fn failure_within(timeout: Duration, script: &str) -> String {
        let metering = Metering { fuel: true, epoch: true, unwind: false, bounds: false };
        let request = CompileRequest { metering, is_parallel: false, seconds_max: 1 };
        let result = program(script).compile(&request, &[7; 1 << 20], timeout);
        format!("{:?}", result.expect_err("compilation fails"))
    }

    #[test]
    fn hung_crashed_or_garbled_child_gives_no_code() {
        let hung = failure_within(Duration::from_secs(2), "exec sleep 600");
        assert_eq!(hung, "Stalled(2s)");
        let failure = |script| failure_within(Duration::from_secs(60), script);
        assert!(failure("kill -ABRT $$").contains("4 GiB of memory"));
        assert!(failure("kill -XCPU $$").contains("processor time"));
        assert!(
            failure("cat > /dev/null; printf '\\001no good'").contains("Rejected(\"no good\")")
        );
        assert!(failure("cat > /dev/null; printf '\\000half'; exit 3").contains("exit status: 3"));
        assert!(failure("cat > /dev/null").contains("exit status: 0"));
    }
}
