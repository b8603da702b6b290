//! A real node with three shards, shared by the tests that run at the same time, and shell scripts
//! that run against it. Each test uses its own namespace.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_cli::local::LocalCluster;
use quorate_client::Client;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{self, KillOnDrop, QUORATE, TIMEOUT, until};

struct Node {
    cluster: LocalCluster,
    _dir: TempDir,
}

/// A home directory and an environment for scripts.
pub(super) struct Shell {
    node: Arc<Node>,
    home: TempDir,
    pub(super) namespace: &'static str,
    pub(super) runtime: tokio::runtime::Runtime,
}

/// A script's exit code and output.
#[derive(Debug)]
pub(super) struct Ran {
    pub(super) script: String,
    pub(super) code: Option<i32>,
    pub(super) out: String,
    pub(super) err: String,
}

impl Ran {
    #[track_caller]
    pub(super) fn is(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}: {self:?}", self.script);
        self
    }

    #[track_caller]
    pub(super) fn says(self, text: &str) -> Self {
        assert!(self.err.contains(text), "no `{text}` in {self:?}");
        self
    }

    #[track_caller]
    pub(super) fn prints(self, text: &str) -> Self {
        assert!(self.out.contains(text), "no `{text}` in {self:?}");
        self
    }

    #[track_caller]
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(super) fn word(&self) -> String {
        self.out.trim().to_owned()
    }
}

/// A script that runs in the background, and is killed on drop.
pub(super) struct Job {
    child: KillOnDrop,
    script: String,
    output: TempDir,
}

impl Job {
    pub(super) fn pid(&self) -> String {
        self.child.0.id().to_string()
    }

    pub(super) fn types(&mut self, text: &str) {
        self.child.0.stdin.as_mut().expect("piped").write_all(text.as_bytes()).expect("written");
    }

    pub(super) fn printed(&self, stream: &str) -> String {
        let bytes = std::fs::read(self.output.path().join(stream)).expect("a file");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(super) fn end(mut self) -> Ran {
        let status = until(&self.script, || self.child.0.try_wait().expect("a child"));
        let (out, err) = (self.printed("out"), self.printed("err"));
        Ran { script: self.script.clone(), code: status.code(), out, err }
    }
}

impl Shell {
    pub(super) fn open(namespace: &'static str) -> Self {
        static NODE: Mutex<Weak<Node>> = Mutex::new(Weak::new());
        Self::open_at(&mut NODE.lock(), namespace)
    }

    /// Opens a shell beside a node that no other test uses.
    pub(super) fn alone(namespace: &'static str) -> Self {
        Self::open_at(&mut Weak::new(), namespace)
    }

    fn open_at(shared: &mut Weak<Node>, namespace: &'static str) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let node = shared.upgrade().unwrap_or_else(|| {
            let dir = tempfile::tempdir().expect("a folder");
            let mut cluster = harness::create_sharded_cluster(dir.path(), 1, 3, Vec::new());
            cluster.start().expect("started");
            runtime.block_on(cluster.wait_all_ready(TIMEOUT)).expect("ready");
            Arc::new(Node { cluster, _dir: dir })
        });
        *shared = Arc::downgrade(&node);
        Self { node, home: tempfile::tempdir().expect("a folder"), namespace, runtime }
    }

    pub(super) fn client(&self) -> Client {
        harness::client(self.node.cluster.urls(), self.node.cluster.token())
    }

    /// Sends a request that must succeed, and returns its JSON if it has any.
    pub(super) fn post(&self, path: &str, body: &Value) -> Value {
        let cluster = &self.node.cluster;
        let request = harness::http().post(format!("{}{path}", cluster.urls()[0]));

        self.runtime.block_on(async {
            let response = request.bearer_auth(cluster.token()).json(body).send().await;
            let response = response.expect("the node answers");
            let status = response.status();
            let answer: Value = response.json().await.unwrap_or_default();
            assert!(status.is_success(), "{path}: {answer}");
            answer
        })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(super) fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path(name), content).expect("written");
    }

    /// Waits until a file holds a whole line, and returns its content.
    pub(super) fn await_file(&self, name: &str) -> String {
        let read = || std::fs::read_to_string(self.path(name)).ok();
        until(name, || read().filter(|text| text.ends_with('\n'))).trim().to_owned()
    }

    /// Starts a bash script in the home directory, with `pipefail` and without a terminal.
    pub(super) fn start(&self, script: &str) -> Job {
        self.spawn(script, Stdio::piped())
    }

    pub(super) fn run(&self, script: &str) -> Ran {
        self.spawn(script, Stdio::null()).end()
    }

    fn spawn(&self, script: &str, input: Stdio) -> Job {
        let output = tempfile::tempdir().expect("a folder");
        let file = |name| std::fs::File::create(output.path().join(name)).expect("a file");
        let bin = Path::new(QUORATE).parent().expect("a folder").display();
        let child = Command::new("setsid")
            .args(["bash", "--norc", "-o", "pipefail", "-c", script])
            .current_dir(self.home.path())
            .env_clear()
            .env("PATH", format!("{bin}:{}", std::env::var("PATH").expect("PATH")))
            .env("HOME", self.home.path())
            .env("QUORATE_URL", self.node.cluster.urls().join(","))
            .env("QUORATE_TOKEN", self.node.cluster.token())
            .env("QUORATE_NAMESPACE", self.namespace)
            .stdin(input)
            .stdout(file("out"))
            .stderr(file("err"))
            .spawn();
        let child = KillOnDrop(child.expect("bash and setsid are installed"));
        Job { child, script: script.to_owned(), output }
    }
}
