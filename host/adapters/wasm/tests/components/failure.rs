//! Failure policies as components: agreement with the native references, containment of
//! misbehaving policies, and components built for `quorate:failure@0.0.1`.

use std::sync::{Arc, LazyLock};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use quorate_policy::Fault;
use quorate_policy::failure::{
    self, Action, Cause, Failure, FailurePolicy as _, HeartbeatStats, Peer, Successes, Work,
};
use quorate_wasm::builtin::{self, testing};
use quorate_wasm::conformance::{SmokeTestError, check_failure, smoke_test_failure};
use quorate_wasm::{
    FailureComponent, GuardCounts, GuardedFailurePolicy, OpenError, PolicyHost, PolicyLimits,
};

static HOST: LazyLock<PolicyHost> =
    LazyLock::new(|| PolicyHost::new(PolicyLimits::simulated(), crate::shared_cache()).unwrap());

const RELEASED: &[u8] = include_bytes!("../../../../../tests/fixtures/v1/plugins/failure.wasm");

const FAILURE: Failure = Failure {
    now_ms: 0,
    agent: 9,
    node: 1,
    work: Work::Call,
    cause: Cause::Error,
    attempt: 1,
    attempts_max: 5,
    left_ms: 60_000,
    repeatable: true,
    probe: false,
};

const SILENT: HeartbeatStats =
    HeartbeatStats { peer: Peer::Node, silent_ms: 60_000, mean_ms: 100, deviation_ms: 10 };

fn built_in(name: &str) -> Arc<FailureComponent> {
    HOST.admit_failure(builtin::find(name).unwrap().bytes).unwrap()
}

#[derive(Clone, Debug)]
enum Event {
    Assess(Vec<HeartbeatStats>),
    Plan(Failure),
    Succeeded(u64, Vec<Successes>),
    /// Continues with a successor restored from the saved state.
    Restore(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let ms = || prop_oneof![5 => 0_u32..2_000, 2 => 0_u32..20_000, 1 => Just(0), 1 => any::<u32>()];
    let now = || prop_oneof![9 => 0_u64..300, 1 => any::<u64>()];
    let stats = (select(&[Peer::Node, Peer::Agent]), ms(), ms(), ms()).prop_map(
        |(peer, silent_ms, mean_ms, deviation_ms)| HeartbeatStats {
            peer,
            silent_ms,
            mean_ms,
            deviation_ms,
        },
    );
    let causes =
        select(&[Cause::Error, Cause::Timeout, Cause::Refused, Cause::Crashed, Cause::Lost]);
    let attempt = prop_oneof![0_u32..3, 0_u32..40];
    let flags = (prop::bool::weighted(0.8), prop::bool::weighted(0.05));
    let kind = (select(&[Work::Call, Work::Task]), causes);
    let failure = (now(), 0_u64..3, kind, attempt, 1_u32..40, ms(), flags).prop_map(
        |(now_ms, agent, (work, cause), attempt, attempts_max, left_ms, (repeatable, probe))| {
            let node = 1;
            Failure {
                now_ms,
                agent,
                node,
                work,
                cause,
                attempt,
                attempts_max,
                left_ms,
                repeatable,
                probe,
            }
        },
    );
    let count = prop_oneof![6 => 1_u32..4, 2 => 1_u32..200, 1 => any::<u32>()];
    let successes = (0_u64..3, count, prop::bool::weighted(0.1))
        .prop_map(|(agent, count, probe)| Successes { agent, count, probes: probe.into() });
    prop_oneof![
        2 => vec(stats, 0..5).prop_map(Event::Assess),
        10 => failure.prop_map(Event::Plan),
        2 => (now(), vec(successes, 0..3)).prop_map(|(now, batch)| Event::Succeeded(now, batch)),
        1 => any::<u64>().prop_map(Event::Restore),
    ]
}

#[test]
fn failure_policies_and_their_references_agree() {
    const CONFIGS: [&str; 10] = [
        "",
        "{}",
        r#"{"pause-ms": 7}"#,
        r#"{"pause-ms": 0}"#,
        r#"{"pause": 7}"#,
        "{",
        r#"{"window": 4, "failure-percent": 70, "budget-burst": 2, "budget-per-second": 1}"#,
        r#"{"window": 128, "min-attempts": 3, "call-attempts": 10, "probes": 1, "open-ms": 5}"#,
        r#"{"window": 4, "min-attempts": 5}"#,
        r#"{"node-deviation-ms": 1, "agent-deviation-ms": 30}"#,
    ];
    for name in failure::NAMES {
        let component = built_in(name);
        let mut runner = TestRunner::new(Config::with_cases(256));
        let cases = (select(&CONFIGS), any::<u64>(), vec(event(), 0..120));
        let agree = runner.run(&cases, |(config, seed, events)| {
            let config = config.as_bytes();
            let native = failure::open(name, config, seed, None).unwrap();
            let (mut guest, mut native) = match (component.open(config, seed), native) {
                (Ok(guest), Ok(native)) => (guest, native),
                (Err(OpenError::Open(Fault::Invalid(_))), Err(Fault::Invalid(_))) => return Ok(()),
                (guest, native) => panic!("{name}: {:?} and {:?}", guest.err(), native.err()),
            };
            for event in events {
                match event {
                    Event::Assess(stats) => {
                        prop_assert_eq!(guest.assess(&stats), native.assess(&stats))
                    }
                    Event::Plan(failure) => {
                        prop_assert_eq!(guest.plan(&failure), native.plan(&failure))
                    }
                    Event::Succeeded(now, batch) => {
                        prop_assert_eq!(
                            guest.succeeded(now, &batch),
                            native.succeeded(now, &batch)
                        );
                    }
                    Event::Restore(seed) => {
                        let saved = guest.save().unwrap();
                        prop_assert_eq!(&saved, &native.save().unwrap());
                        guest = component.restore(config, seed, &saved).unwrap();
                        native = failure::open(name, config, seed, Some(&saved)).unwrap().unwrap();
                    }
                }
            }
            prop_assert_eq!(guest.save(), native.save());
            Ok(())
        });
        agree.unwrap();
    }
}

#[test]
fn full_tables_agree_and_stay_within_budget() {
    for name in failure::NAMES {
        let mut guest = built_in(name).open(b"", 7).unwrap();
        let mut native = failure::open(name, b"", 7, None).unwrap().unwrap();
        for agent in (0..3_000).map(|number| number * 7_919 % 2_003) {
            let failure = Failure { agent, ..FAILURE };
            assert_eq!(guest.plan(&failure), native.plan(&failure), "{name}");
            let batch = [Successes { agent: agent + 1, count: 1, probes: 0 }];
            assert_eq!(guest.succeeded(0, &batch), native.succeeded(0, &batch), "{name}");
        }
        let saved = guest.save().unwrap();
        assert!(saved.body.len() < 32 << 10, "{name}");
        assert_eq!(Ok(saved), native.save(), "{name}");
    }
}

#[test]
fn built_in_and_released_policies_pass_the_checks() {
    let built_in = failure::NAMES.map(|name| builtin::find(name).unwrap().bytes);
    for bytes in built_in.into_iter().chain([RELEASED]) {
        let checks = check_failure(bytes, b"").unwrap();
        assert!(checks.len() == 10 && checks.iter().all(|check| check.passed), "{checks:?}");
        assert_eq!(smoke_test_failure(&HOST.admit_failure(bytes).unwrap(), b"", None), Ok(()));
    }
}

#[test]
fn component_for_the_first_interface_runs() {
    let released = HOST.admit_failure(RELEASED).unwrap();
    let mut policy = GuardedFailurePolicy::open(released, b"", 7).unwrap();
    assert_eq!(policy.assess(&[SILENT]), Ok(vec![1_000_000]));
    assert!(matches!(policy.plan(&FAILURE).unwrap()[..], [Action::Retry { elsewhere: false, .. }]));
    assert_eq!(policy.succeeded(0, &[Successes { agent: 9, count: u32::MAX, probes: 0 }]), Ok(()));
    assert_eq!(policy.save().unwrap().applied, 17, "one plan and 16 successes");
    assert_eq!(policy.counters().read(), GuardCounts::default());
}

#[test]
fn failing_component_is_counted_and_replaced_by_standard() {
    let component = HOST.admit_failure(testing::MISBEHAVING).unwrap();
    let none = GuardCounts { fallbacks: 1, restarts: 1, ..GuardCounts::default() };
    for (key, expected) in [
        ("trap", GuardCounts { traps: 1, ..none }),
        ("loop", GuardCounts { over_budget: 1, ..none }),
        ("no-action", GuardCounts { illegal: 1, ..none }),
        ("wrong-length", GuardCounts { illegal: 1, ..none }),
    ] {
        let config = format!(r#"{{"{key}": 1, "after": 1}}"#);
        let mut policy =
            GuardedFailurePolicy::open(Arc::clone(&component), config.as_bytes(), 7).unwrap();
        assert_eq!(
            policy.plan(&FAILURE),
            Ok(vec![Action::Retry { after_ms: 0, elsewhere: false }])
        );
        assert!(!policy.last_had_failed(), "{key}");
        if key == "wrong-length" {
            assert_eq!(policy.assess(&[SILENT]), Ok(vec![1_000_000]));
        } else {
            assert!(matches!(
                policy.plan(&FAILURE).unwrap()[..],
                [Action::Retry { elsewhere: true, .. }]
            ));
        }
        assert!(policy.last_was_fallback() && policy.last_fault().is_some(), "{key}");
        assert_eq!(policy.counters().read(), expected, "{key}");

        let at_once = format!(r#"{{"{key}": 1}}"#);
        let smoke = smoke_test_failure(&component, at_once.as_bytes(), None);
        assert!(matches!(smoke, Err(SmokeTestError::ContractViolation(_))), "{key}: {smoke:?}");
    }
    let smoke = smoke_test_failure(&component, br#"{"typo": 1}"#, None);
    assert!(matches!(smoke, Err(SmokeTestError::Configuration(_))), "{smoke:?}");
}

#[test]
fn checks_name_the_broken_rule() {
    for (config, rule) in [
        (r#"{"no-action": 1}"#, "returned 0 actions"),
        (r#"{"wrong-length": 1}"#, "7 values for 6 peers"),
    ] {
        let checks = check_failure(testing::MISBEHAVING, config.as_bytes()).unwrap();
        assert!(
            checks.iter().any(|check| !check.passed && check.found.contains(rule)),
            "{checks:?}"
        );
    }
}

#[test]
fn policy_of_the_other_world_is_rejected() {
    assert!(HOST.admit_failure(builtin::find("round-robin").unwrap().bytes).is_err());
    assert!(HOST.admit(builtin::find("standard").unwrap().bytes).is_err());
}

fn wasi_probe() -> Arc<FailureComponent> {
    HOST.admit_failure(&crate::guests::wasi::Probe::Policy.bytes()).unwrap()
}

#[test]
fn wasi_of_a_policy_depends_only_on_the_seed() {
    let seen = |seed| match wasi_probe().open(br#"{"report": 1}"#, seed).err() {
        Some(OpenError::Open(Fault::Invalid(seen))) => seen,
        other => panic!("{other:?}"),
    };
    assert!(seen(1).starts_with("0,unset,error,awake,,"), "{}", seen(1));
    assert_eq!(seen(1), seen(1));
    assert_ne!(seen(1), seen(2));
}

#[test]
fn panic_of_a_policy_has_its_message_and_line() {
    let mut policy = wasi_probe().open(br#"{"after": 1}"#, 1).unwrap();
    let fault = policy.plan(&FAILURE).unwrap_err().to_string();
    assert!(fault.contains("out of plans") && fault.contains("policy.rs:"), "{fault}");
}

#[test]
fn printing_buys_a_policy_no_fuel() {
    let limits = PolicyLimits { reserve_fuel: 0, ..PolicyLimits::simulated() };
    let host = PolicyHost::new(limits, None).unwrap();
    let probe = host.admit_failure(&crate::guests::wasi::Probe::Policy.bytes()).unwrap();
    let mut policy = probe.open(b"", 1).unwrap();
    let steps = |silent_ms| [HeartbeatStats { silent_ms, ..SILENT }];
    for _call in 0..2 {
        assert_eq!(policy.assess(&steps(1_000)), Ok(vec![0]));
        assert!((1_000..100_000).contains(&policy.fuel_used()));
    }
    assert_eq!(policy.assess(&steps(1_000_000)), Err(Fault::OverBudget));
}
