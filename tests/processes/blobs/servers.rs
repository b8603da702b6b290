//! Servers that `quorate node start` runs on loopback, which are added and lost one by one.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::{Client, ClientOptions};
use quorate_types::NodeId;
use tempfile::TempDir;

use crate::harness::{Program, QUORATE, TIMEOUT};

/// The limit on a change of members, which may copy 10,000 blobs on a loaded machine.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Server {
    url: String,
    _program: Program,
}

pub(super) struct Servers {
    running: BTreeMap<u64, Server>,
    started: u64,
    token: String,
    /// Last, so that the servers stop before their files are removed.
    home: TempDir,
}

impl Servers {
    /// Creates a cluster of one server, which has the id 1.
    pub(super) fn create() -> Self {
        let home = tempfile::tempdir().expect("a folder");
        let mut servers = Self { running: BTreeMap::new(), started: 0, token: String::new(), home };
        servers.start(&[]);

        // The operator's copies outlive the first server.
        fs::copy(servers.path("1/ca.pem"), servers.path("ca.pem")).expect("written");
        let token = fs::read_to_string(servers.path("1/admin-token")).expect("written");
        token.trim().clone_into(&mut servers.token);
        servers
    }

    /// Invites and starts another server, and returns its id.
    pub(super) fn join(&mut self) -> u64 {
        let token = self.run("cluster invite");
        self.start(&["--join", token.trim()])
    }

    fn start(&mut self, flags: &[&str]) -> u64 {
        self.started += 1;
        let id = self.started;
        let [listen, api] =
            [(); 2].map(|()| quorate_cli::ports::free().expect("a port").to_string());
        let dir = self.path(&id.to_string()).display().to_string();
        let name = format!("server-{id}");

        let mut arguments = vec!["node", "start", "-o", "json", "--dir", &dir, "--name", &name];
        arguments.extend(["--listen", &listen, "--api-listen", &api]);
        arguments.extend(flags);
        let variables = [
            ("XDG_STATE_HOME", &*dir),
            ("QUORATE_PLUGINS_UNSIGNED", "true"),
            crate::harness::SHARED_CACHE,
        ];
        let mut program = Program::start(&arguments, self.path(&format!("{id}.log")), &variables);
        assert_eq!(program.first_json()["node"], id);

        self.running.insert(id, Server { url: format!("https://{api}"), _program: program });
        id
    }

    /// Kills a server, and deletes its directory.
    pub(super) fn destroy(&mut self, id: u64) {
        drop(self.running.remove(&id).expect("a running server"));
        fs::remove_dir_all(self.path(&id.to_string())).expect("I/O");
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn urls(&self) -> Vec<String> {
        self.running.values().map(|server| server.url.clone()).collect()
    }

    /// A client of the servers that run now.
    pub(super) fn client(&self) -> Client {
        let options = ClientOptions::new(self.urls(), Some(self.token.clone()));
        let options = ClientOptions { timeout: TIMEOUT / 2, ..options };
        let ca = fs::read(self.path("ca.pem")).expect("written");
        Client::with_ca(options, &ca).expect("valid addresses")
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let mut command = Command::new(QUORATE);
        command.args(line.split(' ')).arg(format!("--timeout={}", CHANGE_TIMEOUT.as_secs()));
        command.env("QUORATE_URL", self.urls().join(",")).env("QUORATE_TOKEN", &self.token);
        command.env("QUORATE_CA_CERT", self.path("ca.pem"));

        let output = tokio::task::block_in_place(|| command.output()).expect("spawned");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Waits until the running servers, and no others, vote in the view of each.
    pub(super) async fn await_voters(&self) {
        let voters: Vec<NodeId> = self.running.keys().copied().map(NodeId).collect();
        self.until("the running servers vote", async |client| {
            let views = client.cluster().await.unwrap_or_default();
            let mut groups = views.iter().flat_map(|view| &view.groups);
            views.len() == voters.len() && groups.all(|group| group.voters == voters)
        })
        .await;
    }

    /// Waits until the member list shows this server as down.
    pub(super) async fn await_down(&self, id: u64) {
        self.until("the server is down", async |client| {
            let members = client.members().await.unwrap_or_default();
            members.iter().any(|member| member.node == NodeId(id) && member.status == "down")
        })
        .await;
    }

    async fn until(&self, what: &str, holds: impl AsyncFn(&Client) -> bool) {
        let client = self.client();
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while !holds(&client).await {
            assert!(Instant::now() < deadline, "{what}: {}", self.run("cluster member ls"));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
