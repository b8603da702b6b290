//! Runs scripts against the binary in a temporary directory and collects what they observe.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::process::Stdio;
use std::time::{Duration, Instant};

use reqwest::header::{HeaderMap, HeaderName};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::record;
use super::response::Response;
use super::script::{self, Step, first_word};
use crate::harness::QUORATE;

/// Names another binary to test, such as a released one.
const BINARY_VARIABLE: &str = "QUORATE_SURFACE_BINARY";
/// Ends a step that hangs. A loaded machine must never reach this limit.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// HTTP 503 and exit code 6 mean that a leader election is in progress, so the step is repeated.
const RETRIED_STATUSES: [i32; 2] = [503, 6];

pub(super) struct Session {
    http: reqwest::Client,
    variables: BTreeMap<String, String>,
    fields: BTreeSet<String>,
    metrics: String,
    background: Vec<Child>,
    /// The socket behind `$silent`: an address that this test owns and never answers on.
    _silent: TcpListener,
    dir: TempDir,
}

impl Session {
    pub(super) fn new() -> Self {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = silent.local_addr().expect("a bound socket").to_string();
        Self {
            http: reqwest::Client::builder().no_proxy().build().expect("an HTTP client"),
            variables: BTreeMap::from([("silent".to_owned(), address)]),
            fields: BTreeSet::new(),
            metrics: String::new(),
            background: Vec::new(),
            _silent: silent,
            dir: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    /// The headers and JSON fields of all responses so far.
    pub(super) fn fields(&self) -> &BTreeSet<String> {
        &self.fields
    }

    /// The bodies of all responses to `GET /metrics` so far.
    pub(super) fn metrics(&self) -> &str {
        &self.metrics
    }

    /// The binary with these arguments, isolated from the caller's environment and home directory.
    pub(super) fn command(&self, arguments: &str) -> Command {
        let binary = std::env::var_os(BINARY_VARIABLE);
        let mut command = Command::new(binary.unwrap_or_else(|| QUORATE.into()));
        command.args(script::arguments(arguments)).current_dir(self.dir.path());
        command.env_clear().env("HOME", self.dir.path()).env("TMPDIR", self.dir.path());
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Writes a file into the working directory of the commands.
    pub(super) fn write(&self, name: &str, content: &[u8]) {
        let file = self.dir.path().join(name);
        fs::create_dir_all(file.parent().expect("a folder")).expect("a writable folder");
        fs::write(file, content).expect("a writable file");
    }

    /// Reads a file that a script has written.
    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.dir.path().join(name)).expect("a readable file")
    }

    /// Runs the scripts of a folder in the order of their names.
    pub(super) async fn run_scripts(&mut self, folder: &str) {
        let entries = fs::read_dir(record::path(folder)).expect("a folder of scripts");
        let files: BTreeSet<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
        for file in files {
            let text = fs::read_to_string(&file).expect("a readable script");
            for step in script::parse(&text) {
                let location = format!("{}:{}: {}", file.display(), step.line_number, step.text);
                match tokio::time::timeout(STEP_TIMEOUT, self.run(&step)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(failure)) => panic!("{location}\n{failure}"),
                    Err(_elapsed) => panic!("{location}\nno result within {STEP_TIMEOUT:?}"),
                }
            }
        }
    }

    async fn run(&mut self, step: &Step<'_>) -> Result<(), String> {
        match first_word(step.text) {
            ("set", assignment) => {
                let (name, value) = first_word(assignment);
                self.variables.insert(name.to_owned(), self.expand(value));
            }
            ("stop", _) => self.background.iter_mut().for_each(stop),
            ("copy", name) => {
                let bytes = fs::read(record::path("files").join(name)).expect("a file");
                let text = std::str::from_utf8(&bytes).map(|text| self.expand(text));
                self.write(name, &text.map_or(bytes, String::into_bytes));
            }
            (status, action) => {
                let response = self.poll(step, status.parse().expect("a status"), action).await?;
                self.observe(step, &format!("{} {status}", label(action)), &response)?;
            }
        }
        Ok(())
    }

    /// Performs an action until its status is the expected one and its `until` conditions hold.
    async fn poll(
        &mut self,
        step: &Step<'_>,
        status: i32,
        action: &str,
    ) -> Result<Response, String> {
        let action = self.expand(action);
        // This deadline comes before the step's timeout, so that the last response is reported.
        let deadline = Instant::now() + STEP_TIMEOUT / 2;
        loop {
            let response = match first_word(&action) {
                ("quorate", arguments) => self.execute(step, arguments).await,
                (method, rest) => self.request(step, method, rest).await,
            };
            let holds = |option: &str| self.holds(step, option, &response);
            if response.status == status && holds("until") && holds("stream") && holds("expect") {
                return Ok(response);
            }
            let waits = !holds("until")
                || (response.status != status && RETRIED_STATUSES.contains(&response.status));
            if !waits || Instant::now() > deadline {
                let Response { status, body, stderr, .. } = &response;
                let body = String::from_utf8_lossy(body);
                return Err(format!("wrong status or content: {status}\n{body}\n{stderr}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn holds(&self, step: &Step<'_>, option: &str, response: &Response) -> bool {
        step.options(option).iter().all(|condition| response.satisfies(&self.expand(condition)))
    }

    fn has_streamed_enough(&self, step: &Step<'_>, response: &Response) -> bool {
        step.has("stream") && self.holds(step, "stream", response)
    }

    fn observe(&mut self, step: &Step<'_>, label: &str, response: &Response) -> Result<(), String> {
        let mut fields = response.fields();
        for path in step.options("ignore").into_iter().flat_map(str::split_whitespace) {
            fields.retain(|field| !field.starts_with(path));
        }
        self.fields.extend(fields.iter().map(|field| format!("{label}: {field}")));
        if label.starts_with("GET /metrics") {
            self.metrics += &String::from_utf8_lossy(&response.body);
        }
        for (name, path) in step.options("save").into_iter().map(first_word) {
            let value = response.select(path).into_iter().next();
            let value = value.ok_or_else(|| format!("the response has no {path}"))?;
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            self.variables.insert(name.to_owned(), text);
        }
        for file in step.options("output") {
            self.write(file, &response.body);
        }
        Ok(())
    }

    async fn request(&self, step: &Step<'_>, method: &str, rest: &str) -> Response {
        let (path, body) = first_word(rest);
        let mut headers = HeaderMap::new();
        let defaults = ["authorization: Bearer $token", "quorate-deadline-ms: 60000"];
        let json = body.starts_with('{').then_some("content-type: application/json");
        for header in defaults.into_iter().chain(json).chain(step.options("header")) {
            let header = self.expand(header);
            let (name, value) = header.split_once(": ").expect("NAME: VALUE");
            let name: HeaderName = name.parse().expect("a header name");
            headers.insert(name, value.parse().expect("a header value"));
        }
        let body = match body.strip_prefix('@') {
            Some(file) => self.read(file),
            None => body.as_bytes().to_vec(),
        };
        let url = self.expand(step.options("url").first().copied().unwrap_or("$url")) + path;
        let method: reqwest::Method = method.parse().expect("an HTTP method");
        let request = self.http.request(method, url).headers(headers).body(body);
        let mut reply = request.send().await.expect("the node answers");

        let mut response =
            Response { status: reply.status().as_u16().into(), ..Response::default() };
        for (name, value) in reply.headers() {
            let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
            response.headers.push((name.to_string(), value));
        }
        while !self.has_streamed_enough(step, &response) {
            let Some(chunk) = reply.chunk().await.expect("a complete body") else { break };
            response.body.extend_from_slice(&chunk);
        }
        response
    }

    async fn execute(&mut self, step: &Step<'_>, arguments: &str) -> Response {
        let mut command = self.command(arguments);
        command.env("QUORATE_TIMEOUT", "60").env("QUORATE_OUTPUT", "json");
        for (name, value) in step.options("env").into_iter().map(first_word) {
            command.env(name, self.expand(value));
        }
        let stderr = tempfile::NamedTempFile::new_in(self.dir.path()).expect("a temporary file");
        command.stdout(Stdio::piped()).stderr(stderr.reopen().expect("a writable file"));
        let mut child = command.spawn().expect("the binary starts");

        let mut response = Response::default();
        while !self.has_streamed_enough(step, &response) {
            let stdout = child.stdout.as_mut().expect("a pipe");
            if stdout.read_buf(&mut response.body).await.expect("a readable pipe") == 0 {
                response.status = child.wait().await.expect("a child").code().unwrap_or(-1);
                break;
            }
        }
        if step.has("background") {
            self.background.push(child);
        } else {
            stop(&mut child);
        }
        response.stderr = fs::read_to_string(stderr.path()).unwrap_or_default();
        response
    }

    /// Replaces each `$name` with the variable's value.
    fn expand(&self, text: &str) -> String {
        // In reverse order `$task_token` is replaced before its prefix `$task`.
        let variables = self.variables.iter().rev();
        variables
            .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("${name}"), value))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.background.iter_mut().for_each(stop);
    }
}

/// Terminates a process and waits for it, so that it has released its files and stopped its nodes.
fn stop(child: &mut Child) {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        kill_process(pid, Signal::TERM).ok();
    }
    let deadline = Instant::now() + STEP_TIMEOUT;
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The name under which an action's fields are recorded: the method and the path without its query,
/// or the leading plain words of a command.
fn label(action: &str) -> String {
    let (first, rest) = first_word(action);
    if first != "quorate" {
        return format!("{first} {}", rest.split([' ', '?']).next().unwrap_or_default());
    }
    let is_plain = |word: &&str| {
        !word.starts_with('-') && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
    };
    action.split(' ').take_while(is_plain).collect::<Vec<_>>().join(" ")
}
