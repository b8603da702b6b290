//! The policy state that the released version saved is still readable.

use quorate_types::{Digest, Requirements};

use crate::policy_state::PolicyStates;

/// The SHA-256 of the content, then the content.
const FILE: &[u8] = include_bytes!("../../../../../../tests/fixtures/v1/policy-state");

#[test]
fn released_policy_state_is_restored() {
    let (digest, content) = FILE.split_at(32);
    assert_eq!(digest, Digest::of(content).0);
    let states = PolicyStates::decode(content).expect("policy state");
    assert_eq!(states.encode(), content);

    let capabilities = vec!["echo".to_owned()].into();
    let pool =
        Requirements { namespace: "default".into(), capabilities, ..Requirements::default() };
    let saved = states.get(&pool).expect("the pool that served the calls");
    assert_eq!(saved.assignments.len(), 3, "one agent per node");
    assert!(saved.state.applied >= 900, "{} observations", saved.state.applied);
    assert_eq!(saved.state.schema, 0x514c_0001, "the state of `q-learning`");
}
