//! The data directories of a cluster at feature level 18, whose snapshots and log hold deferred
//! tasks, and schedules with an interval, full names and wrapping ranges.

use super::fixture::{Fixture, remove_fields};
use crate::harness::http;

#[tokio::test(flavor = "multi_thread")]
async fn deferred_tasks_and_schedules_open_as_recorded() {
    let mut fixture = Fixture::unpack("v6/deferrals.tar.gz", 3);
    fixture.start().await;
    let responses = fixture.responses();
    assert_eq!(responses.len(), 16, "the record and the history of 8 tasks");
    let http = http();
    for (route, mut recorded) in responses {
        remove_fields(&mut recorded, &["created", "at"]);
        fixture.assert_served(&http, &route, &recorded).await;
    }
    let schedules = fixture.run("schedule ls").to_string();
    for cron in ["@every 90m", "0 22-2 * * Friday-Monday"] {
        assert_eq!(schedules.matches(cron).count(), 2, "{schedules}");
    }
    fixture.raise_and_verify().await;
}
