//! The CLI's output and exit codes, tested against the API scenarios' fake cluster.

#[expect(dead_code, reason = "the toy serves other tests with more")]
#[path = "../../../host/api/tests/scenarios/toy/mod.rs"]
mod toy;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::{ApiOptions, serve};
use quorate_client::{Client, ClientOptions};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::{AgentId, Digest, Payload, Request, RequestError, TaskState};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::harness::QUORATE;
use toy::FakeNode;

const TOKEN: &str = "open sesame";

/// A cluster, and an environment for running commands against it.
struct Shell {
    toy: FakeNode,
    url: String,
    folder: tempfile::TempDir,
}

/// A command's exit code and output.
#[derive(Debug)]
struct Finished {
    code: i32,
    out: String,
    err: String,
}

impl Finished {
    #[track_caller]
    fn is(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    #[track_caller]
    fn says(self, fragments: &str) -> Self {
        assert!(self.err.contains(fragments), "no `{fragments}` in {self:?}");
        self
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.out).expect("one JSON document")
    }
}

impl Shell {
    async fn open() -> Self {
        let toy = FakeNode::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let component = ("load-aware".to_owned(), Bytes::from("a component"));
        let builtins = BTreeMap::from([component]);
        let options = ApiOptions { builtins, ..ApiOptions::new(TOKEN) };
        let never = Box::pin(std::future::pending());
        tokio::spawn(serve(listener, Arc::new(toy.clone()), options, never));
        Self { toy, url, folder: tempfile::tempdir().expect("a folder") }
    }

    /// A command with an empty home directory and no cluster settings.
    fn bare(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(QUORATE);
        command.args(arguments).env_clear().env("HOME", self.folder.path());
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.bare(arguments);
        command.env("QUORATE_URL", &self.url).env("QUORATE_TOKEN", TOKEN);
        command
    }

    async fn run(&self, arguments: &[&str]) -> Finished {
        end(self.command(arguments)).await
    }

    fn file(&self, name: &str, content: &[u8]) -> String {
        let path = self.folder.path().join(name);
        std::fs::write(&path, content).expect("written");
        path.display().to_string()
    }

    /// Starts an external worker that echoes each task's input until the test ends.
    async fn start_worker(&self, capability: &str) {
        let options = ClientOptions::new([self.url.clone()], Some(TOKEN.to_owned()));
        let client = Client::new(options).expect("a valid address");
        let register = crate::harness::external_worker("echo", &[capability], 4);
        let me = client.register(&register).await.expect("registered");
        tokio::spawn(async move {
            loop {
                let wait = Duration::from_secs(60);
                let taken = client.take(me.id, me.incarnation, &[], 4, wait).await;
                for grant in taken.expect("a task or a clean shutdown") {
                    let (task, token) = (grant.lease.task, grant.lease.token);
                    client.complete(task, token, grant.spec.input).await.expect("completed");
                }
            }
        });
    }
}

async fn end(mut command: Command) -> Finished {
    let run = tokio::time::timeout(Duration::from_secs(60), command.output());
    let output = run.await.expect("an exit").expect("spawned");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    Finished {
        code: output.status.code().expect("no signal"),
        out: text(output.stdout),
        err: text(output.stderr),
    }
}

#[tokio::test]
async fn wait_prints_a_result_that_is_no_short_line() {
    let shell = Shell::open().await;
    shell.start_worker("echo").await;
    let (paragraph, book) = ("word ".repeat(100), "word ".repeat(2_000));

    for (result, end) in [
        ("done\n", "completed done\n"),
        ("one\ntwo", "completed\none\ntwo\n"),
        (&paragraph, &format!("completed {paragraph}\n")),
        (&book, "completed 10000 B (use -o json to see the content)\n"),
    ] {
        let waited =
            shell.run(&["task", "submit", "-c", "echo", "-i", result, "--wait"]).await.is(0);
        assert!(waited.out.ends_with(end), "{}", waited.out);
    }
}

#[tokio::test]
async fn task_round_trips_through_worker() {
    let shell = Shell::open().await;
    shell.start_worker("echo").await;
    let submit = ["task", "submit", "--capability", "echo", "--input", "hello", "--wait"];
    let waited = shell.run(&submit).await.is(0);
    let last = waited.out.lines().last().expect("a last state");
    assert_eq!(last, "t0000000000000001 completed hello");
    let got = shell.run(&["task", "get", "t0000000000000001", "-o", "json"]).await.is(0).json();
    assert_eq!((&got["state"], &got["result"]["text"]), (&json!("completed"), &json!("hello")));
    let shown = shell.run(&["task", "get", "t0000000000000001"]).await.is(0);
    assert!(shown.out.lines().any(|line| line == "result        hello"), "{}", shown.out);
    let agents = shell.run(&["agent", "ls", "--capability", "echo"]).await.is(0);
    assert_eq!(agents.out.lines().count(), 2, "a head and a row: {}", agents.out);
}

#[tokio::test]
async fn watch_of_unsuccessful_task_exits_with_1() {
    let shell = Shell::open().await;
    let id = shell.run(&["task", "submit", "-c", "nobody", "-l", "a=b"]).await.is(0).out;
    let id = id.trim();
    let reason = shell.run(&["task", "why", id, "-o", "json"]).await.is(0).json();
    assert_eq!(reason["waits"], "no agent has offered a slot");
    let cancelled = shell.run(&["task", "cancel", id, "-o", "json"]).await.is(0).json();
    assert_eq!(cancelled, json!({ "id": id, "cancelled": true, "state": "cancelled" }));
    let watched = shell.run(&["task", "watch", id]).await.is(1);
    watched.says("ended as cancelled").says(&format!("next: quorate task why {id}"));
}

#[tokio::test]
async fn unknown_capability_lists_available_ones() {
    let shell = Shell::open().await;
    shell.start_worker("echo").await;
    // Wait for the worker to poll, or the submission is rejected.
    let takes = |(requested, _): &(Request, u64)| matches!(requested, Request::Take { .. });
    shell.toy.until(|inside| inside.asked.iter().any(takes)).await;
    let mut hosted = shell.toy.inside().agents.values().next().cloned().expect("registered");
    (hosted.id, hosted.spec.hosted) = (AgentId(99), true);
    hosted.spec.capabilities = vec!["shout".to_owned()].into();
    shell.toy.inside().agents.insert(hosted.id, hosted);
    // External workers take tasks but not calls.
    for typed in ["shuot", "echo"] {
        shell.toy.refuse(RequestError::Unavailable("no agent can".to_owned()));
        shell.run(&["call", typed]).await.is(6).says("no agent can").says("known are: shout");
    }
    shell.toy.refuse(RequestError::Unavailable("all are busy".to_owned()));
    let busy = shell.run(&["call", "shout"]).await.is(6).says("all are busy");
    assert!(!busy.err.contains("known are"), "{busy:?}");

    let mut command = shell.command(&["task", "submit", "-c", "ecko", "--wait"]);
    let mut running = command.stderr(Stdio::piped()).spawn().expect("spawned");
    let mut lines = BufReader::new(running.stderr.take().expect("piped")).lines();
    let note = async {
        loop {
            let line = lines.next_line().await.expect("read").expect("a line");
            if line.starts_with("note: ") {
                return line;
            }
        }
    };
    let note = tokio::time::timeout(Duration::from_secs(60), note).await.expect("no timeout");
    assert!(note.contains("no agent has offered a slot; did you mean `echo`?"), "{note}");
    shell.run(&["task", "cancel", "t0000000000000001"]).await.is(0);
    assert_eq!(running.wait().await.expect("an exit").code(), Some(1));
}

#[tokio::test]
async fn each_failure_has_exit_code_and_next_command() {
    let shell = Shell::open().await;
    shell.run(&["task", "get", "t00000000000000ff"]).await.is(3).says("next: list what exists");
    let keyed = |input| ["task", "submit", "-c", "x", "--key", "k", "--input", input];
    shell.run(&keyed("a")).await.is(0);
    shell.run(&keyed("a")).await.is(0);
    shell.run(&keyed("b")).await.is(4).says("key `k` belongs to another body");
    let wrong = ["agent", "ls", "--token", "wrong"];
    shell.run(&wrong).await.is(5).says("QUORATE_TOKEN");
    let usage = shell.run(&["task", "submit", "--input", "x"]).await.is(2);
    usage.says("--capability");
    shell.run(&["task", "get", "7"]).await.is(2).says("`7` is not a task id");
    let nobody = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", nobody.local_addr().expect("bound"));
    drop(nobody);
    let unreachable = ["cluster", "status", "--url", &url, "--timeout", "1"];
    shell.run(&unreachable).await.is(6).says("cannot reach").says("quorate dev");
    shell.toy.refuse(RequestError::Agent("it trapped".to_owned()));
    shell.run(&["call", "echo", "--input", "x"]).await.is(1).says("it trapped");
    end(shell.bare(&["agent", "ls"])).await.is(2).says("no cluster configured").says("quorate dev");
    let unsigned = shell.bare(&["dev", "--signed", "--plugin", "mine"]);
    end(unsigned).await.is(2).says("which --signed rejects").says("quorate dev --plugin DIR");
}

#[tokio::test]
async fn context_token_is_sent_only_to_its_cluster() {
    let shell = Shell::open().await;
    let context = json!({ "urls": [shell.url], "token": TOKEN }).to_string();
    let path = shell.file("context.json", context.as_bytes());
    let with = |arguments: &[&str]| {
        let mut command = shell.bare(arguments);
        command.env("QUORATE_CONTEXT", &path);
        end(command)
    };
    with(&["agent", "ls"]).await.is(0);
    with(&["agent", "ls", "--url", &shell.url]).await.is(0);
    let other = shell.url.replace("127.0.0.1", "localhost");
    with(&["agent", "ls", "--url", &other]).await.is(5);
    let state = shell.folder.path().join(".local/state/quorate");
    std::fs::create_dir_all(&state).expect("a folder");
    std::fs::rename(Path::new(&path), state.join("context.json")).expect("moved");
    end(shell.bare(&["agent", "ls"])).await.is(0);
}

#[tokio::test]
async fn large_input_is_uploaded_as_blob() {
    let shell = Shell::open().await;
    let content = vec![b'x'; INLINE_BYTES_MAX + 1];
    let path = shell.file("large", &content);
    shell.run(&["task", "submit", "-c", "index", "--file", &path]).await.is(0);
    let inside = shell.toy.inside();
    let input = inside.tasks.values().next().map(|task| task.spec.input.clone());
    let digest = Digest::of(&content);
    assert_eq!(input, Some(Payload::Blob { digest, size: content.len() as u64 }));
    assert_eq!(inside.blobs[&digest], content);
}

#[tokio::test]
async fn spec_file_is_submitted_and_validated() {
    let shell = Shell::open().await;
    let spec = json!({ "capabilities": ["index"], "priority": 9, "queue": "q" }).to_string();
    let path = shell.file("task.json", spec.as_bytes());
    shell.run(&["task", "submit", "--spec", &path]).await.is(0);
    let task = shell.toy.inside().tasks.values().next().cloned().expect("submitted");
    assert_eq!((task.spec.priority, task.spec.queue.as_str()), (9, "q"));
    let wrong = shell.file("wrong.json", b"{\"prioritty\": 9}");
    shell.run(&["task", "submit", "--spec", &wrong]).await.is(2).says("prioritty");
}

#[tokio::test]
async fn lists_print_as_tables_or_json() {
    let shell = Shell::open().await;
    for queue in ["a", "b", "a"] {
        shell.run(&["task", "submit", "-c", "x", "--queue", queue]).await.is(0);
    }
    let table = shell.run(&["task", "ls"]).await.is(0).says("3 queued");
    let heads: Vec<&str> = table.out.lines().next().expect("heads").split_whitespace().collect();
    assert_eq!(
        heads,
        ["ID", "STATE", "QUEUE", "CAPABILITIES", "ATTEMPTS", "AGENT", "CREATED", "ELAPSED"]
    );
    let page = shell.run(&["task", "ls", "--limit", "2", "-o", "json"]).await.is(0).json();
    assert_eq!(page["tasks"].as_array().map(Vec::len), Some(2));
    let cursor = page["cursor"].as_str().expect("more output").to_owned();
    let rest = shell.run(&["task", "ls", "--cursor", &cursor, "-o", "jsonl"]).await.is(0);
    let lines: Vec<Value> =
        rest.out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines.len(), 1);
    assert_eq!(lines[0]["id"], "t0000000000000003");
}

#[tokio::test]
async fn every_command_supports_json_output() {
    let shell = Shell::open().await;
    shell.start_worker("echo").await;
    let submitted = ["task", "submit", "-c", "echo", "-i", "x", "--key", "one"];
    let id = shell.run(&submitted).await.is(0).out.trim().to_owned();
    shell.run(&["task", "watch", &id]).await.is(0);
    let last = "0000000000000001".to_owned();
    assert_eq!(id, format!("t{last}"));
    for (arguments, key) in [
        (&submitted[..], "id"),
        (&["task", "submit", "-c", "echo", "--wait"], "state"),
        (&["task", "ls", "--stale"], "tasks"),
        (&["task", "get", &id, "--stale"], "stale"),
        (&["task", "why", &id, "--stale"], "stale"),
        (&["task", "watch", &id], "state"),
        (&["task", "cancel", &id], "id"),
        (&["call", "echo", "-i", "x"], "reply"),
        (&["call", "letters", "-i", "ab", "--stream"], "chunk"),
        (&["agent", "ls", "--stale"], "stale"),
        (&["policy", "apply", "load-aware"], "epoch"),
        (&["policy", "ls", "--stale"], "stale"),
        (&["cluster", "status"], "nodes"),
        (&["member", "ls"], "members"),
        (&["agent", "rm", "a1"], "id"),
        (&["kv", "lease", "grant", "app"], "lease"),
        (&["kv", "lease", "ls"], "leases"),
    ] {
        let ended = shell.run(&[arguments, &["-o", "json"]].concat()).await;
        let documents: Result<Vec<Value>, _> =
            serde_json::Deserializer::from_str(&ended.out).into_iter().collect();
        let documents =
            documents.unwrap_or_else(|error| panic!("{arguments:?}: {error}: {ended:?}"));
        assert!(!documents.is_empty(), "{arguments:?}: {ended:?}");
        for document in documents {
            assert!(document.get(key).is_some(), "no `{key}` for {arguments:?} in {document}");
        }
    }
}

#[tokio::test]
async fn lease_is_granted_renewed_listed_and_revoked() {
    let shell = Shell::open().await;
    let granted = shell.run(&["kv", "lease", "grant", "app", "--ttl", "60"]).await.is(0);
    let lease = granted.out.trim();
    shell.run(&["kv", "put", "app/a", "x", "--lease", lease]).await.is(0);
    let keep = ["kv", "lease", "keep-alive", lease, "--once"];
    let stored = shell.run(&keep).await.is(0);
    assert_eq!(stored.out, format!("{lease} renewed, TTL 60s\n"));
    let listed = shell.run(&["kv", "lease", "ls", "-o", "jsonl"]).await.is(0).json();
    assert_eq!((&listed["lease"], &listed["holds"]), (&json!(lease), &json!(1)));
    let revoked = shell.run(&["kv", "lease", "revoke", lease, "-o", "json"]).await.is(0).json();
    assert_eq!(revoked, json!({ "lease": lease, "revoked": true }));
    shell.run(&["kv", "get", "app/a"]).await.is(3);
    shell.run(&keep).await.is(3).says("quorate kv lease ls");
}

#[tokio::test]
async fn lease_keepalive_runs_until_signal() {
    let shell = Shell::open().await;
    let lease = shell.run(&["kv", "lease", "grant", "app", "--ttl", "1"]).await.is(0).out;
    let mut command = shell.command(&["kv", "lease", "keep-alive", lease.trim(), "-o", "jsonl"]);
    let mut running = command.stdout(Stdio::piped()).spawn().expect("spawned");
    let mut lines = BufReader::new(running.stdout.take().expect("piped")).lines();
    for _sign in 0..3 {
        let line = tokio::time::timeout(Duration::from_secs(60), lines.next_line()).await;
        let line = line.expect("no timeout").expect("read").expect("a line");
        assert_eq!(line, r#"{"term_ms":1000}"#);
    }
    running.kill().await.expect("killed");
}

#[tokio::test]
async fn batch_continues_after_error_and_exits_with_first() {
    let shell = Shell::open().await;
    let put = |key: &str, expect: &str| json!({ "put": { "key": key, "value": { "text": "x" }, "expect": expect } });
    let valid = json!({ "ops": [put("app/a", "absent"), { "get": { "key": "app/a" } }] });
    let valid = shell.file("sound.json", valid.to_string().as_bytes());
    let done = shell.run(&["kv", "batch", &valid, "-o", "json"]).await.is(0).json();
    assert_eq!(done["results"][1]["done"]["got"]["value"]["text"], "x");
    let half = json!({ "ops": [put("app/a", "absent"), put("app/b", "absent")] });
    let half = shell.file("half.json", half.to_string().as_bytes());
    shell.run(&["kv", "batch", &half]).await.is(4).says("1 of 2 operations failed").says("app/a");
    shell.run(&["kv", "get", "app/b"]).await.is(0);
    shell
        .run(&["kv", "batch", &shell.file("no.json", b"{}")])
        .await
        .is(1)
        .says("is not a valid batch");
}

#[tokio::test]
async fn reply_is_printed_verbatim() {
    let shell = Shell::open().await;
    let whole = shell.run(&["call", "echo", "--input", "hello"]).await.is(0);
    assert_eq!(whole.out, "hello", "no byte more");
    let streamed = shell.run(&["call", "letters", "--input", "abc", "--stream"]).await.is(0);
    assert_eq!(streamed.out, "abc");
    let json = shell.run(&["call", "echo", "rust", "--input", "x", "-o", "json"]).await.is(0);
    assert_eq!((&json.json()["reply"]["text"], &json.json()["agent"]), (&json!("x"), &json!(3)));
    let calls = shell.toy.inside().calls.clone();
    assert_eq!(calls[2].capabilities, ["echo", "rust"]);
    let deadline_ms = calls[0].deadline_ms;
    assert!((9_000..=10_000).contains(&deadline_ms), "--timeout by default: {deadline_ms}");
}

#[tokio::test]
async fn policy_applies_by_name_or_file() {
    let shell = Shell::open().await;
    shell.run(&["policy", "apply", "load-aware"]).await.is(0);
    shell.run(&["policy", "apply", "load-awar"]).await.is(3).says("did you mean `load-aware`?");
    let file = shell.file("mine.wasm", b"my component");
    let applied = shell.run(&["policy", "apply", &file, "-o", "json"]).await.is(0).json();
    assert_eq!((&applied["name"], &applied["epoch"]), (&json!("mine"), &json!(2)));
    for (arguments, code) in [(["plugin", "new", "fewest"], 0), (["policy", "apply", "fewest"], 3)]
    {
        let mut command = shell.command(&arguments);
        command.current_dir(shell.folder.path());
        end(command).await.is(code).says("quorate plugin build");
    }
    let gone = shell.run(&["policy", "apply", "./none.wasm"]).await.is(3);
    gone.says("cannot read ./none.wasm");
    let listed = shell.run(&["policy", "ls", "-o", "json"]).await.is(0).json();
    assert_eq!(listed["policies"][0]["digest"], Digest::of(b"my component").to_string());
    shell.run(&["cluster", "status"]).await.is(0);
    shell.run(&["member", "ls"]).await.is(0);
}

#[tokio::test]
async fn events_are_streamed() {
    let shell = Shell::open().await;
    let mut command = shell.command(&["events", "-o", "jsonl", "--after", "0-0.0"]);
    let mut running = command.stdout(Stdio::piped()).spawn().expect("spawned");
    let mut lines = BufReader::new(running.stdout.take().expect("piped")).lines();
    for n in 1..3 {
        shell.run(&["task", "submit", "-c", "x"]).await.is(0);
        let line = tokio::time::timeout(Duration::from_secs(60), lines.next_line()).await;
        let line = line.expect("no timeout").expect("read").expect("a line");
        let event: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(event["task"], format!("t{n:016x}"));
        assert_eq!(event["state"], TaskState::Queued.to_string());
    }
    running.kill().await.expect("killed");
}

#[tokio::test]
async fn faulty_binary_requires_fault_flag_first() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-faulty"));
    command.args(["agent", "ls"]).env_clear();
    end(command).await.is(2).says("--fault drop-completion=N");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-faulty"));
    command.args(["--fault", "drop-completion=3", "--version"]).env_clear();
    assert!(end(command).await.is(0).out.starts_with("quorate "));
}
