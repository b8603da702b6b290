//! The balancer templates of JavaScript, Go, Python and C pass on every input exactly, and select
//! alike. The components run under the fuel limits of a node.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_policy::{
    Balancer as _, Decision, Feature, Inputs, Observation, Outcome, Slot, Snapshot, Work,
};
use quorate_types::member::Labels;
use quorate_types::rng::Rng;
use quorate_types::routing::{
    EndpointDetails, EndpointIdentity, MetricReport, Rejection, WorkInputs,
};
use quorate_wasm::{Class, ComponentBalancer, PolicyComponent, PolicyHost, PolicyLimits};

use super::{can_build, done, guest};

const SLOTS: [Slot; 4] = [2, 5, 7, 9];

/// Numbers that a double cannot hold.
const KEY: u64 = u64::MAX - 2;
const PREFIX_HASH: u64 = (1 << 63) + 1;

/// Creates the project `mine` in `folder`, overwrites files with these `sources`, and builds it.
pub(super) fn build(folder: &Path, lang: &str, sources: &[(&Path, &str)]) -> Arc<PolicyComponent> {
    let dir = folder.join("mine");
    if !dir.exists() {
        done(folder, &["plugin", "new", "mine", "--lang", lang]);
    }
    for (from, to) in sources {
        fs::copy(from, dir.join(to)).expect("copied");
    }
    done(&dir, &["plugin", "build"]);

    let component = fs::read(dir.join("mine.wasm")).expect("a component");
    let class = Class::of_policy(&component).expect("a class");
    let mut limits = PolicyLimits { net: None, ..PolicyLimits::of(class) };
    // Without a subprocess, this limit is measured by the wall clock.
    limits.shape.compile_time_max = Duration::from_secs(900);
    PolicyHost::new(limits, None).expect("a host").admit(&component).expect("admitted")
}

/// The ids descend while the slots ascend.
pub(super) fn id_of(slot: Slot) -> u64 {
    u64::MAX - u64::from(slot)
}

pub(super) fn fill(policy: &mut ComponentBalancer, slots: &[Slot]) {
    let value = |feature, slot| match feature {
        Feature::Id => id_of(slot).cast_signed(),
        Feature::Weight => 2,
        Feature::Capacity => 8,
        Feature::InFlight => 3,
        Feature::TotalInFlight => 4,
        Feature::LatencyUs => 1_500,
        Feature::Load | Feature::Local | Feature::SuccessPpm => 0,
    };

    let mut columns = Vec::new();
    for feature in &policy.describe().features {
        columns.extend(slots.iter().map(|slot| value(*feature, *slot)));
    }
    policy.replace(1, slots, &columns).expect("a table");
}

/// Returns the slots of enough picks to reach every tied endpoint.
fn picked(policy: &mut ComponentBalancer, skip: &[Slot]) -> Vec<Slot> {
    let work = Work { skip, ..Work::default() };
    let picks = (0..100).filter_map(|_pick| policy.choose(0, &work).expect("an answer"));
    picks.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The template's score is the work in flight from this node.
fn assert_selects(template: &PolicyComponent) {
    let mut policy = template.open(b"", 1).expect("opened");
    fill(&mut policy, &SLOTS);
    assert_eq!(picked(&mut policy, &[]), SLOTS, "ties are broken at random");
    assert_eq!(picked(&mut policy, &[2, 7]), [5, 9]);
    assert!(picked(&mut policy, &SLOTS).is_empty());

    policy.patch(Feature::TotalInFlight, &[2, 9], &[6, 6]).expect("patched");
    assert_eq!(picked(&mut policy, &[]), [5, 7], "ties go to the least loaded");

    policy.patch(Feature::InFlight, &[9], &[0]).expect("patched");
    assert_eq!(picked(&mut policy, &[]), [9], "the lowest score wins");

    fill(&mut policy, &[2, 7]);
    assert_eq!(picked(&mut policy, &[]), [2, 7]);
}

pub(super) fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn details(slot: Slot, stale: bool) -> (Slot, EndpointDetails) {
    let identity = EndpointIdentity {
        id: id_of(slot),
        name: format!("gpu-{slot}"),
        labels: labels(&[("zone", "own")]),
        node_labels: labels(&[("zone", "hidden"), ("rack", "r1")]),
    };
    let values = [("queue", 2.5), ("broken", f64::NAN)];
    let values = values.map(|(name, value)| (name.to_owned(), value.into())).into();
    let report = MetricReport { values, at_ms: 0, stale };
    (slot, EndpointDetails { identity: Arc::new(identity), metrics: Some(Arc::new(report)) })
}

fn rendezvous_hash(slot: Slot) -> u64 {
    Rng::new(Rng::new(KEY).next_u64() ^ id_of(slot)).next_u64()
}

/// The witness's description of the work of [`assert_passes_inputs`] and of an endpoint.
fn description(slot: Slot, metrics: &str) -> String {
    let id = id_of(slot);
    let hash = rendezvous_hash(slot);
    // The upper half of the hash decides the first six digits.
    let uniform = f64::from(u32::try_from(hash >> 32).expect("32 bits")) / f64::from(u32::MAX);
    let score = -uniform.ln() / 2.0;

    format!(
        "{KEY} {} 70000 9 2 {PREFIX_HASH} gold small entry {id} gpu-{slot} 2 8 3 4 1500 own r1 \
         {metrics} {hash} {score:.6}",
        u32::MAX
    )
}

fn assert_saw(policy: &mut ComponentBalancer, expected: &str) {
    let saved = policy.save().expect("saved");
    let seen = String::from_utf8_lossy(&saved.body);
    assert!(seen.contains(expected), "expected {expected}, but the policy saw {seen}");
}

fn assert_passes_inputs(witness: &PolicyComponent) {
    let refused = witness.open(b"{}", 1).err().expect("an invalid configuration");
    assert!(format!("{refused:?}").contains("expected a number of blocks"), "{refused:?}");

    let mut policy = witness.open(b"2", 1).expect("opened");
    let wanted = Inputs {
        metrics: true,
        labels: vec!["tier".to_owned()],
        headers: vec!["x-model".to_owned()],
        prefix_blocks: 2,
        block_bytes: 64,
        may_reject: true,
        ..Inputs::default()
    };
    assert_eq!(policy.inputs(), Some(&wanted));

    fill(&mut policy, &SLOTS);
    policy.set_details(&[details(7, true), details(9, false)]);
    policy.set_entry_labels(&labels(&[("zone", "entry")]));
    let inputs = WorkInputs {
        key: Some(KEY),
        cost: Some(u32::MAX),
        size: 70_000,
        priority: 9,
        attempt: 2,
        labels: labels(&[("tier", "gold")]),
        headers: labels(&[("x-model", "small")]),
        prefix: vec![1, PREFIX_HASH],
        ..WorkInputs::default()
    };
    let mut work = Work { inputs, ..Work::default() };

    assert_eq!(policy.choose(0, &work), Ok(Some(9)), "the endpoints are ordered by id");
    assert_saw(&mut policy, &description(9, "2.5 fresh not-finite missing"));

    work.skip = &[9];
    assert_eq!(policy.choose(0, &work), Ok(Some(7)));
    assert_saw(&mut policy, &description(7, "-1 stale stale missing"));

    let timeout =
        |slot| Observation { duration_us: 20, ..Observation::new(slot, 10, Outcome::Timeout) };
    policy.observe(&[timeout(7), timeout(100)]).expect("observed");
    let saved = policy.save().expect("saved");
    assert_saw(&mut witness.restore(b"2", 1, &saved).expect("restored"), "gpu-7 timeout 10 20");

    let foreign = Snapshot { body: vec![0xff; 8], ..saved };
    let refused = witness.restore(b"2", 1, &foreign).err().expect("another policy's state");
    assert!(format!("{refused:?}").contains("cannot restore the snapshot"), "{refused:?}");
}

fn decide(policy: &mut ComponentBalancer, attributes: &[(&str, &str)], skip: &[Slot]) -> Decision {
    let inputs = WorkInputs { key: Some(KEY), ..WorkInputs::default() };
    let work = Work { inputs, attributes: labels(attributes), skip, ..Work::default() };
    policy.decide(0, &work).expect("a decision")
}

fn assert_helpers_pass_over_skipped(decider: &PolicyComponent) {
    let mut policy = decider.open(b"", 1).expect("opened");
    fill(&mut policy, &SLOTS);
    policy.patch(Feature::TotalInFlight, &[2, 7, 9], &[7, 5, 6]).expect("patched");

    let mut owners = SLOTS;
    owners.sort_by_key(|slot| Reverse(rendezvous_hash(*slot)));
    let orders =
        [("/least-loaded", [5, 7, 9, 2]), ("/lowest-score", SLOTS), ("/rendezvous", owners)];

    for (path, order) in orders {
        let attributes = [("path", path)];
        for (rank, slot) in order.into_iter().enumerate() {
            let decision = decide(&mut policy, &attributes, &order[..rank]);
            assert_eq!(decision, Decision::Endpoint(slot), "{path}");
        }
        assert_eq!(decide(&mut policy, &attributes, &SLOTS), Decision::Wait, "{path}");
    }

    let first = [("path", "/first")];
    assert_eq!(decide(&mut policy, &first, &[9]), Decision::Wait, "the first one is skipped");
    assert_eq!(decide(&mut policy, &first, &[]), Decision::Endpoint(9));
}

fn assert_sees_requests_and_responses(decider: &PolicyComponent) {
    let mut policy = decider.open(b"", 1).expect("opened");
    let wanted = policy.inputs().expect("inputs");
    assert_eq!(wanted.attributes, ["path", "body:/model"]);
    assert_eq!(wanted.recorded, ["body:/model"]);
    assert_eq!(wanted.prefix_fields, ["/tools", "/messages"]);
    assert_eq!(wanted.ignored_keys, ["cache_control"]);

    fill(&mut policy, &SLOTS);
    let rejection = |message: &str| Decision::Reject(Rejection::new(429, message, Some(2_000)));
    let small = [("body:/model", "small")];
    assert_eq!(decide(&mut policy, &small, &SLOTS), rejection("4 of 4 0 0 small"));

    let refused = Observation {
        status: Some(429),
        retry_after_ms: Some(u32::MAX),
        ..Observation::new(7, 10, Outcome::Refused)
    };
    policy.observe(&[refused]).expect("observed");
    let seen = format!("1 of 4 429 {}", u32::MAX);
    assert_eq!(decide(&mut policy, &small, &[7]), rejection(&format!("{seen} small")));

    // With one of these paddings, the message's limit falls inside a character.
    for padding in ["", "x"] {
        let long = format!("{padding}{}", "é".repeat(500));
        let decision = decide(&mut policy, &[("body:/model", long.as_str())], &[7]);
        assert_eq!(decision, rejection(&format!("{seen} {long}")));
    }
}

fn template_works(lang: &str, file: &str) {
    if !can_build(lang) {
        return;
    }

    let folder = tempfile::tempdir().expect("a folder");
    assert_selects(&build(folder.path(), lang, &[]));
    assert_passes_inputs(&build(folder.path(), lang, &[(&guest("witness").join(file), file)]));

    let decider = build(folder.path(), lang, &[(&guest("decider").join(file), file)]);
    assert_helpers_pass_over_skipped(&decider);
    assert_sees_requests_and_responses(&decider);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn c_template_selects_and_passes_inputs() {
    template_works("c", "policy.c");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn go_template_selects_and_passes_inputs() {
    template_works("go", "policy.go");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn javascript_template_selects_and_passes_inputs() {
    template_works("js", "policy.js");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn python_template_selects_and_passes_inputs() {
    template_works("python", "policy.py");
}

/// Builds a policy that keeps sessions in a `Map`, and picks `order[key % 4]` for 20,000 hashes
/// of `key_bits` bits.
fn assert_keeps_sessions(sources: &[(&Path, &str)], key_bits: u32, order: [Slot; 4]) {
    if !can_build("js") {
        return;
    }

    let folder = tempfile::tempdir().expect("a folder");
    let mut policy = build(folder.path(), "js", sources).open(b"", 1).expect("opened");
    fill(&mut policy, &SLOTS);

    let mut keys = Rng::new(1);
    for _session in 0..20_000 {
        let key = keys.next_u64() >> (64 - key_bits);
        let slot = order[usize::try_from(key % 4).expect("an index")];
        assert_eq!(policy.pick(key, 1), Ok(Some(slot)), "key {key}");
    }

    done(&folder.path().join("mine"), &["plugin", "check", "mine.wasm"]);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn javascript_keeps_exact_keys_in_a_map() {
    let source = guest("sessions/0.2.0/policy.js");
    assert_keeps_sessions(&[(&source, "policy.js")], 64, [9, 7, 5, 2]);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn javascript_project_of_the_first_interface_still_gets_numbers() {
    let source = guest("sessions/0.1.0/balancing.js");
    let wit =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../adapters/wasm/src/policy/abi/v0_1.wit");
    assert_keeps_sessions(&[(&source, "balancing.js"), (&wit, "wit/balancing.wit")], 53, SLOTS);
}
