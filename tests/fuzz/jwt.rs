//! Fuzzes signed credentials: the tokens, key sets and claims of an OpenID issuer, and tickets.

#![no_main]
#![allow(dead_code, reason = "the verifier uses the rest of its modules")]

#[path = "../../host/adapters/oidc/src/claims.rs"]
mod claims;
mod corpus;
#[path = "../../host/adapters/oidc/src/keys.rs"]
mod keys;
mod ticket;

use std::sync::LazyLock;

use jsonwebtoken::dangerous::insecure_decode;
use libfuzzer_sys::fuzz_target;
use quorate_types::Time;
use quorate_types::access::Role;
use quorate_types::jwt::JwtError;
use serde_json::{Value, json};

use self::claims::{Mapping, Matching, Parties, Rule};
use self::keys::KeySet;

/// Within the lifetime of the samples.
const NOW: Time = Time::from_millis(1_500_000);

static SAMPLES: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../host/adapters/oidc/src/samples.json")).expect("JSON")
});
static KEYS: LazyLock<KeySet> = LazyLock::new(|| KeySet::parse(&SAMPLES).expect("a key set"));

fn invalid(reason: impl Into<String>) -> JwtError {
    JwtError::Invalid(reason.into())
}

fn sample_tokens() -> impl Iterator<Item = &'static str> {
    let tokens = |kind| SAMPLES[kind].as_object().expect("tokens").values();
    tokens("valid").chain(tokens("invalid")).filter_map(Value::as_str)
}

fn seed() {
    for token in sample_tokens() {
        corpus::seed(token.as_bytes());
        if let Ok(decoded) = insecure_decode::<Value>(token) {
            corpus::seed(decoded.claims.to_string().as_bytes());
        }
    }
    for key in SAMPLES["keys"].as_array().expect("keys") {
        corpus::seed(json!({ "keys": [key] }).to_string().as_bytes());
    }
    ticket::seed();
}

/// Only the samples were ever signed.
fn check_token(keys: &KeySet, token: &str) {
    let Ok(unverified) = insecure_decode::<Value>(token) else { return };
    let Ok((fingerprint, claims)) = keys.verify(token, &unverified.header) else { return };

    assert!(sample_tokens().any(|sample| sample == token), "a forged token");
    assert!(keys.contains(&fingerprint));
    // The verifier checks the issuer and the lifetime before the signature.
    assert_eq!(claims, unverified.claims);
}

fn check_claims(claims: &Value) {
    let text = claims.to_string();
    let parties = Parties {
        issuer: "https://issuer.example".to_owned(),
        audience: "quorate".to_owned(),
        audience_claim: "aud".to_owned(),
    };
    if parties.are_named_in(claims) {
        assert!(
            text.contains(r#""iss":"https://issuer.example""#) && text.contains(r#""quorate""#)
        );
    }
    if let Ok(expires) = claims::check_lifetime(claims, NOW) {
        assert!(expires > NOW && claims["exp"].is_number());
    }

    let namespaces = ["team".to_owned()].into();
    let rule = Rule {
        value: "staff".to_owned(),
        matching: Matching::Exact,
        role: Role::Viewer,
        namespaces,
    };
    let rules = vec![rule.clone()];
    let mapping = Mapping {
        name_prefix: "oidc".to_owned(),
        name_claim: "sub".to_owned(),
        claim: "/groups".to_owned(),
        rules,
    };
    let Ok(name) = mapping.name(claims) else { return };
    assert!(!name.contains(char::is_control), "{name:?} could forge a line of the audit log");
    if let Ok(rights) = mapping.rights(&name, claims) {
        assert!(text.contains(r#""staff""#));
        assert_eq!(rights, (rule.role, rule.namespaces));
    }
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    ticket::check(bytes);
    check_token(&KEYS, &String::from_utf8_lossy(bytes));

    let Ok(document) = serde_json::from_slice(bytes) else { return };
    check_claims(&document);
    if let Some(keys) = KeySet::parse(&document) {
        sample_tokens().for_each(|token| check_token(&keys, token));
    }
});
