//! The data directories and the backup of a cluster at feature level 14: tokens, invitations, worker
//! nodes, deployments and swarms, both in snapshots and in the log after them.

use serde_json::json;

use super::data::{assert_keys, restore};
use super::fixture::{Fixture, assert_contains, untar};
use super::recovery::{PHASES, assert_stored_state};
use crate::harness::{TIMEOUT, http, until};

async fn assert_additions(fixture: &Fixture) {
    fixture.assert_routes(&["/v1/tokens"]).await;
    let tokens = std::fs::read_to_string(fixture.file("issued-tokens")).expect("in the archive");
    assert_eq!(tokens.lines().count(), PHASES.len());
    for token in tokens.lines() {
        for (namespace, status) in [("team", 200), ("default", 403)] {
            let url = format!("{}/v1/tasks?namespace={namespace}", fixture.cluster.urls()[0]);
            let response = http().get(url).bearer_auth(token).send().await.expect("a response");
            assert_eq!(response.status(), status);
        }
    }
    let agents = fixture.get(&http(), &fixture.cluster.urls()[0], "/v1/agents").await;
    let agents = agents["agents"].as_array().expect("a list");
    for phase in PHASES {
        let deployment = |name| fixture.run(&format!("agent deployments {phase}-{name}"));
        until("the replicas run", || (deployment("running")["running"] == 2).then_some(()));
        assert_eq!(deployment("waiting")["state"], "waiting");
        until("the member by command leads its swarm", || {
            let members = fixture.run(&format!("swarm members {phase}"));
            (members["leader"]["name"] == "echo-1").then_some(())
        });
        let external = agents.iter().find(|agent| agent["name"] == format!("{phase}-options"));
        let options =
            json!({ "calls": true, "queues": [phase], "swarms": [format!("{phase}-external")] });
        assert_contains(external.expect("registered"), &options, phase);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_14_data_directories() {
    let mut fixture = Fixture::unpack("v3/cluster.tar.gz", 3);
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    assert_additions(&fixture).await;
    fixture.assert_routes(&["/v1/cluster/invitations"]).await;
    let members = fixture.run("member ls");
    assert_eq!([3, 4].map(|at| members["members"][at]["role"].clone()), ["worker"; 2]);
    fixture.cluster.stop(TIMEOUT);
    for node in 1..=3 {
        fixture.run(&format!("storage verify DIR/node-{node}/data"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn level_14_backup_is_verified_and_restored() {
    let mut fixture = Fixture::unpack("v3/cluster.tar.gz", 3);
    untar("v3/backup.tar.gz", &fixture.file(""));
    assert_eq!(fixture.run("storage verify DIR/cluster.backup")["sound"], true);
    restore(&fixture);
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    assert_additions(&fixture).await;
}
