//! The shared harness of the process tests: cluster setup, child processes, signals, polling and
//! node logs.

#![allow(dead_code, reason = "each test uses its own part of the harness")]

mod binary;
mod cluster;
mod namespace;

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use quorate_cli::local::{LocalAgent, LocalWorker};
use quorate_client::{Client, ClientOptions};
use quorate_types::http::Register;
use quorate_types::service::Consistency;
use quorate_types::view::TaskView;
use quorate_types::{TaskId, Term};
use serde_json::Value;
use tracing::Level;

pub(crate) use self::binary::QUORATE;
#[allow(unused_imports, reason = "each test uses its own part of the harness")]
pub(crate) use self::{cluster::*, namespace::TestNamespace};

/// A generous timeout, which only a failing test reaches.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The variable that gives a node the compile cache of all tests.
pub(crate) const SHARED_CACHE: (&str, &str) =
    ("QUORATE_PLUGINS_CACHE_DIR", concat!(env!("CARGO_TARGET_TMPDIR"), "/compiled"));
/// The pause between two polls. Without it, a waiting test would take a core from the others.
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// Whether to assert wall-clock speed, which needs an idle machine. `.ci/soak timing` sets the variable.
pub(crate) fn checks_timing() -> bool {
    std::env::var_os("QUORATE_SOAK_TIMING").is_some()
}

/// The size of a test: the number in this environment variable, or `default` if it is unset.
pub(crate) fn scale(variable: &str, default: u64) -> u64 {
    let parse =
        |text: String| text.parse().unwrap_or_else(|_| panic!("{variable} is not a number"));
    std::env::var(variable).map_or(default, parse)
}

/// Runs a CLI command against these nodes. Returns its exit code and combined output.
pub(crate) fn quorate(command: &str, urls: &[String], token: &str) -> (Option<i32>, String) {
    let has_timeout = command.split_whitespace().any(|word| word == "--timeout");
    let timeout: &[&str] = if has_timeout { &[] } else { &["--timeout", "60"] };

    let output = Command::new(QUORATE)
        .args(command.split_whitespace())
        .args(timeout)
        .env("QUORATE_URL", urls.join(","))
        .env("QUORATE_TOKEN", token)
        .output()
        .expect("spawned");
    let printed = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
}

#[track_caller]
pub(crate) fn assert_mentions(output: &str, fragments: &[&str]) {
    for fragment in fragments {
        assert!(output.contains(fragment), "no `{fragment}` in: {output}");
    }
}

/// Writes a file, and returns its path for a command line or a config.
pub(crate) fn write_file(dir: &Path, name: &str, content: &[u8]) -> String {
    let file = dir.join(name);
    std::fs::write(&file, content).expect("writable");
    file.display().to_string()
}

/// Sends a signal, by its name without `SIG`.
pub(crate) fn send_signal(pid: u32, name: &str) {
    // A minimal system has `kill` only as a shell built-in.
    let sent = Command::new("sh").args(["-c", &format!("kill -s {name} {pid}")]).status();
    assert!(sent.expect("sh starts").success(), "SIG{name} to {pid}");
}

pub(crate) fn agent(name: &str, plugin: &str, slots: u32) -> LocalAgent {
    LocalAgent {
        name: name.to_owned(),
        plugin: plugin.to_owned(),
        slots,
        http: Vec::new(),
        tcp: Vec::new(),
        swarms: Vec::new(),
    }
}

pub(crate) fn worker(labels: &[(&str, &str)], agents: Vec<LocalAgent>) -> LocalWorker {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    LocalWorker { labels: labels.collect(), agents }
}

/// The registration of an external worker in the default namespace.
pub(crate) fn external_worker(name: &str, capabilities: &[&str], slots: u32) -> Register {
    let capabilities = capabilities.iter().copied().map(str::to_owned).collect();
    Register { namespace: "default".to_owned(), name: name.to_owned(), capabilities, slots }
}

/// A client of these nodes. Its timeout outlasts a stalled machine and leaves a poll time to retry.
pub(crate) fn client(urls: impl IntoIterator<Item = String>, token: &str) -> Client {
    client_with_timeout(urls, token, TIMEOUT / 2)
}

/// A client for requests that are expected to use up their timeout.
pub(crate) fn client_with_timeout(
    urls: impl IntoIterator<Item = String>,
    token: &str,
    timeout: Duration,
) -> Client {
    // Without a subscriber, the failures that tests cause on purpose would bypass the capture of output.
    tracing_subscriber::fmt().with_test_writer().with_max_level(Level::WARN).try_init().ok();

    let options = ClientOptions { timeout, ..ClientOptions::new(urls, Some(token.to_owned())) };
    Client::new(options).expect("valid addresses")
}

/// A plain HTTP client without a proxy, for requests that our client cannot make.
pub(crate) fn http() -> reqwest::Client {
    https(None)
}

/// Like `http`, and trusts the CA certificate `ca_pem`.
pub(crate) fn https(ca_pem: Option<&[u8]>) -> reqwest::Client {
    let tls = quorate_client::tls_config(ca_pem).expect("a CA certificate");
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls);
    builder.no_proxy().timeout(TIMEOUT).build().expect("a client")
}

/// The term of each group on each node. Unchanged terms show that no election happened.
pub(crate) async fn terms(client: &Client) -> Vec<Term> {
    let nodes = client.cluster().await.expect("replies");
    nodes.iter().flat_map(|node| &node.groups).map(|group| group.term).collect()
}

/// Waits until a node says that it leads the first group, and returns that node's index.
pub(crate) async fn leader_index(client: &Client) -> usize {
    let leader = until_async("a leader", async || {
        let views = client.cluster().await.ok()?;
        views.iter().find_map(|view| view.groups.first()?.leader.filter(|id| *id == view.node))
    });
    usize::try_from(leader.await.0).expect("a small id") - 1
}

/// The value of a sample on a node's metrics page, if the page has it.
pub(crate) async fn metric(client: &Client, sample: &str) -> Option<u64> {
    let page = client.metrics().await.expect("a metrics page");
    page.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')?.parse().ok())
}

pub(crate) async fn read_task(client: &Client, task: TaskId) -> TaskView {
    let read = client.task(task, Consistency::Linearizable).await;
    read.unwrap_or_else(|error| panic!("cannot read {task}: {error}")).task
}

pub(crate) async fn assert_tasks_exist(client: &Client, acknowledged: &[TaskId]) {
    for task in acknowledged {
        read_task(client, *task).await;
    }
}

/// Waits until a task is in a final state.
pub(crate) async fn finished(client: &Client, task: TaskId) -> TaskView {
    let ended = tokio::time::timeout(TIMEOUT, client.wait(task)).await;
    ended.unwrap_or_else(|_late| panic!("{task} does not finish")).expect("a reply")
}

/// Parses a JSON line, or panics with the log if the line is missing or invalid.
fn json_of(line: Result<String, RecvTimeoutError>, log: &Path) -> Value {
    let json = line.as_ref().ok().and_then(|line| serde_json::from_str(line).ok());
    let log = || std::fs::read_to_string(log).unwrap_or_default();
    json.unwrap_or_else(|| panic!("{line:?} from {}", log()))
}

/// A child process, killed on drop.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A child process with a log file, killed on drop.
pub(crate) struct Program {
    child: KillOnDrop,
    /// The file that receives its standard error.
    pub(crate) log: PathBuf,
}

impl Program {
    /// Starts `quorate` with these arguments.
    pub(crate) fn start(arguments: &[&str], log: PathBuf, variables: &[(&str, &str)]) -> Self {
        Self::start_program(QUORATE, arguments, log, variables)
    }

    pub(crate) fn start_program(
        program: &str,
        arguments: &[&str],
        log: PathBuf,
        variables: &[(&str, &str)],
    ) -> Self {
        let errors = File::options().create(true).append(true).open(&log).expect("writable");
        let child = Command::new(program)
            .args(arguments)
            // `quorate dev` must not use the compile cache of the user who runs the tests.
            .env("XDG_CACHE_HOME", env!("CARGO_TARGET_TMPDIR"))
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .expect("spawned");
        Self { child: KillOnDrop(child), log }
    }

    /// The first line of standard output.
    pub(crate) fn first_line(&mut self) -> String {
        let mut line = String::new();
        let out = self.child.0.stdout.take().expect("piped, and read once");
        BufReader::new(out).read_line(&mut line).expect("readable");
        line
    }

    /// The first line of standard output, parsed as JSON.
    pub(crate) fn first_json(&mut self) -> Value {
        json_of(Ok(self.first_line()), &self.log)
    }

    /// Returns a function that reads the next JSON line of output, with a timeout.
    pub(crate) fn json_lines(&mut self) -> impl FnMut() -> Value + use<> {
        let out = self.child.0.stdout.take().expect("piped, and read once");
        let ((sender, lines), log) = (channel(), self.log.clone());
        std::thread::spawn(move || {
            BufReader::new(out).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        move || json_of(lines.recv_timeout(TIMEOUT), &log)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.0.id()
    }

    /// Sends a signal, by its name without `SIG`.
    pub(crate) fn signal(&self, name: &str) {
        send_signal(self.pid(), name);
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.0.try_wait().expect("a child")
    }

    pub(crate) fn end(&mut self) -> ExitStatus {
        until("the program ends", || self.exit_status())
    }
}

pub(crate) fn released_binary() -> String {
    std::env::var("QUORATE_RELEASED_BINARY")
        .expect("set QUORATE_RELEASED_BINARY to the path of the released `quorate`")
}

/// Polls until the closure returns a value, and panics on timeout.
pub(crate) fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(seen) = poll() {
            return seen;
        }
        assert!(Instant::now() < deadline, "{what}: not within {TIMEOUT:?}");
        std::thread::sleep(POLL_PAUSE);
    }
}

/// The async form of `until`.
pub(crate) async fn until_async<T>(what: &str, mut request: impl AsyncFnMut() -> Option<T>) -> T {
    let seen = async {
        loop {
            if let Some(seen) = request().await {
                return seen;
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    };
    let seen = tokio::time::timeout(TIMEOUT, seen).await;
    seen.unwrap_or_else(|_late| panic!("{what}: not within {TIMEOUT:?}"))
}

/// Waits until a background workload has raised `counter` by `more`. Fails only if the counter stalls.
pub(crate) async fn advances(what: &str, counter: &AtomicU64, more: u64) {
    let read = || counter.load(Ordering::Relaxed);
    let (mut seen, mut deadline) = (read(), Instant::now() + TIMEOUT);
    let target = seen + more;
    while seen < target {
        assert!(Instant::now() < deadline, "{what}: no progress for {TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
        if read() > seen {
            (seen, deadline) = (read(), Instant::now() + TIMEOUT);
        }
    }
}

/// The lines of a node's log that are JSON.
pub(crate) fn log_lines(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// The log lines with this message.
pub(crate) fn log_lines_with(file: &Path, message: &str) -> Vec<Value> {
    let mut lines = log_lines(file);
    lines.retain(|line| line["fields"]["message"] == message);
    lines
}
