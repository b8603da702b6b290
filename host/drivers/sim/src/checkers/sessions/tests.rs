//! The violations that no injected bug causes.

use quorate_types::Token;
use quorate_types::rng::Rng;

use super::script::State;
use super::*;
use crate::invariant::assert_violates;

const FIRST: TaskId = TaskId(1);
const SECOND: TaskId = TaskId(2);
const LATE: Time = Time::from_millis(1_000);

fn line_with_first_delayed_by(delay_ms: u64) -> Line {
    let mut line = Line::default();
    line.add(FIRST, Time::ZERO..=Time::ZERO, delay_ms);
    line.add(SECOND, Time::ZERO..=Time::ZERO, 0);
    line
}

fn turn_script(seed: u64) -> Script {
    let mut rng = Rng::new(seed);
    let mut scripts = std::iter::repeat_with(|| Script::draw(&mut rng));
    scripts.find(|script| script.session() == Some(script::session_id(0))).unwrap()
}

#[test]
fn detects_turn_that_is_early_or_out_of_order() {
    assert_violates(line_with_first_delayed_by(0).lease(SECOND, LATE), Invariant::TurnOrder);
    assert_violates(line_with_first_delayed_by(100).lease(FIRST, LATE), Invariant::TurnOrder);

    let mut line = line_with_first_delayed_by(100);
    assert_eq!(line.lease(SECOND, Time::ZERO), Ok(()));
    line.set_open(SECOND, false);
    assert_violates(line.lease(FIRST, Time::from_millis(99)), Invariant::TurnOrder);
}

#[test]
fn detects_retry_after_a_later_turn() {
    let mut line = line_with_first_delayed_by(0);
    line.set_open(FIRST, false);
    assert_eq!(line.lease(SECOND, LATE), Ok(()));
    line.set_open(SECOND, false);

    line.set_open(FIRST, true);
    assert_violates(line.lease(FIRST, LATE), Invariant::TurnOrder);
}

#[test]
fn detects_stale_state_and_offset_that_skips_a_turn() {
    let mut history = History::default();
    history.complete(FIRST, turn_script(1), Token(1));
    let empty = State::new();
    let end_of = |turn| [TaskEvent::ended(1, turn, TaskState::Completed, None)];

    assert_eq!(history.check_read(0, &empty, &end_of(FIRST)), Ok(()));
    assert_violates(history.check_read(0, &empty, &end_of(SECOND)), Invariant::Events);
    assert_violates(history.check_read(1, &empty, &[]), Invariant::SessionState);
}

#[test]
fn detects_lost_and_reordered_sends() {
    let sent = [1, 2].map(turn_script);
    let end_with = |turns: &[TaskId]| {
        let ending = Ending { state: TaskState::Completed, events: Vec::new(), sent: sent.into() };
        let records = [(TaskId(0), Record { endings: vec![ending], ..Record::default() })].into();
        let tasks = sent.into_iter().zip(turns.iter().copied()).collect();
        Sessions { records, tasks, ..Sessions::default() }.end()
    };

    assert_eq!(end_with(&[FIRST, SECOND]), Ok(()));
    assert_violates(end_with(&[FIRST]), Invariant::Delivery);
    assert_violates(end_with(&[SECOND, FIRST]), Invariant::Delivery);
}

#[test]
fn only_concurrent_steps_may_interleave() {
    let events = ["0.0 a", "0.0 b", "0.1 a", "1"].map(str::to_owned).into();
    let ending = Ending { state: TaskState::Completed, events, sent: Vec::new() };

    assert!(ending.matches(&["0.0 a", "0.1 a", "0.0 b", "1"]));
    assert!(!ending.matches(&["0.0 b", "0.0 a", "0.1 a", "1"]));
    assert!(!ending.matches(&["0.0 a", "0.0 b", "1", "0.1 a"]));
    assert!(!ending.matches(&["0.0 a", "0.1 a", "1"]));
}
