//! The data directories of a cluster at feature level 18, whose snapshots and log hold deferred
//! tasks, and schedules with an interval, full names and wrapping ranges.

use super::fixture::Fixture;
use crate::harness::TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn deferred_tasks_and_schedules_open_as_recorded() {
    let mut fixture = Fixture::unpack("v6/deferrals.tar.gz", 3);
    fixture.start().await;
    let responses = fixture.responses();
    let routes: Vec<_> = responses.keys().map(String::as_str).collect();
    assert_eq!(routes.len(), 16, "the record and the history of 8 tasks");
    fixture.assert_routes(&routes).await;
    let schedules = fixture.run("schedule ls").to_string();
    for cron in ["@every 90m", "0 22-2 * * Friday-Monday"] {
        assert_eq!(schedules.matches(cron).count(), 2, "{schedules}");
    }
    fixture.cluster.stop(TIMEOUT);
    for node in 1..=3 {
        fixture.run(&format!("storage verify DIR/node-{node}/data"));
    }
}
