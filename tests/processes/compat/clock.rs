//! The data directories of clusters whose clocks all jumped a day ahead.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::Client;
use quorate_types::queue::ScopedName;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{TaskId, TaskState};
use tempfile::TempDir;

use super::fixture::Fixture;
use crate::faults::clocks::{FakeClock, assert_appointments, is_near, now};
use crate::harness::{QUORATE, until_async};
use crate::mounts::need;

/// Unpacks an archive for nodes whose clocks are right, as of just after it was written. Returns
/// how many seconds these clocks are ahead of this machine's.
pub(super) fn unpack(archive: &str) -> Option<(TempDir, Fixture, i64)> {
    let dir = tempfile::tempdir().expect("a folder");
    let clock = need("libfaketime", FakeClock::new(dir.path(), QUORATE))?;
    let fixture = Fixture::unpack_for(archive, 3, &clock.program);
    let ended = fixture.responses()["ended"].as_i64().expect("a time in seconds");
    let seconds = ended + 10 - i64::try_from(now().as_millis() / 1_000).expect("a time");
    (1..=3).for_each(|node| clock.set(node, seconds));
    Some((dir, fixture, seconds))
}

/// Asserts that every task shows when it was really submitted, and waits for its delay of two days.
async fn assert_tasks_and_schedule(fixture: &Fixture, client: &Client, seconds: i64) {
    let phases = fixture.responses().remove("phases").expect("the tasks of each phase");
    let phases: BTreeMap<String, Vec<TaskId>> = serde_json::from_value(phases).expect("task ids");
    for (phase, id) in phases.iter().flat_map(|(phase, ids)| ids.iter().map(move |id| (phase, id)))
    {
        let TaskView { created, spec, state, .. } =
            client.task(*id, Linearizable).await.expect("the task").task;
        assert!(is_near(created, seconds), "{id}, {phase} the jump, was created at {created}");
        let delay = spec.not_before.map(|time| time.since(created));
        assert_eq!((state, delay), (TaskState::Queued, Some(Duration::from_secs(2 * 86_400))));
    }
    let tick = ScopedName::new("default", "tick");
    let fired = client.schedule(&tick, Linearizable).await.expect("the schedule").fired;
    let fires = async || {
        let schedule = client.schedule(&tick, Linearizable).await.ok()?;
        (schedule.fired > fired && is_near(schedule.last?, seconds)).then_some(())
    };
    until_async("the schedule fires by the right time", fires).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_that_was_left_a_day_ahead_heals_when_it_is_opened() {
    let Some((_dir, mut fixture, seconds)) = unpack("v4/clock.tar.gz") else { return };
    let client = fixture.start().await;
    let is_raised = async || {
        client.cluster().await.ok()?.iter().all(|node| node.feature_level == 17).then_some(())
    };
    until_async("the cluster raises its feature level", is_raised).await;
    assert_appointments(&client, seconds).await;
    assert_tasks_and_schedule(&fixture, &client, seconds).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_of_the_clock_in_snapshots_and_log_open_whole() {
    let Some((_dir, mut fixture, seconds)) = unpack("v5/clock.tar.gz") else { return };
    (1..=3).for_each(|node| _ = fixture.run(&format!("storage verify DIR/node-{node}/data")));
    let client = fixture.start().await;
    let responses = fixture.responses();
    let routes: Vec<_> =
        responses.keys().map(String::as_str).filter(|it| it.starts_with('/')).collect();
    fixture.assert_routes(&routes).await;
    assert_tasks_and_schedule(&fixture, &client, seconds).await;
    assert_appointments(&client, seconds).await;
}
