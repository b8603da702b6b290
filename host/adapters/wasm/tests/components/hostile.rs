//! Components with one defect each, which must give an actionable error and leave the host working.

use std::time::{Duration, Instant};

use quorate_policy::{Balancer as _, Fault, Observation, Outcome};
use quorate_wasm::{
    AdmitError, AgentHost, AgentLimits, Failure, Grant, Grants, PolicyComponent, PolicyHost,
    PolicyLimits,
};

use crate::guests::corpus::{DEEP, LOOP, RECURSE};
use crate::guests::{self, PolicyGuest, agent, text};

fn host() -> PolicyHost {
    PolicyHost::new(PolicyLimits::simulated(), None).unwrap()
}

/// Returns the component's admission error, and checks that the host still admits a valid one.
fn admit_error(component: &[u8]) -> AdmitError {
    let host = host();
    let refused = host.admit(component).err().expect("it should have been refused");
    let good = host.admit(&PolicyGuest::named("good").component()).expect("the host is alive");
    assert_eq!(good.descriptor().name, "good");
    refused
}

#[track_caller]
fn assert_mentions(error: &AdmitError, words: &[&str]) {
    let message = error.to_string();
    for word in words {
        assert!(message.contains(word), "`{message}` does not say `{word}`");
    }
}

#[test]
fn non_component_is_rejected() {
    let error = admit_error(b"#!/bin/sh\n");
    assert!(matches!(error, AdmitError::NotComponent { .. }), "{error:?}");
    assert_mentions(&error, &["not a valid WebAssembly component", "build it again"]);

    let error = admit_error(&text("(module (func (export \"pick\")))"));
    assert!(matches!(error, AdmitError::CoreModule), "{error:?}");
    assert_mentions(&error, &["core WebAssembly module", "wasm-tools component new"]);

    let mut cut = PolicyGuest::named("cut").component();
    cut.truncate(cut.len() / 2);
    assert!(matches!(admit_error(&cut), AdmitError::NotComponent { .. }));
}

#[test]
fn bit_flips_are_rejected_or_harmless() {
    let whole = PolicyGuest::named("whole").component();
    let host = host();
    let mut refused = 0;
    let step = if crate::runs_all_cases() { 7 } else { 49 };
    for index in (0..whole.len()).step_by(step) {
        let mut flipped = whole.clone();
        flipped[index] ^= 0x10;
        match host.admit(&flipped) {
            Ok(policy) => assert!(policy.descriptor().batch_max > 0),
            Err(error) => {
                assert!(!error.to_string().is_empty());
                refused += 1;
            }
        }
    }
    assert!(refused > whole.len() / step / 4, "only {refused} flips were noticed");
    host.admit(&whole).expect("the host is alive");
}

#[test]
fn wrong_world_is_rejected() {
    let error = admit_error(&text("(component)"));
    assert_mentions(&error, &["does not export `quorate:balancer/balancing@", "exports nothing"]);

    let other = text(
        r#"(component (instance $none) (export "quorate:balancer/balancing@0.9.0" (instance $none)))"#,
    );
    let error = admit_error(&other);
    assert!(matches!(error, AdmitError::OtherVersion { .. }), "{error:?}");
    assert_mentions(&error, &["balancing@0.9.0", "balancing@0.1.0", "build it against"]);

    let hollow = text(
        r#"(component (instance $none)
            (export "quorate:balancer/balancing@0.1.0" (instance $none)))"#,
    );
    let error = admit_error(&hollow);
    assert!(matches!(error, AdmitError::WorldDiffers { .. }), "{error:?}");
    assert_mentions(&error, &["differs", "describe"]);
}

#[test]
fn policy_with_imports_is_rejected() {
    let error =
        admit_error(&text(r#"(component (import "wasi:keyvalue/store@0.2.0" (instance)))"#));
    assert!(matches!(error, AdmitError::UnknownImport { .. }), "{error:?}");
    assert_mentions(&error, &["`wasi:keyvalue/store@0.2.0`", "WASI 0.2"]);

    let error = admit_error(&text(r#"(component (import "quorate:host/clock@0.1.0" (instance)))"#));
    assert_mentions(&error, &["`quorate:host/clock@0.1.0`", "quorate:common/types"]);

    let disguised = text(
        r#"(component (import "quorate:common/types@0.1.0"
            (instance (export "now" (func (result u64))))))"#,
    );
    let error = admit_error(&disguised);
    assert!(matches!(error, AdmitError::LacksWorld { .. }), "{error:?}");
}

#[test]
fn ungranted_import_is_rejected() {
    let host = AgentHost::new(AgentLimits::hot(), None).unwrap();
    let digger = agent(&["log", "draw"], "(drop (call $draw)) (call $internal)");
    let error = host.admit(&digger, Grants::from_iter([Grant::Log])).err().unwrap();
    assert!(matches!(error, AdmitError::NotGranted { grant: "random", .. }), "{error:?}");
    assert_mentions(&error, &["`quorate:host/random@0.1.0`", "grant `random`"]);

    let next = text(r#"(component (import "wasi:http/types@0.3.0" (instance)))"#);
    assert_mentions(&host.admit(&next, Grants::ALL).err().unwrap(), &["WASI 0.3", "wasm32-wasip2"]);

    let unknown = text(r#"(component (import "wasi:nn/graph@0.2.0" (instance)))"#);
    let error = host.admit(&unknown, Grants::ALL).err().unwrap();
    assert!(matches!(error, AdmitError::UnknownImport { .. }), "{error:?}");

    let admitted = host.admit(&digger, Grants::from_iter([Grant::Log, Grant::Random])).unwrap();
    assert_eq!(admitted.descriptor().name, "digger");
    assert_eq!(admitted.descriptor().capabilities.names(), ["dig"]);
}

#[test]
fn oversized_component_is_rejected() {
    let fat =
        PolicyGuest::named("fat").extra(&format!("(func {})", "nop ".repeat(120_000))).component();
    let error = admit_error(&fat);
    assert!(matches!(error, AdmitError::FunctionTooLarge { got: 120_002.., .. }), "{error:?}");
    assert_mentions(&error, &["12000", "65536", "split the function"]);

    let crowd = "(func ".to_owned() + &"nop ".repeat(60_000) + ")";
    let error = admit_error(&PolicyGuest::named("crowd").extra(&crowd.repeat(3)).component());
    assert!(
        matches!(error, AdmitError::CompileTooCostly { cost: 10_800_000_000.., .. }),
        "{error:?}"
    );
    assert_mentions(&error, &["8589934592", "split"]);

    let data = format!("(data (i32.const 8192) \"{}\")", "x".repeat(5 << 20));
    let heavy = PolicyGuest::named("heavy").extra(&data).memory_pages(100).component();
    let error = admit_error(&heavy);
    assert!(matches!(error, AdmitError::TooLarge { limit: 4_194_304, .. }), "{error:?}");
}

#[test]
fn excess_pool_needs_are_rejected() {
    let error = admit_error(&PolicyGuest::named("greedy").memory_pages(16_384).component());
    assert!(matches!(error, AdmitError::NeedsTooMuch { needs: 16_384, has: 256, .. }), "{error:?}");
    assert_mentions(&error, &["16384 pages of 64 KiB", "256"]);

    let error = admit_error(&PolicyGuest::named("wide").extra("(table 5000 funcref)").component());
    assert!(
        matches!(error, AdmitError::NeedsTooMuch { needs: 5_000, has: 4_096, .. }),
        "{error:?}"
    );
}

#[test]
fn disabled_features_do_not_compile() {
    let relaxed = PolicyGuest::named("relaxed")
        .extra("(func (param v128 v128) (result v128) (i8x16.relaxed_swizzle (local.get 0) (local.get 1)))")
        .component();
    let error = admit_error(&relaxed);
    assert!(matches!(error, AdmitError::DoesNotCompile { .. }), "{error:?}");
    assert_mentions(&error, &["relaxed SIMD"]);
}

#[test]
fn precompiled_code_is_rejected() {
    let component = PolicyGuest::named("native").component();
    let artefact = wasmtime::Engine::default().precompile_component(&component).unwrap();
    let error = admit_error(&artefact);
    assert!(matches!(error, AdmitError::Precompiled), "{error:?}");
    assert_mentions(&error, &["precompiled", "compiles for itself"]);
}

#[test]
fn timed_out_compile_finishes_in_background() {
    let mut limits = PolicyLimits::simulated();
    limits.shape.compile_time_max = Duration::ZERO;
    let host = PolicyHost::new(limits, None).unwrap();
    let component = PolicyGuest::named("slow").component();
    let error = host.admit(&component).err().unwrap();
    assert!(matches!(error, AdmitError::CompileTooSlow { limit_ms: 0 }), "{error:?}");
    assert_mentions(&error, &["0 ms", "try again", "split"]);
    // Retries neither restart the compilation nor fill the queue of 16.
    while let Err(error) = host.admit(&component) {
        assert!(matches!(error, AdmitError::CompileTooSlow { .. }), "{error:?}");
        std::thread::yield_now();
    }
    // The last retry has either found the result in memory, or was waiting when it arrived.
    let before = host.compiles();
    assert_eq!(before.compiled + before.from_memory, 1);

    // Either way, the result of the compilation that timed out is kept.
    assert!(host.admit(&component).is_ok());
    let after = host.compiles();
    assert_eq!((after.compiled, after.from_memory), (before.compiled, before.from_memory + 1));
}

#[test]
fn failed_trial_names_its_step() {
    let starter = PolicyGuest::named("starter").extra(&format!("(start $go) (func $go {LOOP})"));
    let error = admit_error(&starter.component());
    assert!(matches!(error, AdmitError::TrialFailed { step: "instantiate", .. }), "{error:?}");
    assert_mentions(&error, &["over its budget"]);

    let error = admit_error(&PolicyGuest::named("loops").body("describe", LOOP).component());
    assert!(matches!(error, AdmitError::TrialFailed { step: "describe", .. }), "{error:?}");

    let deep = PolicyGuest::named("deep").extra(RECURSE).body("describe", DEEP);
    assert_mentions(&admit_error(&deep.component()), &["call stack exhausted"]);

    let error =
        admit_error(&PolicyGuest::named("traps").body("describe", "(unreachable)").component());
    assert_mentions(&error, &["`describe`", "unreachable"]);
}

#[test]
fn invalid_descriptors_are_rejected() {
    let error =
        admit_error(&PolicyGuest::named("curious").features(&["phase-of-moon"]).component());
    assert!(matches!(error, AdmitError::BadDescription { .. }), "{error:?}");
    assert_mentions(&error, &["`phase-of-moon`", "`in-flight`"]);

    assert_mentions(&admit_error(&PolicyGuest::named("").component()), &["name of 0 bytes"]);
    assert_mentions(
        &admit_error(&PolicyGuest::named("none").max_batch(0).component()),
        &["at most 0 picks"],
    );
}

/// Makes one pick with this guest over slots 3 and 256.
fn pick(limits: PolicyLimits, guest: PolicyGuest) -> (Result<Option<u32>, Fault>, Option<Failure>) {
    let host = PolicyHost::new(limits, None).unwrap();
    let mut policy = host.admit(&guest.component()).unwrap().open(b"", 1).unwrap();
    policy.replace(1, &[3, 256], &[]).unwrap();
    let picked = policy.pick(0, 1);
    let failure = policy.failure();
    if failure.is_some() {
        assert!(policy.pick(0, 1).is_err(), "a failed instance rejects further calls");
    }
    (picked, failure)
}

/// Makes every call that a node would make, and returns the first error.
fn exercise(policy: &PolicyComponent) -> Result<(), String> {
    let message = |fault: Fault| fault.to_string();
    let mut instance = policy.open(b"", 1).map_err(|error| error.to_string())?;
    instance.replace(1, &[3, 256], &[]).map_err(message)?;
    let slot = instance.pick(0, 1).map_err(message)?.ok_or("nobody")?;
    let ended = Observation::new(slot, 9, Outcome::Ok);
    instance.observe(&[ended]).map_err(message)?;
    instance.replace(2, &[256], &[]).map_err(message)?;
    instance.pick(1, 1).map_err(message)?;
    instance.save().map(drop).map_err(message)
}

#[test]
fn malicious_policies_are_rejected_or_contained() {
    let host = PolicyHost::new(PolicyLimits::hot(), None).unwrap();
    let corpus = guests::corpus::hostile();
    assert!(corpus.len() >= 30, "{}", corpus.len());
    for (defect, component) in corpus {
        let outcome = match host.admit(&component) {
            Ok(policy) => exercise(&policy).map_err(|how| format!("failed: {how}")),
            Err(error) => Err(format!("refused: {error}")),
        };
        eprintln!("{defect}: {outcome:?}");
        let slow = defect == "is slow to compile, 60 kB";
        assert!(outcome.is_err() || slow, "one that {defect} went unnoticed");
        let good = host.admit(&PolicyGuest::named("good").component()).expect("the host is alive");
        assert_eq!(exercise(&good), Ok(()), "after one that {defect}");
    }
}

#[test]
fn looping_pick_runs_out_of_fuel() {
    let looped = pick(PolicyLimits::simulated(), PolicyGuest::named("l").body("pick", LOOP));
    assert_eq!(looped, (Err(Fault::OverBudget), Some(Failure::OverBudget)));
}

#[test]
fn reserve_pays_for_rare_costly_picks_but_not_for_constant_ones() {
    // Each step of the key costs about six units of fuel.
    let steps = "(loop $more
          (local.set 1 (i64.sub (local.get 1) (i64.const 1)))
          (br_if $more (i64.gt_s (local.get 1) (i64.const 0))))";
    let guest = PolicyGuest::named("collector").before("pick", steps).component();
    let limits = PolicyLimits::simulated();
    let budget = limits.fuel_for_picks(1, 1);
    let host = PolicyHost::new(limits, None).unwrap();
    let mut policy = host.admit(&guest).unwrap().open(b"", 1).unwrap();
    policy.replace(1, &[3], &[]).unwrap();
    let costly = 1_000_000;

    for _round in 0..10 {
        assert_eq!(policy.pick(costly, 1), Ok(Some(3)));
        assert!(policy.fuel_used() > 10 * budget, "{}", policy.fuel_used());
        for _cheap in 0..50 {
            assert_eq!(policy.pick(0, 1), Ok(Some(3)));
        }
    }

    let fault = (0..10).find_map(|_pick| policy.pick(costly, 1).err());
    assert_eq!(fault, Some(Fault::OverBudget));
}

#[test]
fn looping_pick_with_unlimited_fuel_times_out() {
    let mut limits = PolicyLimits::hot();
    limits.pick_fuel = u64::MAX / 2;
    limits.net = Some(Duration::from_millis(20));
    let looped = pick(limits, PolicyGuest::named("l").body("pick", LOOP));
    assert_eq!(looped, (Err(Fault::OverBudget), Some(Failure::OverBudget)));
}

#[test]
fn slow_pick_using_little_fuel_times_out() {
    // One instruction fills 16 MiB, so that 500,000 units of fuel would last for minutes.
    let fill = "(drop (memory.grow (i32.const 254)))
        (loop $for_ever
          (memory.fill (i32.const 4096) (i32.const 7) (i32.const 16700000))
          (br $for_ever))
        (unreachable)";
    let mut limits = PolicyLimits::hot();
    // With unlimited fuel, only the wall-clock limit can end the pick.
    limits.pick_fuel = u64::MAX / 2;
    limits.net = Some(Duration::from_millis(20));
    let began = Instant::now();
    let filled = pick(limits, PolicyGuest::named("f").body("pick", fill));
    assert_eq!(filled, (Err(Fault::OverBudget), Some(Failure::OverBudget)));
    if crate::checks_timing() {
        assert!(began.elapsed() < Duration::from_secs(20), "took {:?}", began.elapsed());
    }
}

#[test]
fn trap_and_stack_overflow_are_reported() {
    let (picked, failure) =
        pick(PolicyLimits::simulated(), PolicyGuest::named("t").body("pick", "(unreachable)"));
    assert_eq!(failure, Some(Failure::Trap));
    assert!(picked.unwrap_err().to_string().contains("unreachable"));

    let mut limits = PolicyLimits::simulated();
    limits.pick_fuel = 10_000_000;
    let deep = PolicyGuest::named("d").extra(RECURSE).body("pick", DEEP);
    let (picked, failure) = pick(limits, deep);
    assert_eq!(failure, Some(Failure::Trap));
    assert!(picked.unwrap_err().to_string().contains("call stack exhausted"));
}

#[test]
fn memory_grows_to_the_limit_and_no_further() {
    let grow = "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1))))
        (i32.store8 (i32.const 128) (i32.const 1))
        (i32.store offset=4 (i32.const 128) (memory.size)) (i32.const 128)";
    let grown = pick(PolicyLimits::simulated(), PolicyGuest::named("g").body("pick", grow));
    assert_eq!(grown, (Ok(Some(256)), None), "256 pages are the 16 MiB of the limit");
}

#[test]
fn a_pick_outside_the_pool_is_illegal() {
    let outside = "(i32.store8 (i32.const 128) (i32.const 1))
        (i32.store offset=4 (i32.const 128) (i32.const 4)) (i32.const 128)";
    let (picked, failure) =
        pick(PolicyLimits::simulated(), PolicyGuest::named("o").body("pick", outside));
    assert_eq!(failure, Some(Failure::Illegal));
    assert!(picked.unwrap_err().to_string().contains("slot 4"));

    let none = "(i32.store8 (i32.const 128) (i32.const 0)) (i32.const 128)";
    let (_picked, failure) =
        pick(PolicyLimits::simulated(), PolicyGuest::named("n").body("pick", none));
    assert_eq!(failure, Some(Failure::Illegal), "none, although the pool has two");

    let wild = "(i32.const 131072000)";
    let (_picked, failure) =
        pick(PolicyLimits::simulated(), PolicyGuest::named("w").body("pick", wild));
    assert_eq!(failure, Some(Failure::Trap), "an answer outside its memory");
}

#[test]
fn full_pool_rejects_until_instance_is_freed() {
    let mut limits = PolicyLimits::simulated();
    limits.shape.instances_max = 2;
    let host = PolicyHost::new(limits, None).unwrap();
    let policy = host.admit(&PolicyGuest::named("two").component()).unwrap();
    let first = policy.open(b"", 1).unwrap();
    let second = policy.open(b"", 1).unwrap();
    let refused = policy.open(b"", 1).err().expect("the pool has two").to_string();
    assert!(refused.contains("could not be instantiated"), "{refused}");
    drop(first);
    policy.open(b"", 1).expect("one is free again");
    drop(second);
}
