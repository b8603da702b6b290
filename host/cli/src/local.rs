//! A cluster on this machine: real node processes on loopback, each with its own
//! key, data directory and node file. `dev`, `demo` and the tests of real processes
//! stand on it.
//!
//! A node process is tied to this one by its standard input: when this process
//! ends, however it ends, the pipe closes and the node stops by itself.

use std::fs::{self, File, TryLockError};
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use quorate_client::{Client, ClientOptions};
use quorate_types::NodeId;
use quorate_types::member::NewMember;
use quorate_types::quorum::check_voters;

use crate::launch::Launch;
use crate::{ports, seats};

/// An agent to be hosted.
#[derive(Clone, Debug)]
pub struct LocalAgent {
    /// Its name.
    pub name: String,
    /// A built-in plugin or a path.
    pub plugin: String,
    /// Its slots.
    pub slots: u32,
    /// Hosts of the web that it may speak to.
    pub http: Vec<String>,
}

/// What a local cluster is made of.
#[derive(Clone, Debug)]
pub struct Layout {
    /// How many nodes. Where so many cannot begin a cluster, the last ones join it without a vote.
    pub nodes: u8,
    /// How many shards share the tasks and keys.
    pub shards: u16,
    /// Where they keep their data; a temporary directory, removed at the end, by default.
    pub dir: Option<PathBuf>,
    /// The first node's HTTP port; the others' follow. Free ones by default.
    pub first_api_port: Option<u16>,
    /// Agents, by node.
    pub agents: Vec<Vec<LocalAgent>>,
    /// Whether its nodes take only plugins that somebody has signed whom the cluster trusts.
    pub signed: bool,
}

/// A node process, or the place of one.
#[derive(Debug)]
struct Place {
    file: PathBuf,
    log: PathBuf,
    api: SocketAddr,
    /// As what it is to be admitted by those who began the cluster.
    joins: Option<NewMember>,
    /// Whether it lies to the council.
    lies: bool,
    child: Option<Child>,
}

/// A cluster. Dropping it kills what still runs and removes a temporary directory.
#[derive(Debug)]
pub struct LocalCluster {
    launch: Launch,
    token: String,
    places: Vec<Place>,
    dir: PathBuf,
    /// Held from the first start of a node on.
    in_use: Option<File>,
    _temporary: Option<tempfile::TempDir>,
}

impl LocalCluster {
    /// Writes keys and node files, where there are none yet. Starts nothing.
    pub fn lay_out(layout: &Layout, launch: Launch) -> anyhow::Result<Self> {
        let temporary = match &layout.dir {
            Some(_given) => None,
            None => Some(tempfile::Builder::new().prefix("quorate-").tempdir()?),
        };
        let dir = match (&layout.dir, &temporary) {
            (Some(dir), _) => dir.clone(),
            (None, Some(temporary)) => temporary.path().to_owned(),
            (None, None) => unreachable!("one of them is there"),
        };
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let token = key(&dir.join("token"))?;
        let members = members(layout, &dir)?;
        let council = seats::lay_out(&dir, members.iter().map(|member| member.id))?;
        let mut places = Vec::new();
        for (at, member) in members.iter().enumerate() {
            let agents = layout.agents.get(at).map_or(&[][..], Vec::as_slice);
            let folder = dir.join(format!("node-{}", member.id));
            let file = folder.join("node.toml");
            if file.exists() {
                host_more(&file, agents)?;
            } else {
                fs::write(&file, node_file(member, layout, &members, agents, council))?;
            }
            let log = folder.join("log.jsonl");
            let (api, joins) = (member.api, member.joins());
            places.push(Place { file, log, api, joins, lies: false, child: None });
        }
        Ok(Self { launch, token, places, dir, in_use: None, _temporary: temporary })
    }

    /// Starts every node that does not run.
    pub fn start(&mut self) -> anyhow::Result<()> {
        (0..self.places.len()).try_for_each(|at| self.start_node(at))
    }

    /// Has one node lie to the council, once it is started.
    pub fn have_lie(&mut self, at: usize) {
        self.places[at].lies = true;
    }

    /// Starts one node, by its place from 0.
    pub fn start_node(&mut self, at: usize) -> anyhow::Result<()> {
        self.hold()?;
        let mut command = self.launch.again()?;
        let place = &mut self.places[at];
        let log = fs::OpenOptions::new().create(true).append(true).open(&place.log)?;
        command
            .args(["node", "run", "--tied", "-f"])
            .arg(&place.file)
            .args(place.lies.then_some("--lies"))
            .env_remove("QUORATE_URL")
            .env_remove("QUORATE_TOKEN")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // An interrupt at the terminal is for this process, which then stops its nodes.
            .process_group(0);
        let child = command.spawn().context("cannot start a node process")?;
        place.child = Some(child);
        Ok(())
    }

    /// Keeps a second cluster out of the directory: its nodes would fail, while those of this one answer
    /// for them.
    fn hold(&mut self) -> anyhow::Result<()> {
        if self.in_use.is_none() {
            self.in_use = Some(lock(&self.dir)?);
        }
        Ok(())
    }

    /// Kills one node (SIGKILL) and waits until it is gone. Gives the moment of the kill.
    pub fn kill_node(&mut self, at: usize) -> anyhow::Result<Instant> {
        let mut child = self.places[at].child.take().context("the node does not run")?;
        let killed = Instant::now();
        child.kill()?;
        child.wait()?;
        Ok(killed)
    }

    /// Asks every node to stop, and does not wait.
    pub fn ask_to_stop(&mut self) {
        for place in &mut self.places {
            if let Some(child) = &mut place.child {
                // The tie: a node stops in order when its standard input closes.
                drop(child.stdin.take());
            }
        }
    }

    /// Whether no node runs any more.
    pub fn has_ended(&mut self) -> bool {
        let mut children = self.places.iter_mut().filter_map(|place| place.child.as_mut());
        children.all(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// How one node's process ended; none while it runs.
    pub fn ended(&mut self, at: usize) -> Option<ExitStatus> {
        self.places[at].child.as_mut()?.try_wait().ok()?
    }

    /// Asks every node to stop, and waits; what does not stop in time is killed.
    pub fn stop(&mut self, within: Duration) {
        self.ask_to_stop();
        let deadline = Instant::now() + within;
        for place in &mut self.places {
            let Some(mut child) = place.child.take() else { continue };
            while Instant::now() < deadline && matches!(child.try_wait(), Ok(None)) {
                std::thread::sleep(Duration::from_millis(10));
            }
            end(&mut child);
        }
    }

    /// The process id of a running node.
    pub fn pid(&self, at: usize) -> Option<u32> {
        self.places[at].child.as_ref().map(Child::id)
    }

    /// The HTTP doors, by place.
    pub fn urls(&self) -> Vec<String> {
        self.places.iter().map(|place| format!("http://{}", place.api)).collect()
    }

    /// The token of its doors.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Where everything lies.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Where a node writes its log lines.
    pub fn log_file(&self, at: usize) -> &Path {
        &self.places[at].log
    }

    /// Waits until one node serves: it knows a leader and has caught up. A node that
    /// ended instead is an error with the end of its log.
    pub async fn wait_ready(&mut self, at: usize, within: Duration) -> anyhow::Result<()> {
        let urls = [self.urls()[at].clone()];
        let client = Client::new(ClientOptions::new(urls, Some(self.token.clone())))?;
        let deadline = Instant::now() + within;
        loop {
            if client.ready().await.is_ok() {
                return Ok(());
            }
            if let Some(child) = &mut self.places[at].child
                && let Some(status) = child.try_wait()?
            {
                let said = last_lines(&self.places[at].log);
                anyhow::bail!("node {} ended with {status}:\n{said}", at + 1);
            }
            ensure!(
                Instant::now() < deadline,
                "node {} was not ready within {} s; its log is {}",
                at + 1,
                within.as_secs(),
                self.places[at].log.display()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until every node serves, and admits those that join.
    pub async fn wait_all_ready(&mut self, within: Duration) -> anyhow::Result<()> {
        for at in 0..self.places.len() {
            if let Some(new) = self.places[at].joins.clone() {
                let urls = self.urls()[..at].to_vec();
                let client = Client::new(ClientOptions::new(urls, Some(self.token.clone())))?;
                client.add_member(&new).await?;
            }
            self.wait_ready(at, within).await?;
        }
        Ok(())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for place in &mut self.places {
            if let Some(mut child) = place.child.take() {
                end(&mut child);
            }
        }
    }
}

fn lock(dir: &Path) -> anyhow::Result<File> {
    let lock = File::create(dir.join("lock"))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            anyhow::bail!("{} is in use: end the cluster there, or name another", dir.display())
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", dir.display()))
        }
    }
}

fn end(child: &mut Child) {
    // Both fail only where the process is gone already, which is what is wanted.
    child.kill().ok();
    child.wait().ok();
}

fn last_lines(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}

struct Member {
    id: u64,
    peer: String,
    listen: SocketAddr,
    api: SocketAddr,
    /// Whether it joins those who began the cluster.
    is_late: bool,
}

impl Member {
    fn joins(&self) -> Option<NewMember> {
        let Self { id, peer, listen, .. } = self;
        self.is_late.then(|| NewMember {
            id: NodeId(*id),
            name: format!("node-{id}"),
            peer: peer.clone(),
            address: *listen,
        })
    }
}

/// How many of so many nodes can begin a cluster together, all of them voters.
fn founders(nodes: u8) -> u8 {
    let can_begin = |count: &u8| check_voters(usize::from(*count)).is_ok();
    (1..=nodes).rfind(can_begin).unwrap_or(1)
}

fn members(layout: &Layout, dir: &Path) -> anyhow::Result<Vec<Member>> {
    let mut members = Vec::new();
    let founders = founders(layout.nodes);
    let there = (1..).take_while(|id| dir.join(format!("node-{id}/node.toml")).exists()).count();
    for at in 0..layout.nodes {
        let id = u64::from(at) + 1;
        let is_late = at >= founders;
        let folder = dir.join(format!("node-{id}"));
        fs::create_dir_all(&folder)?;
        let key = key(&folder.join("key"))?;
        let peer = quorate_node::peer_id_of(&key).context("the key file holds no key")?;
        let file = folder.join("node.toml");
        let (listen, api) = if file.exists() {
            let config = quorate_node::NodeConfig::read(&file)?;
            ensure!(
                config.members.len() == usize::from(founders) + usize::from(is_late)
                    && there == usize::from(layout.nodes),
                "{} has a cluster of {there} nodes: give --nodes {there}, or another --data",
                dir.display()
            );
            let shards = config.cluster.shards;
            ensure!(
                shards == layout.shards,
                "{} has a cluster of {shards} shards: give --shards {shards}, or another --data",
                dir.display()
            );
            ensure!(
                !(layout.signed && config.plugins.unsigned),
                "{} lets its node run what nobody has signed: say `unsigned = false` there, or give \
                 another --data",
                file.display()
            );
            (config.node.listen, config.api.listen)
        } else {
            let api = match layout.first_api_port {
                Some(first) => ports::exactly(first.saturating_add(u16::from(at)))?,
                None => ports::free()?,
            };
            (ports::free()?, api)
        };
        members.push(Member { id, peer, listen, api, is_late });
    }
    Ok(members)
}

fn node_file(
    node: &Member,
    layout: &Layout,
    members: &[Member],
    agents: &[LocalAgent],
    council: bool,
) -> String {
    let Member { id, listen, api, is_late, .. } = node;
    let (shards, unsigned) = (layout.shards, !layout.signed);
    let mut text = format!(
        "# Written by quorate; edit at will.\n\
         [cluster]\nid = \"local\"\nshards = {shards}\n\n\
         [node]\nid = {id}\njoins = {is_late}\ndata_dir = \"data\"\nkey_file = \"key\"\nlisten = \"{listen}\"\n\n\
         [api]\nlisten = \"{api}\"\ntoken_file = \"../token\"\n\n\
         [plugins]\nunsigned = {unsigned}\n\n"
    );
    let known = members.iter().filter(|member| !member.is_late || member.id == *id);
    for Member { id, peer, listen, .. } in known {
        text += &format!(
            "[[member]]\nid = {id}\nname = \"node-{id}\"\npeer = \"{peer}\"\naddress = \"{listen}\"\n\n"
        );
    }
    if council {
        text += &format!("[council]\ndir = \"{}\"\n\n", seats::DIR);
    }
    agents.iter().map(section).for_each(|section| text += &section);
    text
}

fn section(LocalAgent { name, plugin, slots, http }: &LocalAgent) -> String {
    format!(
        "[[agent]]\nname = \"{name}\"\nplugin = \"{plugin}\"\nslots = {slots}\nhttp = {http:?}\n\n"
    )
}

/// Adds the agents that a node file does not have. What it has stays as somebody may have edited it, and
/// must let them do what is asked.
fn host_more(file: &Path, agents: &[LocalAgent]) -> anyhow::Result<()> {
    let config = quorate_node::NodeConfig::read(file)?;
    let mut more = String::new();
    for agent in agents {
        let Some(there) = config.agents.iter().find(|there| there.name == agent.name) else {
            more += &section(agent);
            continue;
        };
        let denied = agent.http.iter().find(|host| !there.http.contains(host));
        ensure!(
            there.plugin == agent.plugin,
            "agent `{}` is {} in {}, and {} is meant: change its `plugin` there",
            agent.name,
            there.plugin,
            file.display(),
            agent.plugin
        );
        ensure!(
            denied.is_none(),
            "agent `{}` may not speak to {}: add it to its `http` in {}",
            agent.name,
            denied.map_or("", String::as_str),
            file.display()
        );
    }
    if !more.is_empty() {
        let mut open = fs::OpenOptions::new().append(true).open(file)?;
        open.write_all(format!("\n{more}").as_bytes())?;
    }
    Ok(())
}

/// The secret in a file that only this user can read: a new one where there is none.
pub(crate) fn key(file: &Path) -> anyhow::Result<String> {
    if !file.exists() {
        make_folder_of(file)?;
        let mut options = fs::OpenOptions::new();
        let mut open = options.write(true).create_new(true).mode(0o600).open(file)?;
        open.write_all(quorate_node::new_key().as_bytes())?;
    }
    Ok(fs::read_to_string(file)?)
}

/// Makes the folder that a file is to be in.
pub(crate) fn make_folder_of(file: &Path) -> anyhow::Result<()> {
    let Some(folder) = file.parent() else { return Ok(()) };
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(dir: &Path, nodes: u8, http: &[&str]) -> Layout {
        let agent = |name: &str, http: &[&str]| LocalAgent {
            name: name.to_owned(),
            plugin: "code-indexer".to_owned(),
            slots: 4,
            http: http.iter().map(|host| (*host).to_owned()).collect(),
        };
        let mut agents = vec![agent("first", &[])];
        if !http.is_empty() {
            agents.push(agent("mine", http));
        }
        Layout {
            nodes,
            shards: 1,
            dir: Some(dir.to_owned()),
            first_api_port: None,
            agents: vec![agents; usize::from(nodes)],
            signed: false,
        }
    }

    #[test]
    fn a_directory_that_is_there_hosts_what_is_new_and_keeps_what_was_edited() {
        let dir = tempfile::tempdir().expect("a directory");
        let lay_out = |nodes, http: &[&str]| {
            let layout = layout(dir.path(), nodes, http);
            LocalCluster::lay_out(&layout, Launch::of("quorate")).map(drop)
        };
        lay_out(1, &[]).expect("laid out");
        let file = dir.path().join("node-1/node.toml");
        let edited =
            fs::read_to_string(&file).expect("it is there").replace("slots = 4", "slots = 9");
        fs::write(&file, edited).expect("edited");
        lay_out(1, &["example.org"]).expect("laid out");
        lay_out(1, &["example.org"]).expect("a second time changes nothing");
        let config = quorate_node::NodeConfig::read(&file).expect("a node file");
        let agents: Vec<_> =
            config.agents.iter().map(|agent| (agent.name.as_str(), agent.slots)).collect();
        assert_eq!(agents, [("first", 9), ("mine", 4)]);
        let refused =
            lay_out(1, &["example.net"]).expect_err("its file does not let it").to_string();
        assert!(refused.contains("`mine` may not speak to example.net"), "{refused}");
        let refused = lay_out(3, &[]).expect_err("it is another cluster").to_string();
        assert!(refused.contains("give --nodes 1"), "{refused}");
    }

    #[test]
    fn a_directory_has_one_cluster_at_a_time_and_keeps_its_shards() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = layout(dir.path(), 1, &[]);
        let [mut running, mut other] = [(); 2]
            .map(|()| LocalCluster::lay_out(&first, Launch::of("quorate")).expect("laid out"));
        running.hold().expect("nobody is there");
        let refused = other.hold().expect_err("it is in use").to_string();
        assert!(refused.contains("is in use"), "{refused}");
        drop(running);
        let more = Layout { shards: 2, ..first };
        let refused = LocalCluster::lay_out(&more, Launch::of("quorate"));
        let refused = refused.expect_err("it has one shard").to_string();
        assert!(refused.contains("give --shards 1"), "{refused}");
        let strict = Layout { signed: true, shards: 1, ..more };
        let refused = LocalCluster::lay_out(&strict, Launch::of("quorate"));
        let refused = refused.expect_err("it takes anything").to_string();
        assert!(refused.contains("say `unsigned = false` there"), "{refused}");
    }
}
