//! The policy of `plugins/examples/by-model` is short, and decides alike, in five languages. The
//! components run under the fuel limits of a node.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorate_policy::{Balancer as _, Decision, Feature, Slot, Work};
use quorate_types::member::Labels;
use quorate_types::routing::{EndpointDetails, EndpointIdentity};
use quorate_wasm::{ComponentBalancer, PolicyComponent};

use super::balancers::{build, fill, id_of, labels};
use super::{can_build, copy, done};

const LINES_MAX: usize = 30;
const SERVERS: Slot = 100;

const LLAMA: &str = "meta-llama/Llama-3.1-8B";

/// Servers 0 and 1 have Llama, and all but server 0 have two other models.
fn server(slot: Slot) -> (Slot, EndpointDetails) {
    let models = match slot {
        0 => LLAMA.to_owned(),
        1 => format!("small,{LLAMA},large"),
        _ => "small,large".to_owned(),
    };
    let identity = EndpointIdentity {
        id: id_of(slot),
        name: format!("gpu-{slot}"),
        labels: labels(&[("model", models.as_str())]),
        node_labels: Labels::new(),
    };
    (slot, EndpointDetails { identity: Arc::new(identity), metrics: None })
}

fn route(policy: &mut ComponentBalancer, model: &str, skip: &[Slot]) -> Decision {
    let work = Work { attributes: labels(&[("body:/model", model)]), skip, ..Work::default() };
    policy.decide(0, &work).expect("a decision")
}

const fn rejected_with(decision: &Decision) -> Option<u16> {
    match decision {
        Decision::Reject(rejection) => Some(rejection.status),
        Decision::Endpoint(_) | Decision::Wait => None,
    }
}

fn assert_routes(example: &PolicyComponent) {
    let slots: Vec<Slot> = (0..SERVERS).collect();
    let servers: Vec<_> = (0..SERVERS).map(server).collect();
    let mut policy = example.open(b"", 1).expect("opened");
    fill(&mut policy, &slots);
    policy.set_details(&servers);
    policy.patch(Feature::TotalInFlight, &[0, 50], &[6, 3]).expect("patched");

    assert_eq!(route(&mut policy, "large", &[]), Decision::Endpoint(50));
    assert_eq!(route(&mut policy, LLAMA, &[]), Decision::Endpoint(1));
    assert_eq!(route(&mut policy, LLAMA, &[1]), Decision::Endpoint(0));
    assert_eq!(route(&mut policy, LLAMA, &[0, 1]), Decision::Wait);

    for unknown in ["absent", "meta-llama", "small,large"] {
        assert_eq!(rejected_with(&route(&mut policy, unknown, &[])), Some(404), "{unknown}");
    }
    let while_busy = route(&mut policy, "absent", &slots);
    assert_eq!(rejected_with(&while_busy), Some(404));

    let without_model = policy.decide(0, &Work::default()).expect("a decision");
    assert_eq!(rejected_with(&without_model), Some(400));

    let with_nul = route(&mut policy, "small\0x", &[]);
    assert!(rejected_with(&with_nul).is_some(), "a NUL does not end the name: {with_nul:?}");
}

fn routes_by_model(lang: &str, file: &str) {
    if !can_build(lang) {
        return;
    }

    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../plugins/examples/by-model");
    let example = example.join(lang);
    let lines = fs::read_to_string(example.join(file)).expect("a source").lines().count();
    assert!(lines <= LINES_MAX, "{file} has {lines} lines");

    let folder = tempfile::tempdir().expect("a folder");
    done(folder.path(), &["plugin", "new", "mine", "--lang", lang]);
    let dir = folder.path().join("mine");
    // The Rust example's manifest works only in the repository's workspace.
    let sources = if lang == "rust" { "src" } else { "." };
    copy(&example.join(sources), &dir.join(sources));
    done(&dir, &["plugin", "test"]);

    assert_routes(&build(folder.path(), lang, &[]));
    done(&dir, &["plugin", "check", "mine.wasm"]);
}

#[test]
#[ignore = "soak suite: toolchains"]
fn rust_routes_by_model() {
    routes_by_model("rust", "src/lib.rs");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn c_routes_by_model() {
    routes_by_model("c", "policy.c");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn go_routes_by_model() {
    routes_by_model("go", "policy.go");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn javascript_routes_by_model() {
    routes_by_model("js", "policy.js");
}

#[test]
#[ignore = "soak suite: toolchains"]
fn python_routes_by_model() {
    routes_by_model("python", "policy.py");
}
