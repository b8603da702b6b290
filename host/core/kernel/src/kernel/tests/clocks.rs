//! Jumps of the wall clock of a cluster's only voter.

use quorate_types::schedule::{LABEL_SCHEDULED_FOR, ScheduleRequest, ScheduleSpec};
use quorate_types::service::TaskFilter;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// A cluster at minute 100, with a schedule that fires every minute.
fn cluster() -> Harness {
    let mut env = Harness::with_agents(&[]);
    env.feed(Input::GroupMembers { group: GroupId::SYSTEM, voters: vec![NODE], learners: vec![] });
    run_at(&mut env, 100, 0);
    let spec = ScheduleSpec::new("tick", "* * * * *", task("work"));
    env.reply(Request::Schedule(ScheduleRequest::Add(Box::new(spec))));
    env
}

/// Sets the wall clock to just after a minute, and lets some more minutes pass.
fn run_at(env: &mut Harness, minute: u32, minutes: u32) {
    env.wall_offset = ClockOffset::between(env.now, Time::ZERO + minute * MINUTE + SECOND);
    for _second in 0..10 + 60 * minutes {
        env.advance(SECOND);
    }
}

/// The minutes for which tasks were submitted, in the order of submission.
fn firings(env: &mut Harness) -> Vec<u64> {
    let filter = TaskFilter { limit: 100, ..TaskFilter::default() };
    let page = env.ask(op::tasks(filter, Consistency::Linearizable));
    let times = page.tasks.iter().map(|task| &task.spec.labels[LABEL_SCHEDULED_FOR]);
    times
        .map(|time| quorate_types::parse::time(time).expect("a time").as_millis() / 60_000)
        .collect()
}

#[test]
fn schedule_goes_on_after_a_jump_forward_and_skips_what_it_fired_ahead() {
    let mut env = cluster();
    run_at(&mut env, 100, 2);
    run_at(&mut env, 106, 1);
    run_at(&mut env, 102, 7);
    assert_eq!(firings(&mut env), [101, 102, 106, 107, 103, 104, 105, 108, 109]);
}

#[test]
fn clock_that_goes_back_past_an_outage_repeats_no_firing() {
    let mut env = cluster();
    run_at(&mut env, 100, 2);
    env.lead(false);
    env.advance(3 * MINUTE);
    env.lead(true);
    run_at(&mut env, 105, 1);
    run_at(&mut env, 100, 7);
    assert_eq!(firings(&mut env), [101, 102, 105, 106, 103, 104, 107]);
}

#[test]
fn short_jump_forward_fires_nothing() {
    let mut env = cluster();
    let right = env.wall_offset;
    env.wall_offset = ClockOffset(right.0 + 86_400_000_000);
    env.advance(2 * SECOND);
    env.wall_offset = right;
    env.advance(MINUTE);
    assert_eq!(firings(&mut env), [101]);
}

#[test]
fn schedule_goes_on_however_often_the_clock_flaps() {
    let mut env = cluster();
    for flap in 1..=40 {
        run_at(&mut env, 1_000 + 10 * flap, 0);
        run_at(&mut env, 100 + flap, 0);
    }
    run_at(&mut env, 140, 2);
    let fired = firings(&mut env);
    assert_eq!(fired[fired.len() - 2..], [141, 142]);
}
