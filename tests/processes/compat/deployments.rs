//! The data directories and the backup of a cluster at feature level 14: tokens, invitations, worker
//! nodes, deployments and swarms, both in snapshots and in the log after them.

use serde_json::{Value, json};

use super::data::assert_keys;
use super::fixture::Fixture;
use super::recovery::{PHASES, assert_stored_state};
use crate::harness::{http, until};

pub(super) async fn assert_additions(fixture: &Fixture) {
    fixture.assert_routes(&["/v1/tokens"]).await;
    let additions = std::fs::read(fixture.file("additions.json")).expect("in the archive");
    let additions: Value = serde_json::from_slice(&additions).expect("JSON");
    for phase in PHASES {
        let token = additions[phase]["token"].as_str().expect("a token");
        for (namespace, status) in [("team", 200), ("default", 403)] {
            let url = format!("{}/v1/tasks?namespace={namespace}", fixture.cluster.urls()[0]);
            let response = http().get(url).bearer_auth(token).send().await.expect("a response");
            assert_eq!(response.status(), status);
        }
        let deployment = |name| fixture.run(&format!("agent deployments {phase}-{name}"));
        until("the replicas run", || (deployment("running")["running"] == 2).then_some(()));
        assert_eq!(deployment("waiting")["state"], "waiting");
        until("the member by command leads its swarm", || {
            let members = fixture.run(&format!("swarm members {phase}"));
            (members["leader"]["name"] == "echo-1").then_some(())
        });
        let options =
            json!({ "calls": true, "queues": [phase], "swarms": [format!("{phase}-external")] });
        let route = format!("/v1/agents/{}", additions[phase]["agent"]);
        fixture.assert_served(&http(), &route, &options).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_14_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v3/cluster.tar.gz", 3) else { return };
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    assert_additions(&fixture).await;
    fixture.assert_routes(&["/v1/cluster/invitations"]).await;
    let members = fixture.run("member ls");
    assert_eq!([3, 4].map(|at| members["members"][at]["role"].clone()), ["worker"; 2]);
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_14_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v3/cluster.tar.gz", 3) else { return };
    fixture.restore("v3/backup.tar.gz");
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    assert_additions(&fixture).await;
    fixture.raise_and_verify().await;
}
