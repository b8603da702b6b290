//! The data directories of a cluster at feature level 20, whose snapshots and log hold journals
//! with every kind of entry, suspended tasks, graphs and a grace period.

use serde_json::json;

use super::fixture::{Fixture, remove_fields};
use crate::harness::http;

#[tokio::test(flavor = "multi_thread")]
async fn workflows_open_as_recorded_and_continue() {
    let mut fixture = Fixture::unpack("v8/workflows.tar.gz", 3);
    fixture.start().await;
    let (http, url, mut waiting) = (http(), fixture.cluster.urls().remove(0), Vec::new());
    for (route, mut recorded) in fixture.responses() {
        remove_fields(&mut recorded, &["created", "finished", "due"]);
        // A summary has a count of this name, and an entry has a time.
        remove_fields(&mut recorded["entries"], &["settled"]);
        recorded.as_object_mut().expect("an object").retain(|_name, value| !value.is_null());
        fixture.assert_served(&http, &route, &recorded).await;
        if recorded["waiting"]["on"] == json!(["approval"]) {
            waiting.push(route);
        }
    }
    assert_eq!(waiting.len(), 2, "one in the snapshot, and one in the log");
    for task in waiting {
        let request = http.put(format!("{url}{task}/signals/approval")).json(&json!({}));
        let response = request.bearer_auth(fixture.cluster.token()).send().await;
        assert_eq!(response.expect("an answer").status(), 204);
        assert!(fixture.get(&http, &url, &task).await["waiting"].is_null());
    }
    fixture.raise_and_verify().await;
}
