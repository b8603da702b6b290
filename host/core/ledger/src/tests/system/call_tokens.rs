//! Tokens that may only call some capabilities.

use std::collections::BTreeSet;

use quorate_types::RequestError;
use quorate_types::access::{AccessChange, NewToken, Role, hash_call_secret, hash_secret};

use crate::tests::fixture::World;
use crate::{ClusterCommand, SystemCommand};

const SECRET: &[u8] = b"secret";

fn access(change: AccessChange) -> SystemCommand {
    SystemCommand::Cluster(ClusterCommand::ChangeAccess(change))
}

pub(in crate::tests) fn create(capabilities: BTreeSet<String>) -> SystemCommand {
    let token = NewToken {
        name: "chat".to_owned(),
        role: Role::Viewer,
        namespaces: BTreeSet::new(),
        ttl_ms: None,
        hash: hash_call_secret(SECRET),
    };
    access(AccessChange::CreateCallToken(token, capabilities))
}

pub(in crate::tests) fn models(count: usize) -> BTreeSet<String> {
    (0..count).map(|number| format!("model-{number}")).collect()
}

#[test]
fn call_token_keeps_its_capabilities_until_it_is_revoked() {
    let mut world = World::new();
    for invalid in [models(0), models(17), [String::new()].into()] {
        assert!(matches!(world.refusal(create(invalid)), RequestError::Invalid(_)));
    }

    let hash = hash_call_secret(SECRET);
    world.outcome(create(models(16)));
    assert_eq!(world.ledger.token_capabilities(&hash).as_deref(), Some(&models(16)));
    assert_eq!(world.ledger.access_list().call_tokens["chat"], models(16));
    assert_eq!(world.ledger.token(&hash_secret(SECRET)), None, "older code must miss it");

    world.outcome(access(AccessChange::RevokeToken("chat".to_owned())));
    assert_eq!(world.ledger.token_capabilities(&hash), None);
}
