//! The procedures of `docs/operate` on a cluster with hand-written config files.

use std::fs;

use super::{Host, OPERATIONS, Running};
use crate::harness::until;
use crate::lan::Lan;

const REMOVED: &str = "was removed from the cluster, and a node id is never reused";

/// Gives the page's addresses those of the LAN, and its first node's files those of node `id`.
fn on_node(id: usize, text: &str) -> String {
    text.replace("10.0.0.", "10.77.0.").replace("node-1.toml", &format!("node-{id}.toml"))
}

/// A cluster as the page sets it up, with large values. The node with id N is on host N - 1.
struct Cluster<'a> {
    hosts: Vec<Host<'a>>,
    /// The first node's config file.
    config: String,
    run: String,
    export: String,
}

impl<'a> Cluster<'a> {
    fn set_up(lan: &'a Lan, hosts: usize) -> (Self, [Running; 3]) {
        let hosts: Vec<_> = (0..hosts).map(|index| Host::new(lan, index)).collect();
        let mut steps = OPERATIONS.steps("Setting up a cluster from config files");
        let (key, mut config) = (steps.take("node key"), steps.toml().to_owned());
        for host in &hosts[..3] {
            config = config.replacen("12D3KooW…", &host.run(&key), 1);
        }
        hosts[0].run(&steps.take("> token"));
        hosts[1..].iter().for_each(|host| hosts[0].copy("token", host, "token"));
        let (check, run) = (steps.take("node check"), steps.take("node run"));
        let cluster = Self { hosts, config, run, export: steps.take("export") };
        for id in 1..=3 {
            cluster.write_config(id, "", "");
            cluster.host(id).run(&on_node(id, &check));
        }
        let nodes = cluster.start_three();
        cluster.host(1).run(&steps.take("cluster status"));
        cluster.host(1).store_large_values();
        (cluster, nodes)
    }

    fn host(&self, id: usize) -> &Host<'a> {
        &self.hosts[id - 1]
    }

    fn write_config(&self, id: usize, node_keys: &str, members: &str) {
        let config = self.config.replacen("id = 1\n", &format!("id = {id}\n{node_keys}"), 1);
        let config = config.replacen("10.0.0.1:", &format!("10.0.0.{id}:"), 1) + members;
        let file = self.host(id).path(&format!("node-{id}.toml"));
        fs::write(file, on_node(id, &config)).expect("writable");
        self.host(id).define(&self.export);
    }

    fn spawn(&self, id: usize) -> Running {
        self.host(id).spawn(&on_node(id, &self.run))
    }

    fn start_three(&self) -> [Running; 3] {
        let nodes = [1, 2, 3].map(|id| self.spawn(id));
        self.host(1).await_voters(&[1, 2, 3]);
        nodes
    }

    /// Gives a new node a key and a config file, and returns its peer id.
    fn prepare(&self, id: usize) -> String {
        let peer = self.host(id).run(&OPERATIONS.steps("Adding a node").inline("node key"));
        let own = format!(
            "[[member]]\nid = {id}\nname = 'node-{id}'\npeer = '{peer}'\naddress = '10.0.0.{id}:7000'"
        );
        self.write_config(id, "join = true\n", &own);
        peer
    }

    fn await_ready(&self, id: usize) {
        until("readiness", || self.host(id).try_run("curl --fail $QUORATE_URL/readyz").ok());
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn members_change_and_a_removed_server_exits() {
    let Some(lan) = Lan::new(5) else { return };
    let (cluster, [one, _two, mut three]) = Cluster::set_up(&lan, 5);
    let (admin, table) = (cluster.host(1), OPERATIONS.steps("Changing members"));
    let run =
        |fragment, peer| admin.run(&on_node(1, &table.inline(fragment)).replace("PEER", peer));
    assert!(run("member ls", "").contains("node-3"));
    assert!(run("cluster invite", "").starts_with("qjoin1-"));
    let listed = admin.await_json(&table.inline("invite ls"), |_any| true);
    let id = listed["invitations"][0]["id"].as_str().expect("an id");
    admin.run(&table.inline("invite revoke").replace("ID", id));

    let peers = [4, 5].map(|id| cluster.prepare(id));
    run("member add", &peers[0]);
    let mut four = cluster.spawn(4);
    run("voters set", "");
    run("member remove", "");
    three.assert_ends(5, REMOVED);
    cluster.spawn(3).assert_ends(5, REMOVED);
    assert!(!one.output().contains("refused an unknown peer"), "a removal is routine");

    let _five = cluster.spawn(5);
    run("member replace", &peers[1]);
    admin.await_voters(&[1, 2, 5]);
    assert!(run("leader transfer", "").contains("n2 is the leader"));
    four.assert_ends(5, REMOVED);

    drop(one);
    cluster.host(5).assert_large_values();
}

#[test]
fn nodes_are_drained_upgraded_and_watched() {
    let Some(lan) = Lan::new(3) else { return };
    let (cluster, mut nodes) = Cluster::set_up(&lan, 3);
    let admin = cluster.host(1);
    let mut events = OPERATIONS.steps("Cluster events");
    let streams = ["cluster events", "--after now", "curl"].map(|fragment| events.take(fragment));
    let mut streams = streams.map(|line| admin.spawn(&line));

    let mut maintenance = OPERATIONS.steps("Maintenance");
    admin.run(&maintenance.take("node drain 2"));
    assert!(admin.run("quorate member ls").contains("drained"));
    nodes[1].stop();
    let verbose = OPERATIONS.steps("Logs").take("QUORATE_LOG");
    nodes[1] = cluster.host(2).serve(&on_node(2, &verbose));
    cluster.await_ready(2);
    admin.run(&maintenance.take("--undo"));
    assert!(!admin.run("quorate member ls").contains("drained"));

    nodes[2].stop();
    // A node that returns before its absence is noticed causes no event.
    streams.iter_mut().for_each(|stream| stream.await_output("node-down"));
    nodes[2] = cluster.spawn(3);
    cluster.await_ready(3);
    streams.iter_mut().for_each(|stream| stream.await_output("node-up"));
    let mut upgrade = OPERATIONS.steps("Rolling upgrade");
    assert!(admin.run(&upgrade.take("feature-level show")).contains("SUPPORTED"));
    admin.run(&upgrade.take("feature-level raise"));
    let monitoring = OPERATIONS.steps("Monitoring");
    assert!(admin.run(&monitoring.inline("audit ls")).contains("drain"));
    cluster.host(3).assert_large_values();
}

#[test]
fn cluster_is_backed_up_restored_and_recovered() {
    let Some(lan) = Lan::new(3) else { return };
    let (cluster, mut nodes) = Cluster::set_up(&lan, 3);
    let admin = cluster.host(1);
    admin.run("quorate kv put app/key backed-up");
    let mut backup = OPERATIONS.steps("Backup");
    admin.run(&backup.take("cluster backup"));
    admin.run(&backup.take("storage verify"));
    admin.run("quorate kv put app/key later");
    nodes.iter_mut().for_each(Running::stop);
    let mut disks = OPERATIONS.steps("Damaged disks");
    admin.run(&disks.take("storage verify"));
    admin.run(&disks.take("storage inspect"));

    let mut restore = OPERATIONS.steps("Restore");
    cluster.hosts.iter().for_each(|host| drop(host.run("rm -r data")));
    let printed = admin.run(&restore.take("node-1.toml"));
    let generation = printed.lines().find_map(|line| line.strip_prefix("generation"));
    let others = restore.take("node-2.toml");
    let others = others.replace("GENERATION", generation.expect("a generation").trim());
    for id in [2, 3] {
        admin.copy("tuesday.backup", cluster.host(id), "tuesday.backup");
        cluster.host(id).run(&others.replace("node-2", &format!("node-{id}")));
    }
    let [mut survivor, two, three] = cluster.start_three();
    assert_eq!(admin.run("quorate kv get app/key"), "backed-up");
    cluster.host(2).assert_large_values();

    drop((two, three));
    let mut recovery = OPERATIONS.steps("Recovering from a lost quorum");
    let status = recovery.inline("cluster status");
    assert_eq!(until("a lost quorum", || admin.try_run(&status).err()).0, Some(6));
    survivor.stop();
    let shown = admin.try_run(&recovery.take("cluster recover")).expect_err("only shown");
    assert_eq!(shown.0, Some(4), "{shown:?}");
    admin.run(&recovery.take("--accept-loss"));
    let _survivor = admin.serve(&recovery.take("node run"));
    admin.await_voters(&[1]);
    assert_eq!(admin.run("quorate kv get app/key"), "backed-up");
    admin.assert_large_values();
}
