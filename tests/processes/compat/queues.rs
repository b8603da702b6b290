//! The data directories and the backup of a cluster at feature level 16: schedules, paused queues
//! and delayed tasks, both in snapshots and in the log after them.

use std::collections::BTreeSet;

use quorate_client::Client;
use serde_json::json;

use super::data::assert_keys;
use super::deployments::assert_additions;
use super::fixture::Fixture;
use super::recovery::{PHASES, assert_stored_state};
use crate::harness::{http, until};

async fn assert_queues(fixture: &Fixture, client: &Client) {
    fixture.assert_routes(&["/v1/schedules"]).await;
    for phase in PHASES {
        for (name, paused, delayed) in [("paused", true, 0), ("resumed", false, 1)] {
            let queue = json!({ "paused": paused, "depth": 1, "delayed": delayed });
            fixture.assert_served(&http(), &format!("/v1/queues/{phase}-{name}"), &queue).await;
        }
        fixture.run(&format!("queue resume {phase}-paused"));
        until("the held task completes", || {
            let held = fixture.run(&format!("task ls --queue {phase}-paused"));
            (held["tasks"][0]["state"] == "completed").then_some(())
        });

        let stored = fixture.run(&format!("schedule get {phase}-fired"));
        let blob = stored["task"]["input"]["blob"].as_str().expect("a blob");
        let input = client.get_blob(blob.parse().expect("a digest")).await.expect("the input");
        assert_eq!(input, format!("input of the {phase} schedule\n").repeat(5000));
        fixture.run(&format!("schedule resume {phase}-fired"));
        until("the schedule fires again", || {
            let now = fixture.run(&format!("schedule get {phase}-fired"));
            (now["fired"] != stored["fired"]).then_some(())
        });
        let fired = fixture.run(&format!("schedule pause {phase}-fired"))["fired"].take();
        let page = fixture.run(&format!("task ls --label schedule={phase}-fired --limit 1000"));
        let tasks = page["tasks"].as_array().expect("a list");
        let times: BTreeSet<_> =
            tasks.iter().map(|task| task["spec"]["labels"]["scheduled-for"].as_str()).collect();
        assert_eq!(json!([tasks.len(), times.len()]), json!([fired, fired]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_16_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v4/cluster.tar.gz", 3) else { return };
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    assert_additions(&fixture).await;
    assert_queues(&fixture, &client).await;
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_16_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v4/cluster.tar.gz", 3) else { return };
    fixture.restore("v4/backup.tar.gz");
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_queues(&fixture, &client).await;
    fixture.raise_and_verify().await;
}
