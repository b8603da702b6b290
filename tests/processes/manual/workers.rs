//! The procedures for clusters made with `quorate node start`, and for their worker nodes.

use std::fs;

use serde_json::{Value, json};

use super::{DEPLOYMENT, Host, OPERATIONS, Running, WORKERS};
use crate::harness::until;
use crate::lan::Lan;

const START: &str = "quorate node start --dir /srv/quorate";

fn join(admin: &Host<'_>, role: &str) -> String {
    format!("{START} --join {}", admin.run(&format!("quorate cluster invite --role {role}")))
}

/// Waits until a worker node is ready, and is listed under this id with its label.
fn await_worker(admin: &Host<'_>, worker: &Host<'_>, id: u64) {
    let probe = "curl --fail --cacert /srv/quorate/ca.pem https://localhost:7400/readyz";
    until("the worker is ready", || worker.try_run(probe).ok());
    let is_listed = |it: &Value| it["node"] == id && it["labels"] == json!({ "gpu": "a100" });
    admin.await_json("quorate member ls", |listed| {
        listed["members"].as_array().is_some_and(|members| members.iter().any(is_listed))
    });
}

/// Starts a server with large values, and a worker node with a label.
fn server_and_worker(server: &Host<'_>, worker: &Host<'_>) -> [Running; 2] {
    let first = server.serve(START);
    server.store_large_values();
    let second = worker.serve(&join(server, "worker --label gpu=a100"));
    await_worker(server, worker, 2);
    [first, second]
}

#[test]
#[ignore = "soak suite: processes"]
fn three_machines_form_a_cluster_replace_a_node_and_recover() {
    let Some(lan) = Lan::new(4) else { return };
    let [first, second, third, laptop] = [0, 1, 2, 3].map(|index| Host::new(&lan, index));
    let mut steps = DEPLOYMENT.steps("Three machines");
    let one = first.serve(&steps.take("node start"));
    first.store_large_values();
    let token = first.run(&steps.take("cluster invite"));
    let joining = steps.take("--join").replace("TOKEN", &token);
    let [mut two, three] = [&second, &third].map(|host| host.serve(&joining));
    first.await_voters(&[1, 2, 3]);

    let token = first.run(&steps.take("token create"));
    first.copy("/srv/quorate/ca.pem", &laptop, "ca.pem");
    let add = steps.take("context add").replace("TOKEN", &token);
    laptop.run(&add.replace("ADVERTISED-NAME", &lan.address(0).to_string()));
    laptop.run(&steps.take("context use"));
    assert!(laptop.run(&steps.take("cluster status")).contains("n3"));

    // The replacement joins first, and is a spare server until the old node is removed.
    let mut replace = OPERATIONS.steps("Replacing a node");
    let token = first.run(&replace.take("cluster invite"));
    let four = laptop.serve(&replace.take("--join").replace("TOKEN", &token));
    let remove = replace.take("member remove 3");
    assert_eq!(first.try_run(&remove).expect_err("the voter is up").0, Some(4));
    drop(three);
    first.await_json("quorate member ls", |listed| listed["members"][2]["status"] == "down");
    first.run(&remove);
    first.await_voters(&[1, 2, 4]);

    // The survivor is a node that joined.
    second.run("quorate kv put app/key value");
    second.await_json("quorate cluster status", |status| {
        let applied = |node: usize| &status["nodes"][node]["groups"][0]["applied_index"];
        applied(0) == applied(1) && applied(1) == applied(2)
    });
    drop((one, four));
    two.stop();
    second.run("quorate cluster recover -f /srv/quorate/node.toml --accept-loss");
    let _two = second.serve(&joining);
    second.await_voters(&[2]);
    assert_eq!(second.run("quorate kv get app/key"), "value");
    second.assert_large_values();
}

#[test]
#[ignore = "soak suite: processes"]
fn worker_nodes_join_host_agents_and_are_removed() {
    let Some(lan) = Lan::new(3) else { return };
    let [server, worker, by_hand] = [0, 1, 2].map(|index| Host::new(&lan, index));
    let _server = server.serve(START);
    server.store_large_values();
    let mut steps = WORKERS.steps("Worker nodes");
    let token = server.run(&steps.take("cluster invite"));
    let joining = steps.take("--join").replace("TOKEN", &token);
    let mut node = worker.serve(&joining);
    server.run(&steps.take("agent deploy"));
    assert!(server.run(&steps.take("member ls")).contains("gpu=a100"));

    let token = server.run("quorate token create local --role operator");
    worker.run(&WORKERS.steps("Using a worker's API").take("context add").replace("TOKEN", &token));
    assert!(worker.run("quorate call echo --input hello").contains("hello"));
    worker.assert_large_values();

    let mut removal = WORKERS.steps("Removing a worker");
    server.run(&removal.take("node drain 7").replace('7', "2"));
    server.run(&removal.take("member remove 7").replace('7', "2"));

    let mut steps = WORKERS.steps("A hand-written config");
    lan.set_records("worker-7", &[2]);
    let peer = by_hand.run(&steps.take("node key"));
    server.run(&steps.take("member add").replace("PEER", &peer));
    let listed = server.run("quorate member ls -o json");
    let listed: Value = serde_json::from_str(&listed).expect("JSON");
    let added = listed["members"].as_array().and_then(|members| members.last()).expect("a member");
    assert!(added["node"] == 7 && added["restriction"].is_object(), "{added}");

    let own = server.run("quorate node key /srv/quorate/key");
    let settings = fs::read_to_string(server.path("/srv/quorate/node.toml")).expect("a config");
    let cluster = settings.lines().find_map(|line| line.strip_prefix("id = ")).expect("an id");
    let config = steps.toml().replace("\"prod\"", cluster).replace("10.0.0.", "10.77.0.");
    let config = config.replacen("12D3KooW…", &own, 1).replacen("12D3KooW…", &peer, 1);
    fs::write(by_hand.path("node.toml"), config).expect("writable");
    let _by_hand = by_hand.serve(&steps.take("node run"));
    let probe = "curl --fail --cacert data/ca.pem https://worker-7:7400/readyz";
    until("the worker is ready", || by_hand.try_run(probe).ok());

    node.assert_ends(5, "it was removed");
    let _node = worker.serve(&joining);
    await_worker(&server, &worker, 8);
    server.assert_large_values();
}

#[test]
#[ignore = "soak suite: processes"]
fn worker_node_joins_a_restored_cluster_with_a_fresh_token() {
    let Some(lan) = Lan::new(3) else { return };
    let [old, worker, new] = [0, 1, 2].map(|index| Host::new(&lan, index));
    let nodes = server_and_worker(&old, &worker);
    old.run("quorate kv put app/key backed-up && quorate cluster backup tuesday.backup");
    drop(nodes);
    old.copy("tuesday.backup", &new, "tuesday.backup");
    old.copy("/srv/quorate/secret", &new, "/etc/quorate/secret");

    let mut steps = OPERATIONS.steps("A cluster made with `node start`");
    let mut next = |fragment| steps.take(fragment).replace("NEW_DIR", "/srv/quorate");
    new.serve(&next("--secret-file")).stop();
    new.run(&next("rm -r"));
    new.run(&next("cluster restore"));
    let _server = new.serve(&next("node start"));
    assert_eq!(new.run("quorate kv get app/key"), "backed-up");
    let token = new.run(&next("--role worker"));
    let _worker = worker.serve(&next("--join").replace("TOKEN", &token));
    await_worker(&new, &worker, 3);
    new.assert_large_values();
}

#[test]
#[ignore = "soak suite: processes"]
fn worker_node_finds_replaced_servers_with_a_fresh_token() {
    let Some(lan) = Lan::new(3) else { return };
    let [old, worker, new] = [0, 1, 2].map(|index| Host::new(&lan, index));
    let [first, stopped] = server_and_worker(&old, &worker);
    drop(stopped);
    let _server = new.serve(&join(&old, "server"));
    new.run("quorate cluster voters set 3");
    drop(first);
    new.run("quorate member remove 1");

    let mut node = worker.serve(&join(&new, "worker --label gpu=a100"));
    await_worker(&new, &worker, 2);
    node.stop();
    let _node = worker.serve(START);
    await_worker(&new, &worker, 2);
    // The config file of a cluster's first node lists no other server.
    old.spawn(START).assert_ends(5, "was removed from the cluster");
    new.assert_large_values();
}
