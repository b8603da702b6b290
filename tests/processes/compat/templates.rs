//! The data directories of a cluster at feature level 25, whose log holds tasks that share
//! templates.

use serde_json::Value;

use super::fixture::{Fixture, remove_fields};
use crate::harness::http;

fn is_delayed_by_an_hour(task: &Value) -> bool {
    let start = task["created"].as_u64().map(|created| created + 3_600_000_000);
    task["spec"]["not_before"].as_u64() == start
}

#[tokio::test(flavor = "multi_thread")]
async fn templates_replay_to_the_recorded_tasks() {
    let mut fixture = Fixture::unpack("v13/templates.tar.gz", 3);
    fixture.start().await;
    let responses = fixture.responses();
    assert_eq!(responses.len(), 12, "four tasks of each of three templates");
    assert_eq!(responses.values().filter(|task| is_delayed_by_an_hour(task)).count(), 4);
    let (http, url) = (http(), fixture.cluster.urls().remove(0));
    for (route, mut recorded) in responses {
        // The cluster corrects its time, and with it the times that count from a submission.
        if is_delayed_by_an_hour(&recorded) {
            assert!(is_delayed_by_an_hour(&fixture.get(&http, &url, &route).await), "{route}");
            remove_fields(&mut recorded, &["not_before"]);
        }
        remove_fields(&mut recorded, &["created", "finished"]);
        fixture.assert_served(&http, &route, &recorded).await;
    }
    fixture.raise_and_verify().await;
}
