use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_types::access::Role;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;

use super::*;
use crate::key_cache::{PAUSE, REFRESH_INTERVAL};
use crate::keys::KeySet;

/// Within the lifetime of the samples, which is from second 1,000 to second 2,000.
const NOW: Time = Time::from_millis(1_500_000);

/// A key set, and `valid` and `invalid` tokens by name. PyJWT made them all.
fn samples() -> Value {
    serde_json::from_str(include_str!("samples.json")).expect("JSON")
}

fn mapping(claim: &str) -> Mapping {
    let rules = json!([
        { "value": "staff", "role": "viewer" },
        { "value": "a", "role": "operator", "namespaces": ["a"] },
        { "value": "b", "role": "operator", "namespaces": ["b"] },
        { "value": "ops", "role": "operator" },
    ]);
    let rules = serde_json::from_value(rules).expect("rules");
    Mapping {
        name_prefix: "oidc".to_owned(),
        name_claim: "sub".to_owned(),
        claim: claim.to_owned(),
        rules,
    }
}

struct Fixture {
    verifier: Verifier,
    /// The issuer's key set. Null makes fetches fail.
    published: watch::Sender<Value>,
    fetches: Arc<AtomicU32>,
}

impl Fixture {
    async fn start() -> Self {
        let (published, document) = watch::channel(samples());
        let fetches = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&fetches);
        let keys = KeyCache::start(move || {
            counter.fetch_add(1, Ordering::Relaxed);
            ready(KeySet::parse(&document.borrow()).ok_or_else(|| "down".to_owned()))
        });
        sleep(PAUSE).await;

        let parties = Parties {
            issuer: "https://issuer.example".to_owned(),
            audience: "quorate".to_owned(),
            audience_claim: "aud".to_owned(),
        };
        let verifier =
            Verifier { trusted: vec![Trusted { parties, mapping: mapping("groups"), keys }] };
        Self { verifier, published, fetches }
    }

    fn verify(&self, token: &Value, now: Time) -> Result<(Digest, TokenInfo), JwtError> {
        self.verifier.verify(token.as_str().expect("a token"), now)
    }
}

#[tokio::test(start_paused = true)]
async fn tokens_of_another_library_are_valid_for_their_lifetime() {
    let fixture = Fixture::start().await;
    for (name, token) in samples()["valid"].as_object().expect("tokens") {
        let (_key, holder) = fixture.verify(token, NOW).expect(name);
        assert_eq!((holder.name.as_str(), holder.role), ("oidc:ada", Role::Viewer));

        for (second, is_valid) in [(939, false), (940, true), (1_999, true), (2_000, false)] {
            let result = fixture.verify(token, Time::from_millis(second * 1_000));
            assert_eq!(result.is_ok(), is_valid, "{name} at {second}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_tokens_are_refused() {
    let fixture = Fixture::start().await;
    for (name, token) in samples()["invalid"].as_object().expect("tokens") {
        let result = fixture.verify(token, NOW);
        assert!(matches!(result, Err(JwtError::Invalid(_) | JwtError::UnknownKey)), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn keys_outlast_an_outage_but_not_their_withdrawal() {
    let fixture = Fixture::start().await;
    let token = &samples()["valid"]["RS256"];

    fixture.published.send_replace(Value::Null);
    let refresh = || fixture.verifier.refresh(token.as_str().expect("a token"));
    let fault = refresh().await.expect_err("an outage");
    assert_eq!(fixture.verifier.faults(), [fault]);
    sleep(10 * REFRESH_INTERVAL).await;
    let (key, _holder) = fixture.verify(token, NOW).expect("a cached key");

    fixture.published.send_replace(json!({ "keys": [] }));
    sleep(REFRESH_INTERVAL).await;
    assert!(!fixture.verifier.has_key(&key));
    assert_eq!(fixture.verify(token, NOW), Err(JwtError::UnknownKey));

    // A key that appears just after a fetch is awaited.
    sleep(PAUSE / 2).await;
    fixture.published.send_replace(samples());
    assert_eq!(refresh().await, Ok(()));
    assert_eq!(fixture.verifier.faults(), []);
    assert!(fixture.verifier.has_key(&key));
}

#[tokio::test(start_paused = true)]
async fn unknown_keys_cause_one_fetch_per_pause() {
    let fixture = Fixture::start().await;
    let token = &samples()["invalid"]["unknown key"];

    for document in [samples(), Value::Null] {
        fixture.published.send_replace(document);
        fixture.fetches.store(0, Ordering::Relaxed);
        for _request in 0..500 {
            assert_eq!(fixture.verify(token, NOW), Err(JwtError::UnknownKey));
            sleep(PAUSE / 100).await;
        }
        assert!((4..=6).contains(&fixture.fetches.load(Ordering::Relaxed)));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_issuer_ends_a_wait() {
    let cache = KeyCache::start(pending);
    assert_eq!(tokio::time::timeout(Duration::from_secs(6), cache.refresh()).await, Ok(false));
}

#[test]
fn highest_role_applies_only_in_its_own_namespaces() {
    for (groups, expected) in [
        (json!("staff"), json!(["viewer", []])),
        (json!(["staff", "a"]), json!(["operator", ["a"]])),
        (json!(["b", 7, "a"]), json!(["operator", ["a", "b"]])),
        (json!(["a", "ops"]), json!(["operator", []])),
        (json!(["Staff", "admin", "staff ops"]), Value::Null),
        (Value::Null, Value::Null),
    ] {
        let claims = json!({ "https://example.org/groups": groups, "realm": { "roles": groups } });
        for claim in ["https://example.org/groups", "/realm/roles"] {
            assert_eq!(json!(mapping(claim).rights("ada", &claims).ok()), expected, "{groups}");
        }
    }
}

#[test]
fn rule_matches_words_and_globs_only_on_request() {
    for (matching, value, claim, expected) in [
        (None, "x", "openid x", false),
        (None, "refs/tags/*", "refs/tags/v1", false),
        (None, "refs/tags/*", "refs/tags/*", true),
        (Some("word"), "x", "openid x", true),
        (Some("word"), "x", "openid xy", false),
        (Some("word"), "*", "openid", false),
        (Some("glob"), "refs/tags/*", "refs/tags/app/v1", true),
        (Some("glob"), "refs/tags/*", "refs/heads/refs/tags/v1", false),
        (Some("glob"), "*@example.org", "ada@example.org.test", false),
        (Some("glob"), "a*b*b", "a-b-b-b", true),
        (Some("glob"), "a*b*b", "ab", false),
        (Some("glob"), "a*a", "a", false),
        (Some("glob"), "a", "ab", false),
    ] {
        let mut rule = json!({ "value": value, "role": "viewer" });
        if let Some(matching) = matching {
            rule["match"] = json!(matching);
        }
        let rules = vec![serde_json::from_value(rule).expect("a rule")];
        let mapping = Mapping { rules, ..mapping("it") };

        for claims in [json!({ "it": claim }), json!({ "it": [7, claim] })] {
            assert_eq!(mapping.rights("ada", &claims).is_ok(), expected, "{value} {claims}");
        }
    }
}

#[test]
fn unverified_email_gives_no_role() {
    for (flag, is_valid) in [(json!(true), true), (json!(false), false), (json!("false"), false)] {
        let claims = json!({ "email": "staff", "email_verified": flag });
        assert_eq!(mapping("email").rights("ada", &claims).is_ok(), is_valid, "{flag}");
    }
}

#[test]
fn issuer_needs_https_off_loopback() {
    for (url, is_valid) in [
        ("https://issuer.example/realm/", true),
        ("http://localhost:5556", true),
        ("http://[::1]:5556", true),
        ("http://localhost.example", false),
        ("issuer.example", false),
        ("https://user:password@issuer.example", false),
        ("https://issuer.example/.well-known/openid-configuration", false),
    ] {
        let issuer = Issuer { url: url.to_owned(), ..Issuer::default() };
        assert_eq!(issuer.check_url().is_ok(), is_valid, "{url}");
    }
}
