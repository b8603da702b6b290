//! The data directories of clusters whose clocks all jumped a day ahead.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::Client;
use quorate_types::queue::ScopedName;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{TaskId, TaskState};

use super::fixture::Fixture;
use crate::faults::clocks::{assert_appointments, is_near};
use crate::harness::until_async;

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
    let Some(mut fixture) = Fixture::unpack_at_its_date("v4/clock.tar.gz", 3) else { return };
    let seconds = fixture.clock_offset;
    let client = fixture.start().await;
    assert_appointments(&client, seconds).await;
    assert_tasks_and_schedule(&fixture, &client, seconds).await;
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_of_the_clock_in_snapshots_and_log_open_whole() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v5/clock.tar.gz", 3) else { return };
    let seconds = fixture.clock_offset;
    (1..=3).for_each(|node| _ = fixture.run(&format!("storage verify DIR/node-{node}/data")));
    let client = fixture.start().await;
    let responses = fixture.responses();
    let routes: Vec<_> =
        responses.keys().map(String::as_str).filter(|it| it.starts_with('/')).collect();
    fixture.assert_routes(&routes).await;
    assert_tasks_and_schedule(&fixture, &client, seconds).await;
    assert_appointments(&client, seconds).await;
    fixture.raise_and_verify().await;
}
