//! Violations that no injected bug causes.

use quorate_types::rng::Rng;

use super::program::{Op, mix, number_value, step_number};
use super::*;
use crate::invariant::assert_violates;

const TASK: TaskId = TaskId(7);

fn signal(seq: u64, number: u64) -> JournalEntry {
    JournalEntry {
        name: seq.to_string(),
        kind: EntryKind::Signal,
        seq,
        created: Time::ZERO,
        settled: Some(Time::ZERO),
        value: Some(number_value(number)),
        error: None,
        types: None,
        timed_out: false,
        task: None,
        due: None,
    }
}

#[test]
fn detects_page_with_other_value_order_or_gap() {
    let (mut journal, stored) = (Journal::new(TASK), [signal(1, 10), signal(2, 20), signal(3, 30)]);
    let span = Time::ZERO..=Time::ZERO;
    assert_eq!(journal.follow(stored.to_vec(), &span, &mut Stats::default()), Ok(()));
    assert_eq!(journal.read(0, &stored), Ok(()));
    assert_eq!(journal.read(1, &stored[1..2]), Ok(()), "a page may end early");
    assert_violates(journal.read(0, &[signal(1, 11)]), Invariant::Journal);
    assert_violates(journal.read(0, &stored[1..]), Invariant::Journal);
    let swapped = [signal(2, 20), signal(1, 10), signal(3, 30)];
    assert_violates(journal.read(0, &swapped), Invariant::Journal);
}

#[test]
fn detects_result_that_skips_a_step() {
    let mut rng = Rng::new(1);
    let program = std::iter::repeat_with(|| Program::draw(&mut rng))
        .find(|program| matches!(program.ops()[..], [(_, Op::Step), (_, Op::Step)]))
        .unwrap();
    let mut checker = Workflows::default();
    checker.records.insert(TASK, Record::new(TASK, program));
    let step = |state| mix(state, step_number(state));
    assert_eq!(checker.check_result(TASK, Some(step(step(program.seed)))), Ok(()));
    assert_violates(
        checker.check_result(TASK, Some(step(program.seed))),
        Invariant::WorkflowResult,
    );
}
