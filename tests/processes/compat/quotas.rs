//! The data directories of a cluster at feature level 21, whose snapshots and log hold quotas, the
//! rates that they have used up, and tasks with fairness keys.

use super::fixture::{Fixture, remove_fields};
use crate::harness::{assert_mentions, http};

#[tokio::test(flavor = "multi_thread")]
async fn quotas_open_as_recorded_and_still_hold_tasks_back() {
    let mut fixture = Fixture::unpack("v9/quotas.tar.gz", 3);
    fixture.start().await;
    let (http, url, mut held) = (http(), fixture.cluster.urls().remove(0), 0);
    for (route, mut recorded) in fixture.responses() {
        remove_fields(&mut recorded, &["created"]);
        fixture.assert_served(&http, &route, &recorded).await;
        if recorded["attempts"] == 0 {
            let why = fixture.get(&http, &url, &format!("{route}/why")).await;
            assert_mentions(&why["waits"].to_string(), &["is ordered for key"]);
            held += 1;
        }
    }
    assert_eq!(held, 2, "one in the snapshot, and one in the log");

    let diagnosis = fixture.get(&http, &url, "/v1/cluster/diagnosis?quick=true").await;
    assert_mentions(&diagnosis["findings"].to_string(), &["quota-uneven", "use a multiple of 2"]);
    fixture.raise_and_verify().await;
}
