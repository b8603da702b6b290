//! A cluster of real node processes on loopback, each with its own key, data directory and config
//! file. `dev`, `demo`, the process tests and the benchmarks use it.
//!
//! Each node's standard input is a pipe from this process. However this process exits, the pipe
//! closes and the node shuts down.

mod config_file;
mod council;
mod workers;

use std::fs::{self, File, TryLockError};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use quorate_client::{Client, ClientOptions};
use quorate_types::NodeId;
use quorate_types::member::NewMember;
use quorate_types::quorum::check_voters;

use self::config_file::{add_agents, config_text};
pub use self::workers::LocalWorker;
use crate::keys::read_or_create_key;
use crate::launch::Launch;
use crate::ports;

/// Prefixes of the config overrides that describe one real node. Local nodes do not inherit them.
const OWN_SETTINGS: [&str; 6] =
    ["NODE_", "CLUSTER_", "DISCOVERY_", "API_LISTEN", "API_TOKEN", "API_TLS"];

/// An agent for a node to host.
#[derive(Clone, Debug)]
pub struct LocalAgent {
    /// The agent's name.
    pub name: String,
    /// A built-in plugin's name, or a component's path.
    pub plugin: String,
    /// The agent's concurrency.
    pub slots: u32,
    /// Hosts to which the agent may send HTTP requests.
    pub http: Vec<String>,
    /// Hosts and ports to which the agent may open TCP connections.
    pub tcp: Vec<String>,
    /// The swarms that the agent joins.
    pub swarms: Vec<String>,
}

/// The shape of a local cluster.
#[derive(Clone, Debug)]
pub struct LocalClusterSpec {
    /// Number of servers. If this is not a valid voter count, the last nodes join as learners.
    pub nodes: u8,
    /// Number of shards.
    pub shards: u16,
    /// Root directory. Defaults to a temporary directory that is removed on drop.
    pub dir: Option<PathBuf>,
    /// API port of the first node; the others count up from it. Defaults to free ports.
    pub first_api_port: Option<u16>,
    /// The agents of each node, by node index.
    pub agents: Vec<Vec<LocalAgent>>,
    /// Whether nodes require plugins to be signed by a trusted publisher.
    pub signed: bool,
}

/// One node's files, and its process while it runs.
#[derive(Debug)]
struct NodeProcess {
    file: PathBuf,
    log: PathBuf,
    api: SocketAddr,
    /// The membership request to send, if the node joins after bootstrap.
    join: Option<NewMember>,
    byzantine: bool,
    child: Option<Child>,
}

/// A local cluster. Dropping it kills its nodes and removes a temporary directory.
#[derive(Debug)]
pub struct LocalCluster {
    launch: Launch,
    token: String,
    /// The servers, and then the workers.
    nodes: Vec<NodeProcess>,
    spec: LocalClusterSpec,
    servers: Vec<MemberPlan>,
    dir: PathBuf,
    /// The directory lock, held from the first node start.
    dir_lock: Option<File>,
    _temporary: Option<tempfile::TempDir>,
}

impl LocalCluster {
    /// Writes any missing keys and config files. Does not start the nodes.
    pub fn create(spec: &LocalClusterSpec, launch: Launch) -> anyhow::Result<Self> {
        let temporary = match &spec.dir {
            Some(_given) => None,
            None => Some(tempfile::Builder::new().prefix("quorate-").tempdir()?),
        };
        let dir = match (&spec.dir, &temporary) {
            (Some(dir), _) => dir.clone(),
            (None, Some(temporary)) => temporary.path().to_owned(),
            (None, None) => unreachable!("a temporary directory exists unless one was given"),
        };
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let token = read_or_create_key(&dir.join("token"))?;
        let members = members(spec, &dir)?;
        let council = council::create(&dir, members.iter().map(|member| member.id))?;
        let mut nodes = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let agents = spec.agents.get(index).map_or(&[][..], Vec::as_slice);
            let node_dir = dir.join(format!("node-{}", member.id));
            let file = node_dir.join("node.toml");
            if file.exists() {
                add_agents(&file, agents)?;
            } else {
                fs::write(&file, config_text(member, "", spec, &members, agents, council))?;
            }
            let log = node_dir.join("log.jsonl");
            let (api, join) = (member.api, member.join());
            nodes.push(NodeProcess { file, log, api, join, byzantine: false, child: None });
        }
        let (spec, servers) = (spec.clone(), members);
        Ok(Self { launch, token, nodes, spec, servers, dir, dir_lock: None, _temporary: temporary })
    }

    /// Starts the servers. [`Self::wait_all_ready`] admits the workers and starts them.
    pub fn start(&mut self) -> anyhow::Result<()> {
        (0..self.servers()).try_for_each(|index| self.start_node(index))
    }

    /// Lets deployed agents on every node send HTTP requests to these hosts, from the next start.
    pub fn allow_http(&self, hosts: &[String]) -> anyhow::Result<()> {
        let allow =
            |node: &NodeProcess| config_file::allow(&node.file, "http", |it| it.http, hosts);
        self.nodes.iter().try_for_each(allow)
    }

    /// Lets deployed agents on every node connect to these hosts and ports, from the next start.
    pub fn allow_tcp(&self, hosts: &[String]) -> anyhow::Result<()> {
        let allow = |node: &NodeProcess| config_file::allow(&node.file, "tcp", |it| it.tcp, hosts);
        self.nodes.iter().try_for_each(allow)
    }

    /// Gives the nodes one compile cache from the next start, so that each component is compiled once.
    pub(crate) fn share_compile_cache(&self) -> anyhow::Result<()> {
        self.nodes.iter().try_for_each(|node| config_file::share_compile_cache(&node.file))
    }

    /// Makes a node Byzantine from its next start.
    pub fn set_byzantine(&mut self, index: usize) {
        self.nodes[index].byzantine = true;
    }

    /// Starts the node with this zero-based index.
    pub fn start_node(&mut self, index: usize) -> anyhow::Result<()> {
        self.lock_dir()?;
        let mut command = self.launch.command()?;
        let node = &mut self.nodes[index];
        let log = fs::OpenOptions::new().create(true).append(true).open(&node.log)?;
        command
            .args(["node", "run", "--tied", "-f"])
            .arg(&node.file)
            .args(node.byzantine.then_some("--byzantine"))
            .env_remove("QUORATE_URL")
            .env_remove("QUORATE_TOKEN")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must reach only this process, which then stops its nodes.
            .process_group(0);
        for (variable, _value) in std::env::vars_os() {
            let setting = variable.to_str().and_then(|name| name.strip_prefix("QUORATE_"));
            if setting.is_some_and(|name| OWN_SETTINGS.iter().any(|own| name.starts_with(own))) {
                command.env_remove(&variable);
            }
        }
        let child = command.spawn().context("cannot start a node process")?;
        node.child = Some(child);
        Ok(())
    }

    /// Locks the directory. A second cluster's nodes would fail to start, and this cluster's nodes
    /// would answer their readiness checks.
    fn lock_dir(&mut self) -> anyhow::Result<()> {
        if self.dir_lock.is_none() {
            self.dir_lock = Some(lock(&self.dir)?);
        }
        Ok(())
    }

    /// Sends SIGKILL to a node and waits for it to exit. Returns the time of the kill.
    pub fn kill_node(&mut self, index: usize) -> anyhow::Result<Instant> {
        let mut child = self.nodes[index].child.take().context("the node is not running")?;
        let killed = Instant::now();
        child.kill()?;
        child.wait()?;
        Ok(killed)
    }

    /// Requests a graceful shutdown of every node, without waiting.
    pub fn request_stop(&mut self) {
        for node in &mut self.nodes {
            if let Some(child) = &mut node.child {
                // A node shuts down gracefully when its standard input closes.
                drop(child.stdin.take());
            }
        }
    }

    /// Whether every node has exited.
    pub fn all_exited(&mut self) -> bool {
        let mut children = self.nodes.iter_mut().filter_map(|node| node.child.as_mut());
        children.all(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// A node's exit status, or `None` while it runs.
    pub fn exit_status(&mut self, index: usize) -> Option<ExitStatus> {
        self.nodes[index].child.as_mut()?.try_wait().ok()?
    }

    /// Shuts every node down, and kills those that are still running after `timeout`.
    pub fn stop(&mut self, timeout: Duration) {
        self.request_stop();
        let deadline = Instant::now() + timeout;
        for node in &mut self.nodes {
            let Some(mut child) = node.child.take() else { continue };
            while Instant::now() < deadline && matches!(child.try_wait(), Ok(None)) {
                std::thread::sleep(Duration::from_millis(10));
            }
            kill(&mut child);
        }
    }

    /// The process id of a running node.
    pub fn pid(&self, index: usize) -> Option<u32> {
        self.nodes[index].child.as_ref().map(Child::id)
    }

    /// The API URLs, by node index.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("http://{}", node.api)).collect()
    }

    /// The API token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// The cluster's root directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of a node's log.
    pub fn log_file(&self, index: usize) -> &Path {
        &self.nodes[index].log
    }

    /// Waits until a node knows a leader and has caught up. If the node exits instead, the error
    /// quotes the end of its log.
    pub async fn wait_ready(&mut self, index: usize, timeout: Duration) -> anyhow::Result<()> {
        let urls = [self.urls()[index].clone()];
        let client = Client::new(ClientOptions::new(urls, Some(self.token.clone())))?;
        let deadline = Instant::now() + timeout;
        loop {
            if client.ready().await.is_ok() {
                return Ok(());
            }
            if let Some(child) = &mut self.nodes[index].child
                && let Some(status) = child.try_wait()?
            {
                let log_tail = last_lines(&self.nodes[index].log);
                let error = anyhow::anyhow!("node {} exited with {status}", index + 1);
                return Err(crate::exit::with_details(error, log_tail));
            }
            ensure!(
                Instant::now() < deadline,
                "node {} was not ready within {} s; its log is {}",
                index + 1,
                timeout.as_secs(),
                self.nodes[index].log.display()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until every node is ready, and adds the late nodes and the workers as members.
    pub async fn wait_all_ready(&mut self, timeout: Duration) -> anyhow::Result<()> {
        for index in 0..self.servers() {
            if let Some(new) = self.nodes[index].join.clone() {
                let urls = self.urls()[..index].to_vec();
                let client = Client::new(ClientOptions::new(urls, Some(self.token.clone())))?;
                client.add_member(&new).await?;
            }
            self.wait_ready(index, timeout).await?;
        }
        self.start_workers(timeout).await
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                kill(&mut child);
            }
        }
    }
}

fn lock(dir: &Path) -> anyhow::Result<File> {
    let lock = File::create(dir.join("lock"))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            anyhow::bail!("{} is in use; stop its cluster or use another --data", dir.display())
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", dir.display()))
        }
    }
}

fn kill(child: &mut Child) {
    // Both calls fail only if the process has already exited.
    child.kill().ok();
    child.wait().ok();
}

fn last_lines(log: &Path) -> Vec<String> {
    let text = fs::read_to_string(log).unwrap_or_default();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.split_off(lines.len().saturating_sub(5))
}

#[derive(Debug)]
struct MemberPlan {
    id: u64,
    peer: String,
    listen: SocketAddr,
    api: SocketAddr,
    /// Whether the node joins after bootstrap.
    is_late: bool,
}

impl MemberPlan {
    fn join(&self) -> Option<NewMember> {
        let Self { id, peer, listen, .. } = self;
        self.is_late.then(|| NewMember {
            id: NodeId(*id),
            name: format!("node-{id}"),
            peer: peer.clone(),
            address: *listen,
        })
    }
}

/// The largest valid number of initial voters that is at most `nodes`.
fn initial_voters(nodes: u8) -> u8 {
    let is_valid = |count: &u8| check_voters(usize::from(*count)).is_ok();
    (1..=nodes).rfind(is_valid).unwrap_or(1)
}

fn members(spec: &LocalClusterSpec, dir: &Path) -> anyhow::Result<Vec<MemberPlan>> {
    let mut members = Vec::new();
    let initial_voters = initial_voters(spec.nodes);
    let existing = workers::count_configs(dir, 1, false);
    for index in 0..spec.nodes {
        let id = u64::from(index) + 1;
        let is_late = index >= initial_voters;
        let node_dir = dir.join(format!("node-{id}"));
        fs::create_dir_all(&node_dir)?;
        let secret = read_or_create_key(&node_dir.join("key"))?;
        let peer = quorate_node::peer_id_of(&secret).context("invalid node key file")?;
        let file = node_dir.join("node.toml");
        let (listen, api) = if file.exists() {
            let config = quorate_node::NodeConfig::read(&file)?;
            ensure!(
                config.members.len() == usize::from(initial_voters) + usize::from(is_late)
                    && existing == usize::from(spec.nodes),
                "{} holds a cluster of {existing} nodes; pass --nodes {existing} or another --data",
                dir.display()
            );
            let shards = config.cluster.shards;
            ensure!(
                shards == spec.shards,
                "{} holds a cluster of {shards} shards; pass --shards {shards} or another \
                 --data",
                dir.display()
            );
            ensure!(
                !(spec.signed && config.plugins.unsigned),
                "{} allows unsigned plugins; set `unsigned = false` there, or pass another \
                 --data",
                file.display()
            );
            let port = config.api.listen.port();
            let wanted = spec.first_api_port.map(|first| first.saturating_add(u16::from(index)));
            ensure!(
                wanted.is_none_or(|wanted| wanted == port),
                "`api.listen` in {} has port {port}; omit --port, or pass another --data",
                file.display()
            );
            (config.node.listen, config.api.listen)
        } else {
            let api = match spec.first_api_port {
                Some(first) => ports::exactly(first.saturating_add(u16::from(index)))?,
                None => ports::free()?,
            };
            (ports::free()?, api)
        };
        members.push(MemberPlan { id, peer, listen, api, is_late });
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(dir: &Path, nodes: u8, http: &[&str]) -> LocalClusterSpec {
        let agent = |name: &str, http: &[&str]| LocalAgent {
            name: name.to_owned(),
            plugin: "code-indexer".to_owned(),
            slots: 4,
            http: http.iter().map(|host| (*host).to_owned()).collect(),
            tcp: Vec::new(),
            swarms: Vec::new(),
        };
        let mut agents = vec![agent("first", &[])];
        if !http.is_empty() {
            agents.push(agent("mine", http));
        }
        LocalClusterSpec {
            nodes,
            shards: 1,
            dir: Some(dir.to_owned()),
            first_api_port: None,
            agents: vec![agents; usize::from(nodes)],
            signed: false,
        }
    }

    #[test]
    fn existing_directory_gains_agents_and_keeps_edits() {
        let dir = tempfile::tempdir().expect("a directory");
        let create = |nodes, http: &[&str]| {
            let spec = spec(dir.path(), nodes, http);
            LocalCluster::create(&spec, Launch::with_binary("quorate")).map(drop)
        };
        create(1, &[]).expect("created");
        let file = dir.path().join("node-1/node.toml");
        let edited =
            fs::read_to_string(&file).expect("config exists").replace("slots = 4", "slots = 9");
        fs::write(&file, edited).expect("edited");
        create(1, &["example.org"]).expect("created");
        create(1, &["example.org"]).expect("a second time changes nothing");
        let config = quorate_node::NodeConfig::read(&file).expect("valid config");
        let agents: Vec<_> =
            config.agents.iter().map(|agent| (agent.name.as_str(), agent.slots)).collect();
        assert_eq!(agents, [("first", 9), ("mine", 4)]);
        let cluster =
            LocalCluster::create(&spec(dir.path(), 1, &[]), Launch::plain()).expect("created");
        let allow = |host: &str| cluster.allow_http(&[host.to_owned()]);
        allow("a.test").and_then(|()| allow("a.test")).expect("written once");
        assert_eq!(quorate_node::NodeConfig::read(&file).expect("valid").plugins.http, ["a.test"]);
        assert!(allow("b.test").is_err_and(|error| error.to_string().contains("under [plugins]")));
        cluster.allow_tcp(&["db.test:1".to_owned()]).expect("written beside `http`");
        assert_eq!(
            quorate_node::NodeConfig::read(&file).expect("valid").plugins.tcp,
            ["db.test:1"]
        );
        let error = create(1, &["example.net"]).expect_err("the host is not allowed").to_string();
        assert!(error.contains("`mine` has no HTTP access to example.net"), "{error}");
        let error = create(3, &[]).expect_err("the node count differs").to_string();
        assert!(error.contains("pass --nodes 1"), "{error}");
    }

    #[test]
    fn existing_directory_keeps_its_workers() {
        let dir = tempfile::tempdir().expect("a directory");
        let create = |nodes, workers| {
            let launch = Launch::with_binary("quorate");
            let mut cluster = LocalCluster::create(&spec(dir.path(), nodes, &[]), launch)?;
            let labels = [("zone".to_owned(), "a \"b\"".to_owned())].into();
            cluster.add_workers(&vec![LocalWorker { labels, agents: Vec::new() }; workers])?;
            anyhow::Ok(cluster.urls())
        };
        let first = create(1, 2).expect("created");
        assert_eq!(create(1, 3).expect("one more worker")[..3], first);
        let config = quorate_node::NodeConfig::read(&dir.path().join("node-4/node.toml"));
        let config = config.expect("valid config");
        assert!(config.is_worker() && config.node.labels["zone"] == "a \"b\"");
        for (nodes, workers, next) in [(1, 0, "pass --workers 3"), (3, 1, "pass --nodes 1")] {
            let error = create(nodes, workers).expect_err("the counts differ").to_string();
            assert!(error.contains(next), "{error}");
        }
    }

    #[test]
    fn directory_is_exclusive_and_rejects_changed_settings() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = spec(dir.path(), 1, &[]);
        let [mut running, mut other] = [(); 2].map(|()| {
            LocalCluster::create(&first, Launch::with_binary("quorate")).expect("created")
        });
        running.lock_dir().expect("unlocked");
        let error = other.lock_dir().expect_err("locked").to_string();
        assert!(error.contains("is in use"), "{error}");
        drop(running);
        let more = LocalClusterSpec { shards: 2, ..first };
        let error = LocalCluster::create(&more, Launch::with_binary("quorate"));
        let error = error.expect_err("the shard count differs").to_string();
        assert!(error.contains("pass --shards 1"), "{error}");
        let strict = LocalClusterSpec { signed: true, shards: 1, ..more };
        let error = LocalCluster::create(&strict, Launch::with_binary("quorate"));
        let error = error.expect_err("unsigned plugins are allowed").to_string();
        assert!(error.contains("set `unsigned = false` there"), "{error}");
    }
}
