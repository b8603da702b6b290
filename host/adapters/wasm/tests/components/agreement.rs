//! Differential tests. Each fallback balancer exists as a component and as an independent native
//! implementation. For any sequence of operations, both must produce the same picks, errors and
//! snapshots.

use std::sync::{Arc, LazyLock};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use quorate_policy::{Balancer, Fault, Feature, Observation, Outcome, Slot, Snapshot};
use quorate_wasm::{OpenError, PolicyComponent, PolicyHost, PolicyLimits, builtin};

const CASES: u32 = 256;
const SAMPLED_CASES: u32 = 32;

static HOST: LazyLock<PolicyHost> =
    LazyLock::new(|| PolicyHost::new(PolicyLimits::simulated(), crate::shared_cache()).unwrap());

#[derive(Clone, Debug)]
enum Operation {
    Replace {
        slots: Vec<Slot>,
        values: Vec<i64>,
    },
    Patch {
        feature: Feature,
        slots: Vec<Slot>,
        values: Vec<i64>,
    },
    Pick {
        key: u64,
        cost: u32,
    },
    PickBatch {
        first_key: u64,
        count: u32,
    },
    Observe(Vec<Observation>),
    /// Saves the state and continues with a successor restored under another seed. Like a real
    /// host, immediately gives the successor the same slots.
    Restore {
        seed: u64,
    },
}

/// Mostly small slots, so that pools overlap and patches hit, and occasionally large ones.
fn slot() -> impl Strategy<Value = Slot> {
    prop_oneof![8 => 0_u32..24, 1 => 1_000_u32..1_010, 1 => Just(Slot::MAX)]
}

/// Usually ascending, and sometimes invalid.
fn slots() -> impl Strategy<Value = Vec<Slot>> {
    let ascending = vec(slot(), 0..40).prop_map(|mut slots| {
        slots.sort_unstable();
        slots.dedup();
        slots
    });
    let many = (1_u32..400).prop_map(|len| (0..len).collect());
    prop_oneof![12 => ascending, 2 => many, 1 => vec(slot(), 0..6)]
}

/// Feature values: small ones that tie, plausible ones, and extremes.
fn value() -> impl Strategy<Value = i64> {
    prop_oneof![
        6 => 0_i64..4,
        6 => 0_i64..2_000_000,
        1 => any::<i64>(),
        1 => Just(i64::MIN),
        1 => Just(i64::MAX),
    ]
}

fn observation() -> impl Strategy<Value = Observation> {
    let outcome = prop_oneof![
        6 => Just(Outcome::Ok),
        2 => Just(Outcome::Error),
        1 => Just(Outcome::Timeout),
        1 => Just(Outcome::Refused),
        1 => Just(Outcome::Unused),
    ];
    let latency_us = prop_oneof![
        8 => 0_u64..50_000,
        1 => any::<u64>(),
        1 => Just(u64::from(u32::MAX)),
    ];
    let observation = |(slot, latency_us, outcome)| Observation::new(slot, latency_us, outcome);
    (slot(), latency_us, outcome).prop_map(observation)
}

fn operation() -> impl Strategy<Value = Operation> {
    let feature = prop::sample::select(Feature::ALL.to_vec());
    let patched = vec((slot(), value()), 0..6);
    prop_oneof![
        2 => (slots(), vec(value(), 1..64)).prop_map(|(slots, values)| Operation::Replace { slots, values }),
        3 => (feature, patched, 0_usize..12).prop_map(|(feature, patched, odd)| {
            let (slots, mut values): (Vec<_>, Vec<_>) = patched.into_iter().unzip();
            if odd == 0 {
                values.push(7);
            }
            Operation::Patch { feature, slots, values }
        }),
        6 => (any::<u64>(), any::<u32>()).prop_map(|(key, cost)| Operation::Pick { key, cost }),
        3 => (any::<u64>(), prop_oneof![0_u32..100, 1_000_u32..1_100])
            .prop_map(|(first_key, count)| Operation::PickBatch { first_key, count }),
        6 => vec(observation(), 0..80).prop_map(Operation::Observe),
        2 => any::<u64>().prop_map(|seed| Operation::Restore { seed }),
    ]
}

struct Pair {
    component: Box<dyn Balancer>,
    native: Box<dyn Balancer>,
    slots: Vec<Slot>,
}

impl Pair {
    fn operation(&mut self, policy: &Policy, operation: &Operation) -> Result<(), TestCaseError> {
        let (component, native) = (&mut self.component, &mut self.native);
        match operation {
            Operation::Replace { slots, values } => {
                let columns = policy.columns(slots, values);
                let given = component.replace(1, slots, &columns);
                let taken = compare(&given, &native.replace(1, slots, &columns))?;
                if taken {
                    self.slots.clone_from(slots);
                }
            }
            Operation::Patch { feature, slots, values } => {
                let given = component.patch(*feature, slots, values);
                compare(&given, &native.patch(*feature, slots, values))?;
            }
            Operation::Pick { key, cost } => {
                compare(&component.pick(*key, *cost), &native.pick(*key, *cost))?;
            }
            Operation::PickBatch { first_key, count } => {
                let (mut ours, mut theirs) = (vec![9], vec![9]);
                let given = component.pick_batch(*first_key, *count, &mut ours);
                compare(&given, &native.pick_batch(*first_key, *count, &mut theirs))?;
                prop_assert_eq!(ours, theirs);
            }
            Operation::Observe(ended) => {
                compare(&component.observe(ended), &native.observe(ended))?;
            }
            Operation::Restore { seed } => {
                let saved = component.save();
                compare(&saved, &native.save())?;
                self.restore(policy, *seed, &saved.unwrap())?;
            }
        }
        Ok(())
    }

    fn restore(
        &mut self,
        policy: &Policy,
        seed: u64,
        saved: &Snapshot,
    ) -> Result<(), TestCaseError> {
        let (component, native) = policy.open(seed, Some(saved));
        self.component = component.unwrap();
        self.native = native.unwrap().unwrap();
        let columns = policy.columns(&self.slots, &[1, 0, 500_000, 2]);
        let given = self.component.replace(2, &self.slots, &columns);
        compare(&given, &self.native.replace(2, &self.slots, &columns))?;
        Ok(())
    }
}

type Opened = Result<Box<dyn Balancer>, Fault>;

/// A built-in policy. Its two configurations are equal unless a test needs them to differ.
struct Policy {
    name: &'static str,
    configs: [&'static str; 2],
    component: Arc<PolicyComponent>,
}

impl Policy {
    fn new(name: &'static str, configs: [&'static str; 2]) -> Self {
        let component = HOST.admit(builtin::find(name).unwrap().bytes).unwrap();
        Self { name, configs, component }
    }

    /// Opens the component, and the native policy if there is one.
    fn open(&self, seed: u64, prior: Option<&Snapshot>) -> (Opened, Option<Opened>) {
        let [config, native_config] = self.configs.map(str::as_bytes);
        let component = match prior {
            Some(prior) => self.component.restore(config, seed, prior),
            None => self.component.open(config, seed),
        };
        let component = component.map_err(|error| match error {
            OpenError::Open(fault) => fault,
            error @ (OpenError::Instantiate(_) | OpenError::SnapshotTooLarge { .. }) => {
                panic!("{}: {error}", self.name)
            }
        });
        let native = quorate_policy::open(self.name, native_config, seed, prior);
        (component.map(|policy| Box::new(policy) as Box<dyn Balancer>), native)
    }

    fn columns(&self, slots: &[Slot], values: &[i64]) -> Vec<i64> {
        let len = slots.len() * self.component.descriptor().features.len();
        values.iter().copied().cycle().take(len).collect()
    }
}

/// Asserts equal results or faults of the same kind. Returns whether the call succeeded.
fn compare<T: PartialEq + std::fmt::Debug>(
    component: &Result<T, Fault>,
    native: &Result<T, Fault>,
) -> Result<bool, TestCaseError> {
    match (component, native) {
        (Ok(ours), Ok(theirs)) => prop_assert_eq!(ours, theirs),
        (Err(ours), Err(theirs)) => prop_assert_eq!(
            std::mem::discriminant(ours),
            std::mem::discriminant(theirs),
            "{} and {}",
            ours,
            theirs
        ),
        (ours, theirs) => prop_assert!(false, "the component: {ours:?}, natively: {theirs:?}"),
    }
    Ok(component.is_ok())
}

fn difference(name: &'static str, configs: [&'static str; 2], runner: Config) -> Option<String> {
    let policy = Policy::new(name, configs);
    let (component, native) = policy.open(0, None);
    assert_eq!(component.unwrap().describe(), native.unwrap().unwrap().describe());
    let config = Config { failure_persistence: None, ..runner };
    let sequence = (any::<u64>(), vec(operation(), 1..60));
    let outcome = TestRunner::new(config).run(&sequence, |(seed, operations)| {
        let (component, native) = policy.open(seed, None);
        let mut pair = Pair {
            component: component.unwrap(),
            native: native.unwrap().unwrap(),
            slots: Vec::new(),
        };
        let replace = Operation::Replace { slots: (0..8).collect(), values: vec![0, 3, 1] };
        pair.operation(&policy, &replace)?;
        operations.iter().try_for_each(|operation| pair.operation(&policy, operation))
    });
    outcome.err().map(|failure| format!("{name}: {failure}"))
}

#[track_caller]
fn agree(name: &'static str, config: &'static str) {
    let cases = if crate::runs_all_cases() { CASES } else { SAMPLED_CASES };
    assert_eq!(difference(name, [config; 2], Config::with_cases(cases)), None);
}

#[test]
fn round_robin_agrees() {
    agree("round-robin", "");
}

#[test]
fn peak_ewma_agrees() {
    agree("peak-ewma", "");
}

#[test]
fn peak_ewma_agrees_when_it_forgets_fast_and_draws_few() {
    agree("peak-ewma", r#"{"choices": 2, "half-life": 1}"#);
}

#[test]
fn bounded_hash_agrees() {
    agree("bounded-hash", "");
}

#[test]
fn bounded_hash_agrees_when_no_slot_may_exceed_the_average() {
    agree("bounded-hash", r#"{"load-factor": 100}"#);
}

#[test]
fn a_difference_is_noticed() {
    let half_lives = ["{\"half-life\": 4}", "{\"half-life\": 5}"];
    let unshrunk = Config { max_shrink_iters: 0, ..Config::with_cases(CASES) };
    assert!(difference("peak-ewma", half_lives, unshrunk).is_some());
}

/// How many of the configurations and snapshots in the next test each policy accepts.
const READ: [(&str, usize, usize); 11] = [
    // No snapshot, an empty one, or 4 bytes.
    ("round-robin", 2, 3),
    ("least-used", 2, 2),
    ("load-aware", 2, 2),
    // No snapshot, one without slots, or one with a valid slot.
    ("peak-ewma", 3, 3),
    // No snapshot, one without slots, or one with a slot.
    ("weighted", 2, 3),
    // No snapshot, or 8 bytes.
    ("least-connections", 3, 2),
    ("prequal", 3, 2),
    ("bounded-hash", 3, 2),
    // Only the case without a snapshot.
    ("softmax", 2, 1),
    ("q-learning", 2, 1),
    ("bandit", 2, 1),
];

#[test]
fn bad_configurations_and_saved_states_are_refused() {
    let configs = [
        "",
        " {} ",
        "{\"choices\":1}",
        "{\"choices\":17}",
        "{\"half-life\":0}",
        "{\"quantile\":100}",
        "{\"load-factor\":99}",
        "{\"load-factor\":100}",
        "[",
        "{\"d\":5}",
    ];
    // A peak-EWMA snapshot: the RNG state, the tick, and one slot with its statistics.
    let state = |success_ppm: u32, at: u64| {
        let words = [1_u32, 5, 900, success_ppm].map(u32::to_le_bytes).concat();
        [&77_u64.to_le_bytes()[..], &9_u64.to_le_bytes(), &words, &at.to_le_bytes()].concat()
    };
    let mut bodies = vec![state(800_000, 9), state(1_000_001, 9), state(800_000, 10)];
    bodies.extend([0, 4, 8, 20, 21].map(|len| vec![0; len]));
    bodies.extend([12, 24, 40].map(|len| vec![255; len]));
    for (name, configs_read, states_read) in READ {
        let mut opened = 0;
        for config in configs {
            let policy = Policy::new(name, [config; 2]);
            let schema = policy.component.descriptor().state_schema;
            let mut priors = vec![None, Some(Snapshot { schema: 7, applied: 0, body: vec![] })];
            priors.extend(
                bodies.iter().map(|body| Some(Snapshot { schema, applied: 3, body: body.clone() })),
            );
            for prior in priors {
                let (component, native) = policy.open(1, prior.as_ref());
                let saved = |policy: Box<dyn Balancer>| { policy }.save();
                let component = component.and_then(saved);
                opened += usize::from(component.is_ok());
                if let Some(native) = native {
                    let case = format!("{name} {config} {prior:?}");
                    compare(&component, &native.and_then(saved)).expect(&case);
                }
            }
        }
        assert_eq!(opened, configs_read * states_read, "{name}");
    }
}
