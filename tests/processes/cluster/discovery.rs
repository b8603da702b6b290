//! Clusters on a LAN of network namespaces: joining by name, and re-forming at new addresses.

use serde_json::Value;

use crate::harness::until;
use crate::lan::{Lan, Process};

const NODES: usize = 3;
/// The host that runs only clients.
const CLIENT: usize = NODES;

/// Runs a command on a host, and parses its output if it succeeds.
fn json(lan: &Lan, host: usize, command: &str, variables: &[(&str, &str)]) -> Option<Value> {
    let arguments: Vec<&str> = command.split(' ').chain(["-o", "json"]).collect();
    let (code, output, _errors) = lan.quorate(host, &arguments, variables);
    (code == Some(0)).then(|| serde_json::from_str(&output).expect("one JSON document"))
}

fn start(lan: &Lan, host: usize, more: &[&str]) -> Process {
    lan.spawn(host, &[&["node", "start", "--dir", "node"], more].concat(), &[])
}

/// Forms a cluster with the four commands. Returns the nodes and the join token.
fn form(lan: &Lan, flags: impl Fn(usize) -> Vec<String>) -> (Vec<Process>, String) {
    let start = |host, more: &[&str]| {
        let flags = flags(host);
        start(
            lan,
            host,
            &flags.iter().map(String::as_str).chain(more.iter().copied()).collect::<Vec<_>>(),
        )
    };
    let mut nodes = vec![start(0, &[])];
    let invitation = until("an invitation", || json(lan, 0, "cluster invite --uses 2", &[]));
    let token = invitation["token"].as_str().expect("a token").to_owned();
    nodes.extend((1..NODES).map(|host| start(host, &["--join", &token])));
    wait_for_three_voters(lan);
    (nodes, token)
}

/// Asks the first node at `localhost`, which its certificate names whatever its address is.
fn at_first(lan: &Lan, command: &str) -> Option<Value> {
    let token = std::fs::read_to_string(lan.home(0).join("node/admin-token")).ok()?;
    let variables = [
        ("QUORATE_URL", "https://localhost:7400"),
        ("QUORATE_CA_CERT", "node/ca.pem"),
        ("QUORATE_TOKEN", token.trim()),
    ];
    json(lan, 0, command, &variables)
}

fn wait_for_three_voters(lan: &Lan) {
    until("three nodes with three voters and a leader", || {
        let status = at_first(lan, "cluster status")?;
        let groups: Vec<&Value> =
            status["nodes"].as_array()?.iter().map(|node| &node["groups"][0]).collect();
        let is_settled = |group: &&Value| {
            group["voters"].as_array().is_some_and(|voters| voters.len() == NODES)
                && !group["leader"].is_null()
        };
        (groups.len() == NODES && groups.iter().all(is_settled)).then_some(())
    });
}

/// Kills all nodes, changes the network, and waits for the restarted nodes to accept a write.
fn reform(
    lan: &Lan,
    nodes: &mut Vec<Process>,
    change: impl FnOnce(&Lan),
    restart: impl Fn(usize) -> Process,
) {
    nodes.clear();
    change(lan);
    nodes.extend((0..NODES).map(restart));
    wait_for_three_voters(lan);
    until("a write", || at_first(lan, "kv put app/moved yes"));
}

#[test]
fn four_commands_form_a_cluster_that_outlives_its_first_node_and_its_addresses() {
    let Some(lan) = Lan::new(NODES + 1) else { return };
    let (mut nodes, token) = form(&lan, |host| vec!["--advertise".to_owned(), lan.name(host)]);

    // The names follow the hosts to IPv4 and then to IPv6 addresses.
    let by_name = |host, listen: &[&str]| {
        start(&lan, host, &[&["--advertise", &lan.name(host)], listen].concat())
    };
    reform(&lan, &mut nodes, Lan::renumber, |host| by_name(host, &[]));
    let everywhere = ["--listen", "[::]:7401", "--api-listen", "[::]:7400"];
    reform(&lan, &mut nodes, Lan::switch_to_ipv6, |host| by_name(host, &everywhere));

    let first = lan.home(0).join("node");
    let admin = std::fs::read_to_string(first.join("admin-token")).expect("the admin token");
    std::fs::copy(first.join("ca.pem"), lan.home(CLIENT).join("ca.pem")).expect("the CA");
    let variables = [
        ("QUORATE_URL", "https://host-1:7400,https://host-2:7400,https://host-3:7400"),
        ("QUORATE_CA_CERT", "ca.pem"),
        ("QUORATE_TOKEN", admin.trim()),
    ];
    let client = |command| json(&lan, CLIENT, command, &variables);
    until("a write over TLS", || client("kv put app/before one"));

    // The invitation is used up, and a node that it did not admit changes nothing.
    let mut late = start(&lan, CLIENT, &["--advertise", "host-4", "--join", &token]);
    assert!(!until("the join fails", || late.exit_status()).success());
    assert!(late.log().contains("invitation"), "{}", late.log());
    let members = until("the members", || client("cluster member ls"));
    assert_eq!(members["members"].as_array().map(Vec::len), Some(NODES));

    drop(nodes.remove(0));
    until("a write without the first node", || client("kv put app/after two"));
    let (code, value, errors) = lan.quorate(CLIENT, &["kv", "get", "app/before"], &variables);
    assert_eq!((code, value.trim()), (Some(0), "one"), "{errors}");
    for log in nodes.iter().chain([&late]).map(Process::log) {
        assert!(!log.contains(&token) && !log.contains(admin.trim()), "a secret is in a log");
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn members_listed_by_address_are_found_again_by_config_seeds_and_mdns() {
    let Some(lan) = Lan::new(NODES + 1) else { return };
    let advertise = |host| vec!["--advertise".to_owned(), lan.address(host).to_string()];
    let (mut nodes, _token) = form(&lan, advertise);
    let restart = |host, more: &[&str]| {
        start(&lan, host, &[&["--advertise", &lan.address(host).to_string()], more].concat())
    };

    let edit_configs = |lan: &Lan| {
        lan.renumber();
        for file in (0..NODES).map(|host| lan.home(host).join("node/node.toml")) {
            let text = std::fs::read_to_string(&file).expect("a config");
            std::fs::write(file, text.replace("10.77.0.", "10.77.1.")).expect("writable");
        }
    };
    reform(&lan, &mut nodes, edit_configs, |host| start(&lan, host, &[]));

    // A cluster of its own runs on the same LAN and under the same name, and is never admitted.
    let _stranger = restart(CLIENT, &["--mdns"]);
    lan.set_records("quorate.test", &[0, 1, 2, CLIENT]);
    reform(&lan, &mut nodes, Lan::renumber, |host| restart(host, &["--seed", "quorate.test:7401"]));

    lan.set_records("quorate.test", &[]);
    reform(&lan, &mut nodes, Lan::renumber, |host| restart(host, &["--mdns"]));
    let members = until("the members", || at_first(&lan, "cluster member ls"));
    assert_eq!(members["members"].as_array().map(Vec::len), Some(NODES));
}
