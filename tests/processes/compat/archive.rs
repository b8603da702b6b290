//! The data directories of a cluster at feature level 22, whose snapshots and log hold packs of
//! completed tasks, evictions, and caps with the idempotency keys under them.

use super::fixture::{Fixture, remove_fields};
use crate::harness::{http, metric};

#[tokio::test(flavor = "multi_thread")]
async fn archived_tasks_open_as_recorded_and_still_deduplicate() {
    let mut fixture = Fixture::unpack("v10/archive.tar.gz", 3);
    let client = fixture.start().await;
    let (http, mut keyed) = (http(), 0);
    for (route, mut recorded) in fixture.responses() {
        remove_fields(&mut recorded, &["created", "finished", "settled", "at"]);
        fixture.assert_served(&http, &route, &recorded).await;
        if recorded["spec"]["idempotency_key"].is_string() {
            let spec = serde_json::from_value(recorded["spec"].clone()).expect("a specification");
            let again = client.submit(spec).await.expect("an answer");
            assert_eq!(
                (again.id.to_string().as_str(), again.existed),
                (recorded["id"].as_str().expect("an id"), true)
            );
            keyed += 1;
        }
    }
    assert_eq!(keyed, 2, "one in the snapshot, and one in the log");
    for name in ["quorate_tasks_archived", "quorate_tasks_evicted_total"] {
        assert!(metric(&client, name).await > Some(0), "{name}");
    }
    fixture.raise_and_verify().await;
}
