//! A cluster of real nodes, each in its own namespace. One node stores its data on a file system
//! that can lose power, and another on a small one that can be filled.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use quorate_cli::local::LocalCluster;
use quorate_client::Client;
use quorate_node::NodeConfig;
use quorate_types::NodeId;
use quorate_types::view::NodeView;

use crate::harness::{
    QUORATE, TIMEOUT, client_with_timeout, cluster_spec, create_cluster_of, quorate, start_all,
};
use crate::mounts::{Mount, text};
use crate::netns::Netns;
use crate::plan::Plan;
use crate::proxy::Proxies;
use crate::switch::{Network, assign_addresses};

/// Enough for a log, two snapshots and temporary files.
const IMAGE_MEBIBYTES: u64 = 600;
/// Small enough to fill quickly, and larger than a retained log.
const SMALL_MEBIBYTES: u64 = 600;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The cluster with its network and disks.
pub(crate) struct ChaosCluster {
    pub(crate) cluster: LocalCluster,
    _proxies: Proxies,
    pub(crate) network: Network,
    pub(crate) client: Client,
    pub(crate) nodes: usize,
    /// Node IDs by index. A replacement node gets a new ID.
    ids: Vec<NodeId>,
    files: Vec<PathBuf>,
    /// The second-to-last node's disk.
    pub(crate) image: Mount,
    /// The last node's disk.
    pub(crate) small: Mount,
}

impl ChaosCluster {
    /// Creates and starts the cluster. Fails with the reason if the machine lacks a prerequisite.
    pub(crate) async fn start(dir: &Path, plan: &Plan) -> Result<Self, String> {
        let nodes = plan.nodes;
        let network = Network::new(usize::from(nodes), plan.seed)?;
        let (image, small) = (Mount::ext4(IMAGE_MEBIBYTES)?, Mount::tmpfs(SMALL_MEBIBYTES)?);
        let program = inside(dir, plan.fault.as_deref());
        let mut cluster = create_cluster_of(program, &cluster_spec(dir, nodes));
        let nodes = usize::from(nodes);
        let files: Vec<PathBuf> =
            (1..=nodes).map(|id| dir.join(format!("node-{id}/node.toml"))).collect();
        let served = assign_addresses(&files);
        move_data(&files[nodes - 2], &image.point);
        move_data(&files[nodes - 1], &small.point);
        let proxies = Proxies::open(network.namespaces(), &served).expect("the ports are free");
        start_all(&mut cluster).await;
        let client = client_with_timeout(cluster.urls(), cluster.token(), REQUEST_TIMEOUT);
        let ids = (1..).take(nodes).map(NodeId).collect();
        Ok(Self { cluster, _proxies: proxies, network, client, nodes, ids, files, image, small })
    }

    /// The leader's index, if a majority responds and all responses agree.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let views = self.client.cluster().await.ok()?;
        let leaders: Vec<NodeId> =
            views.iter().filter_map(|view| view.groups.first()?.leader).collect();
        let first = *leaders.first()?;
        let agreed = 2 * leaders.len() > self.nodes && leaders.iter().all(|one| *one == first);
        if agreed { self.ids.iter().position(|id| *id == first) } else { None }
    }

    /// Every node's status, or `None` if one does not respond.
    pub(crate) async fn all(&self) -> Option<Vec<NodeView>> {
        let views = self.client.cluster().await.ok()?;
        (views.len() == self.nodes).then_some(views)
    }

    /// A node's exit status, if it has exited.
    pub(crate) fn ended(&mut self, at: usize) -> Option<ExitStatus> {
        self.cluster.exit_status(at)
    }

    pub(crate) fn pid(&self, at: usize) -> u32 {
        self.cluster.pid(at).expect("a live node")
    }

    pub(crate) fn id(&self, at: usize) -> NodeId {
        self.ids[at]
    }

    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let config = |file: &PathBuf| NodeConfig::read(file).expect("a valid config file");
        self.files.iter().map(|file| config(file).node.data_dir).collect()
    }

    /// Replaces a permanently rejected node. The new node has a new key, ID and directory, and a
    /// new port because an address belongs to one member.
    pub(crate) async fn replace(&mut self, at: usize) -> Result<(), String> {
        self.cluster.kill_node(at).ok();
        let old = self.ids[at];
        let new = NodeId(self.ids.iter().map(|id| id.0).max().unwrap_or(0) + 1);
        self.ids[at] = new;
        std::fs::remove_dir_all(&self.directories()[at]).expect("I/O");
        let key = self.files[at].with_file_name("key");
        std::fs::write(&key, quorate_node::new_key()).expect("the key file is writable");
        let mut members: Vec<Member> = self.ids.iter().zip(&self.files).map(member).collect();
        let port = members[at].address.port() + 1;
        members[at].address.set_port(port);
        let (peer, address) = (&members[at].peer, members[at].address);
        rewrite(&self.files[at], at, &members);
        self.cluster.start_node(at).expect("spawned");
        let command = format!("cluster member replace {} {}@{address} --peer {peer}", old.0, new.0);
        let (code, output) = self.quorate(command).await;
        if code == Some(0) { Ok(()) } else { Err(format!("{old} was not replaced: {output}")) }
    }

    /// Runs a CLI command against the cluster.
    pub(crate) async fn quorate(&self, command: String) -> (Option<i32>, String) {
        let (urls, token) = (self.cluster.urls(), self.cluster.token().to_owned());
        let ran = tokio::task::spawn_blocking(move || quorate(&command, &urls, &token));
        ran.await.expect("no panic")
    }

    pub(crate) async fn wait_ready(&mut self) -> Result<(), String> {
        let ready = self.cluster.wait_all_ready(TIMEOUT).await;
        ready.map_err(|error| format!("{error:#}"))
    }
}

/// Writes a wrapper script that runs `quorate`, or its build with injected bugs, in the namespace
/// of the node whose config it is given.
fn inside(dir: &Path, fault: Option<&str>) -> PathBuf {
    let quorate = fault.map_or_else(
        || format!("'{QUORATE}'"),
        |fault| format!("'{}' --fault {fault}", env!("CARGO_BIN_EXE_quorate-faulty")),
    );
    let program = dir.join("quorate-inside");
    let script = format!(
        "#!/bin/sh\nnode=\"${{*##*/node-}}\"\nexec nsenter --net=\"/run/netns/{}${{node%%/*}}\" \
         {quorate} \"$@\"\n",
        Netns::prefix()
    );
    std::fs::write(&program, script).expect("writable");
    let mode = std::fs::Permissions::from_mode(0o700);
    std::fs::set_permissions(&program, mode).expect("I/O");
    program
}

fn move_data(file: &Path, mount: &Path) {
    let args = std::fs::read_to_string(file).expect("a config");
    let data = format!("data_dir = \"{}\"", text(&mount.join("data")));
    std::fs::write(file, args.replace("data_dir = \"data\"", &data)).expect("writable");
}

struct Member {
    id: NodeId,
    peer: String,
    address: SocketAddr,
}

fn member((id, file): (&NodeId, &PathBuf)) -> Member {
    let config = NodeConfig::read(file).expect("a valid config file");
    let key = std::fs::read_to_string(config.node.key_file).expect("a config");
    let peer = quorate_node::peer_id_of(&key).expect("a key");
    Member { id: *id, peer, address: config.node.listen }
}

/// Rewrites a config file for a node that joins the cluster.
fn rewrite(file: &Path, at: usize, members: &[Member]) {
    let text = std::fs::read_to_string(file).expect("a config");
    let mut table: toml::Table = text.parse().expect("a config");
    let number = |id: NodeId| toml::Value::Integer(i64::try_from(id.0).expect("in range"));
    let node = table["node"].as_table_mut().expect("a section");
    node.insert("id".to_owned(), number(members[at].id));
    node.insert("join".to_owned(), true.into());
    node.insert("listen".to_owned(), members[at].address.to_string().into());
    let members = members.iter().map(|member| {
        toml::Value::Table(toml::Table::from_iter([
            ("id".to_owned(), number(member.id)),
            ("name".to_owned(), format!("node-{}", member.id.0).into()),
            ("peer".to_owned(), member.peer.clone().into()),
            ("address".to_owned(), member.address.to_string().into()),
        ]))
    });
    table.insert("member".to_owned(), toml::Value::Array(members.collect()));
    std::fs::write(file, table.to_string()).expect("writable");
}
