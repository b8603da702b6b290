//! An unpacked fixture: its files, its nodes, and the responses of the version that wrote it.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_cli::local::{LocalCluster, LocalClusterSpec};
use quorate_client::Client;
use quorate_ledger::FEATURE_LEVEL_SUPPORTED;
use quorate_node::NodeConfig;
use serde_json::Value;
use tempfile::TempDir;

use crate::faults::clocks::{FakeClock, now};
use crate::harness::{
    QUORATE, TIMEOUT, client, cluster_spec, create_cluster_with_own_caches, http, quorate,
    share_compile_cache, until_async,
};
use crate::mounts::need;

/// The feature level of release 0.1.0, to which an older cluster raises itself.
pub(super) const SERVING_LEVEL: u32 = 27;

/// Two minutes into 2112, in Unix seconds. The archives that do not record their end were complete
/// by then.
const DEFAULT_END: i64 = 4_481_049_720;

/// Next to the peer port in the fixtures' config files.
const LOCK_PORT: u16 = 17430;

/// Response fields that describe the running processes and not the stored data.
const VOLATILE_FIELDS: [&str; 6] = ["as_of", "waits", "nodes", "node", "seat", "adopted"];

/// The path of a file in `tests/fixtures`.
pub(super) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures").join(name)
}

/// The fields drop in this order: the nodes stop before their addresses are released.
pub(super) struct Fixture {
    pub(super) cluster: LocalCluster,
    _addresses: TcpListener,
    dir: TempDir,
    /// The files from which the nodes read a fake clock.
    clocks: Option<TempDir>,
    /// How far the nodes' clocks are ahead of this machine's, in seconds.
    pub(super) clock_offset: i64,
}

impl Fixture {
    /// Unpacks an archive into a temporary directory and moves the API to free ports.
    pub(super) fn unpack(archive: &str, nodes: u8) -> Self {
        Self::unpack_for(archive, nodes, Path::new(QUORATE))
    }

    /// Like [`Self::unpack`], for nodes whose clocks continue from just after the archive was written.
    /// Returns `None` if libfaketime is missing.
    pub(super) fn unpack_at_its_date(archive: &str, nodes: u8) -> Option<Self> {
        let clocks = tempfile::tempdir().expect("a directory");
        let clock = need("libfaketime", FakeClock::new(clocks.path(), QUORATE))?;
        let mut fixture = Self::unpack_for(archive, nodes, &clock.program);

        let ended = fixture.responses().get("ended").and_then(Value::as_i64).unwrap_or(DEFAULT_END);
        let today = i64::try_from(now().as_millis() / 1_000).expect("a time");
        fixture.clock_offset = ended + 10 - today;
        for node in 1..=nodes {
            clock.set(node.into(), fixture.clock_offset);
        }

        fixture.clocks = Some(clocks);
        Some(fixture)
    }

    fn unpack_for(archive: &str, nodes: u8, program: &Path) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        untar(archive, dir.path());
        let config = NodeConfig::read(&dir.path().join("node-1/node.toml")).expect("a config file");
        let addresses = reserve(config.node.listen.ip());
        for node in 1..=nodes {
            let file = dir.path().join(format!("node-{node}/node.toml"));
            let recorded = NodeConfig::read(&file).expect("a config file").api.listen.to_string();
            let free = quorate_cli::ports::free().expect("a port").to_string();
            let text = fs::read_to_string(&file).expect("readable");
            fs::write(&file, text.replace(&recorded, &free)).expect("writable");
        }
        let spec = LocalClusterSpec {
            shards: config.cluster.shards,
            signed: !config.plugins.unsigned,
            ..cluster_spec(dir.path(), nodes)
        };
        let cluster = create_cluster_with_own_caches(program, &spec);
        share_compile_cache(dir.path());
        Self { cluster, _addresses: addresses, dir, clocks: None, clock_offset: 0 }
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts the nodes that do not run yet. Once ready, they must be at exactly [`SERVING_LEVEL`].
    pub(super) async fn start(&mut self) -> Client {
        self.start_at(SERVING_LEVEL).await
    }

    /// Like [`Self::start`], for a fixture that was raised to a later level.
    pub(super) async fn start_at(&mut self, level: u32) -> Client {
        for node in 0..self.cluster.urls().len() {
            if self.cluster.pid(node).is_none() {
                self.cluster.start_node(node).expect("the node starts");
            }
        }
        self.cluster.wait_all_ready(TIMEOUT).await.expect("ready nodes");

        let client = client(self.cluster.urls(), self.cluster.token());
        let servers = self.cluster.servers();
        assert_eq!(feature_levels(&client, servers).await, vec![level; servers]);
        client
    }

    /// Verifies a backup of this cluster, and replaces each node's data with it.
    pub(super) fn restore(&self, archive: &str) {
        untar(archive, self.dir.path());
        let verified = self.run("storage verify DIR/cluster.backup");
        assert_eq!(verified["sound"], true, "{verified}");

        let mut flag = String::new();
        for node in 1..=self.cluster.servers() {
            fs::remove_dir_all(self.file(&format!("node-{node}/data"))).expect("removed");
            let restore =
                format!("cluster restore DIR/cluster.backup -f DIR/node-{node}/node.toml");
            let restored = self.run(&format!("{restore} {flag}"));
            flag = format!("--generation {}", restored["era"].as_str().expect("a generation"));
        }
    }

    /// Runs a command that must succeed, and parses its JSON output. `DIR` is the directory.
    #[track_caller]
    pub(super) fn run(&self, command: &str) -> Value {
        let command = command.replace("DIR", &self.dir.path().display().to_string());
        run_json(&command, &self.cluster.urls(), self.cluster.token())
    }

    /// Raises the cluster to the newest feature level, stops it, and verifies its data directories.
    pub(super) async fn raise_and_verify(&mut self) {
        let client = client(self.cluster.urls(), self.cluster.token());
        raise_to_newest(&client, self.cluster.servers()).await;

        self.cluster.stop(TIMEOUT);
        for node in 1..=self.cluster.servers() {
            self.run(&format!("storage verify DIR/node-{node}/data"));
        }
    }

    /// The released version's response to a `GET` of each route.
    pub(super) fn responses(&self) -> BTreeMap<String, Value> {
        let file = fs::read(self.file("responses.json")).expect("the archive has them");
        serde_json::from_slice(&file).expect("JSON")
    }

    /// Asserts that every node's response to `route` contains the expected one.
    pub(super) async fn assert_served(&self, http: &reqwest::Client, route: &str, want: &Value) {
        for url in self.cluster.urls() {
            assert_contains(&self.get(http, &url, route).await, want, &format!("{url}{route}"));
        }
    }

    /// Retries while the node is unavailable, for example during an election.
    pub(super) async fn get(&self, http: &reqwest::Client, url: &str, route: &str) -> Value {
        let request = async || {
            let request = http.get(format!("{url}{route}")).bearer_auth(self.cluster.token());
            let response = request.send().await.ok();
            response.filter(|response| !response.status().is_server_error())
        };
        until_async(route, request).await.json().await.expect("JSON")
    }

    /// Asserts that every node serves the recorded response of each of these routes.
    pub(super) async fn assert_routes(&self, routes: &[&str]) {
        let (http, responses) = (http(), self.responses());
        for route in routes {
            self.assert_served(&http, route, &responses[*route]).await;
        }
    }
}

/// The feature level that each node has applied, once this many nodes answer.
pub(super) async fn feature_levels(client: &Client, nodes: usize) -> Vec<u32> {
    let answers = async || client.cluster().await.ok().filter(|views| views.len() == nodes);
    let views = until_async("every node answers", answers).await;
    views.iter().map(|view| view.feature_level).collect()
}

/// Raises the feature level as an operator does, and waits until every node has applied it.
pub(super) async fn raise_to_newest(client: &Client, nodes: usize) {
    // A server that is slow to report its level blocks a raise.
    let raise = async || client.raise_feature_level(None).await.ok();
    until_async("the feature level is raised", raise).await;

    let is_applied = async || {
        let levels = feature_levels(client, nodes).await;
        levels.iter().all(|level| *level == FEATURE_LEVEL_SUPPORTED).then_some(())
    };
    until_async("every node is at the newest feature level", is_applied).await;
}

/// Removes timestamps at any depth. The fixtures were written in 2112, and timestamps move when the
/// nodes step civil time back.
pub(super) fn remove_fields(value: &mut Value, names: &[&str]) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _value| !names.contains(&name.as_str()));
            fields.values_mut().for_each(|field| remove_fields(field, names));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| remove_fields(item, names)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The plugin of each world, by its signed name.
pub(super) const PLUGINS: [(&str, &str); 3] =
    [("q-learning", "balancer"), ("dev-echo", "agent"), ("adaptive-retry", "failure")];

pub(super) fn untar(archive: &str, into: &Path) {
    let tar = Command::new("tar").arg("-xzf").arg(path(archive)).current_dir(into).status();
    assert!(tar.expect("`tar` is installed").success(), "cannot unpack {archive}");
}

/// Runs a command that must succeed, and parses its JSON output.
#[track_caller]
pub(super) fn run_json(command: &str, urls: &[String], token: &str) -> Value {
    let (code, output) = quorate(&format!("{command} -o json"), urls, token);
    assert_eq!(code, Some(0), "{command}: {output}");
    // Standard error follows the JSON.
    let first = serde_json::Deserializer::from_str(&output).into_iter().next();
    first.and_then(Result::ok).unwrap_or_else(|| panic!("{command} printed no JSON: {output}"))
}

/// The stored member list fixes the peer addresses, so the users of one fixture take turns, also
/// across processes. The lock is a listening socket, which the system frees when its holder dies.
fn reserve(address: IpAddr) -> TcpListener {
    // The wait covers whole tests of other processes.
    let deadline = Instant::now() + 10 * TIMEOUT;
    loop {
        match TcpListener::bind((address, LOCK_PORT)) {
            Ok(lock) => return lock,
            Err(error) => assert!(
                error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline,
                "cannot reserve {address}:{LOCK_PORT}: {error}"
            ),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Asserts equality, except that objects may have gained fields.
pub(super) fn assert_contains(actual: &Value, expected: &Value, at: &str) {
    match (actual, expected) {
        (Value::Object(fields), Value::Object(expected)) => {
            for (name, expected) in expected {
                if !VOLATILE_FIELDS.contains(&name.as_str()) {
                    let field = fields.get(name);
                    let field = field.unwrap_or_else(|| panic!("{at}: no `{name}` in {actual}"));
                    assert_contains(field, expected, &format!("{at}.{name}"));
                }
            }
        }
        (Value::Array(items), Value::Array(expected)) => {
            assert_eq!(items.len(), expected.len(), "{at}: {actual}");
            for (index, (item, expected)) in items.iter().zip(expected).enumerate() {
                assert_contains(item, expected, &format!("{at}[{index}]"));
            }
        }
        _scalars => assert_eq!(actual, expected, "{at}"),
    }
}
