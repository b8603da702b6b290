use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RegisterOp {
    Read(u8),
    Write(u8),
    Exchange { from: u8, to: u8, done: bool },
}

struct Register;

impl Model for Register {
    type State = u8;
    type Op = RegisterOp;

    fn initial() -> u8 {
        0
    }

    fn step(state: &u8, op: &RegisterOp) -> Option<u8> {
        match *op {
            RegisterOp::Read(value) => (value == *state).then_some(*state),
            RegisterOp::Write(value) => Some(value),
            RegisterOp::Exchange { from, to, done: true } => (from == *state).then_some(to),
            RegisterOp::Exchange { from, done: false, .. } => (from != *state).then_some(*state),
        }
    }
}

/// The same register, as a specification for the reference checker.
struct Oracle;

impl Specification for Oracle {
    type State = u8;
    type Operation = RegisterOp;

    fn init() -> u8 {
        0
    }

    fn apply(op: &RegisterOp, state: &u8) -> (bool, u8) {
        Register::step(state, op).map_or((false, *state), |after| (true, after))
    }
}

fn done(start: u64, end: u64, op: RegisterOp) -> Operation<RegisterOp> {
    Operation { start, end: Some(end), op }
}

#[test]
fn read_may_see_concurrent_write_and_must_see_finished_one() {
    let write = done(1, 4, RegisterOp::Write(7));
    assert_eq!(check::<Register>(&[write, done(2, 3, RegisterOp::Read(0))]), Ok(()));
    assert_eq!(check::<Register>(&[write, done(2, 3, RegisterOp::Read(7))]), Ok(()));
    assert_eq!(check::<Register>(&[write, done(5, 6, RegisterOp::Read(7))]), Ok(()));
    let stale = check::<Register>(&[write, done(5, 6, RegisterOp::Read(0))]);
    assert_eq!(stale, Err(Counterexample { order: vec![0], rejected: 1 }));
}

#[test]
fn two_reads_do_not_go_back_in_time() {
    let write = done(1, 10, RegisterOp::Write(7));
    let reads = |first, second| {
        [write, done(2, 3, RegisterOp::Read(first)), done(4, 5, RegisterOp::Read(second))]
    };
    assert_eq!(check::<Register>(&reads(0, 7)), Ok(()));
    assert!(check::<Register>(&reads(7, 0)).is_err());
}

#[test]
fn unanswered_write_may_happen_late_or_never() {
    let write = Operation { start: 1, end: None, op: RegisterOp::Write(7) };
    let reads = |values: [u8; 2]| {
        [write, done(2, 3, RegisterOp::Read(values[0])), done(8, 9, RegisterOp::Read(values[1]))]
    };
    for values in [[0, 0], [0, 7], [7, 7]] {
        assert_eq!(check::<Register>(&reads(values)), Ok(()), "{values:?}");
    }
    assert!(check::<Register>(&reads([7, 0])).is_err());
}

#[test]
fn unanswered_no_op_may_take_effect_later() {
    let late = Operation { start: 1, end: None, op: RegisterOp::Write(0) };
    let operations = [late, done(2, 3, RegisterOp::Write(7)), done(4, 5, RegisterOp::Read(0))];
    assert_eq!(check::<Register>(&operations), Ok(()));
}

/// The calls and responses that the reference checker reads.
type Actions = Vec<(usize, Action<RegisterOp>)>;

/// A random register history, in which some results are falsified.
fn drawn(rng: &mut Rng) -> (Vec<Operation<RegisterOp>>, Actions) {
    let (callers, mut state) = (2 + rng.below(3), 0_u8);
    let mut open: Vec<Option<(u64, RegisterOp)>> = vec![None; usize::try_from(callers).unwrap()];
    let (mut operations, mut actions) = (Vec::new(), Vec::new());
    for now in 0..12 + rng.below(14) {
        let caller = usize::try_from(rng.below(callers)).unwrap();
        let small = |rng: &mut Rng| u8::try_from(rng.below(3)).unwrap();
        if let Some((start, op)) = open[caller].take() {
            operations.push(done(start, now, op));
            actions.push((caller, Action::Response(op)));
            continue;
        }
        // The operation takes effect immediately and is answered later.
        let mut op = match rng.below(3) {
            0 => RegisterOp::Read(state),
            1 => RegisterOp::Write(small(rng)),
            _ => {
                let (from, to) = (small(rng), small(rng));
                RegisterOp::Exchange { from, to, done: from == state }
            }
        };
        state = Register::step(&state, &op).unwrap();
        if rng.bernoulli(60_000) {
            op = match op {
                RegisterOp::Read(_) => RegisterOp::Read(small(rng)),
                RegisterOp::Exchange { from, to, done } => {
                    RegisterOp::Exchange { from, to, done: !done }
                }
                RegisterOp::Write(_) => op,
            };
        }
        open[caller] = Some((now, op));
        actions.push((caller, Action::Call(op)));
    }
    for (caller, left) in open.into_iter().enumerate() {
        if let Some((start, op)) = left {
            // A final write is always valid, so for the reference checker it equals a lost one.
            let end = (!matches!(op, RegisterOp::Write(_))).then_some(1_000);
            operations.push(Operation { start, end, op });
            actions.push((caller, Action::Response(op)));
        }
    }
    (operations, actions)
}

#[test]
fn agrees_with_reference_checker_on_random_histories() {
    let mut bad = 0;
    for seed in 0..6_000 {
        let (operations, actions) = drawn(&mut Rng::new(seed));
        let expected = WGLChecker::<Oracle>::is_linearizable(History::from_actions(actions));
        assert_eq!(check::<Register>(&operations).is_ok(), expected, "seed {seed}: {operations:?}");
        bad += u64::from(!expected);
    }
    assert!((500..5_000).contains(&bad), "{bad} histories were not linearizable");
}

#[test]
fn checks_long_history_quickly() {
    let mut rng = Rng::new(1);
    let mut state = 0;
    let operations: Vec<_> = (0..100_000_u64)
        .map(|now| {
            let from = u8::try_from(rng.below(4)).unwrap();
            let op = RegisterOp::Exchange { from, to: from ^ 1, done: from == state };
            state = Register::step(&state, &op).unwrap();
            // Ten operations overlap at any time.
            done(now * 10, now * 10 + 100, op)
        })
        .collect();
    assert_eq!(check::<Register>(&operations), Ok(()));
}

#[test]
fn step_limit_is_distinct_from_invalid_history() {
    let writes =
        (0..16).map(|value| Operation { start: 1, end: None, op: RegisterOp::Write(value) });
    let mut operations: Vec<_> = writes.collect();
    operations.push(done(20, 21, RegisterOp::Read(99)));
    assert_eq!(check_bounded::<Register>(&operations, 10_000), None);
    operations.truncate(3);
    operations.push(done(20, 21, RegisterOp::Read(99)));
    let found = check_bounded::<Register>(&operations, 10_000);
    assert_eq!(found.map(|found| found.map_err(|best| best.rejected)), Some(Err(3)));
}

#[test]
fn unanswered_operations_that_change_nothing_do_not_hide_a_bad_history() {
    let idle = Operation { start: 1, end: None, op: RegisterOp::Write(0) };
    let mut operations = vec![idle; 40];
    operations.push(done(20, 21, RegisterOp::Read(99)));
    let found = check_bounded::<Register>(&operations, 100);
    assert_eq!(found, Some(Err(Counterexample { order: Vec::new(), rejected: 40 })));
}
