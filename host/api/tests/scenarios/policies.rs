//! Applying policies: built in, uploaded, or stored as a blob.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::ApiOptions;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::OnError;
use quorate_types::problem::ProblemKind;
use quorate_types::{Digest, Request};
use reqwest::Method;
use serde_json::json;

use crate::server::{Server, TOKEN, json as body_of, problem};
use crate::toy::FakeNode;

async fn server() -> Server {
    let component = |name: &str| (name.to_owned(), Bytes::from(format!("component {name}")));
    let builtins = BTreeMap::from(["round-robin", "load-aware"].map(component));
    let default_on_error = |component: &[u8]| {
        if component == b"by-model" { OnError::Reject } else { OnError::Fallback }
    };
    let options = ApiOptions { builtins, default_on_error, ..ApiOptions::new(TOKEN) };
    Server::with(FakeNode::default(), options).await
}

#[tokio::test]
async fn policy_applies_by_name_bytes_or_digest() {
    let server = server().await;
    let by_name = server.post("/v1/policies/balancer", &json!({ "builtin": "load-aware" })).await;
    let applied = body_of(by_name, 200).await;
    assert_eq!(applied["digest"], Digest::of(b"component load-aware").to_string());
    assert_eq!((&applied["name"], &applied["epoch"]), (&json!("load-aware"), &json!(1)));

    let path = "/v1/policies/balancer?name=mine";
    let by_bytes = server.auth(Method::POST, path).body("my component").send().await;
    let applied = body_of(by_bytes.expect("response"), 200).await;
    assert_eq!((&applied["name"], &applied["epoch"]), (&json!("mine"), &json!(2)));

    let digest = Digest::of(b"my component").to_string();
    let body = json!({ "digest": digest, "name": "again", "force": true });
    let applied = body_of(server.post("/v1/policies/balancer", &body).await, 200).await;
    assert_eq!((&applied["name"], &applied["digest"]), (&json!("again"), &json!(digest)));
    let mut now = applied;
    // One node reports its current status, and the other is unreachable.
    now["nodes"] = json!({ "1": "its component is being fetched", "2": "it does not answer" });
    assert_eq!(server.get("/v1/policies").await["policies"][0], now);
}

/// The rules and the trap limit of the latest policy that the node was asked to apply.
fn last_applied(server: &Server) -> (PolicyRules, Option<u64>) {
    let asked = server.toy.inside().asked.clone();
    let found = asked.into_iter().rev().find_map(|(mut request, _deadline)| {
        if let Request::As(_actor, inner) = request {
            request = *inner;
        }
        let Request::ApplyPolicy { rules, plan, .. } = request else { return None };
        Some((rules, plan.limits.traps))
    });
    found.expect("a policy was applied")
}

#[tokio::test]
async fn rejecting_policy_has_no_trap_limit_unless_one_is_sent() {
    let server = server().await;
    let rules = json!({ "on_error": "reject", "refused_ppm": 50_000 });
    let rejecting = PolicyRules::new(OnError::Reject, Some(50_000));

    for (plan, traps) in [
        (json!({}), None),
        (json!({ "limits": { "error_ppm": 1 } }), None),
        (json!({ "limits": { "traps": 2 } }), Some(2)),
    ] {
        let body = json!({ "builtin": "load-aware", "rules": rules, "plan": plan });
        body_of(server.post("/v1/policies/balancer", &body).await, 200).await;
        assert_eq!(last_applied(&server), (rejecting, traps), "{plan}");

        let upload = format!("POST /v1/policies/balancer?name=mine&rules={rules}&plan={plan}");
        body_of(server.send(&upload, &[], "component").await, 200).await;
        assert_eq!(last_applied(&server), (rejecting, traps), "{plan}");
    }

    server.post("/v1/policies/balancer", &json!({ "builtin": "load-aware" })).await;
    assert_eq!(last_applied(&server), (PolicyRules::default(), Some(2)));

    let misspelt = json!({ "builtin": "load-aware", "rules": { "on_eror": "reject" } });
    problem(server.post("/v1/policies/balancer", &misspelt).await, ProblemKind::Invalid).await;
}

#[tokio::test]
async fn mode_is_the_components_unless_one_is_sent() {
    let server = server().await;

    for (query, mode, traps) in [
        ("", OnError::Reject, None),
        (r#"&rules={}&plan={"limits":{"traps":2}}"#, OnError::Reject, Some(2)),
        (r#"&rules={"on_error":"fallback"}"#, OnError::Fallback, Some(2)),
    ] {
        let upload = format!("POST /v1/policies/balancer?name=mine{query}");
        body_of(server.send(&upload, &[], "by-model").await, 200).await;
        assert_eq!(last_applied(&server), (PolicyRules::new(mode, None), traps), "{query}");
    }
}

#[tokio::test]
async fn limited_token_applies_a_stored_plugin_without_listing_the_others() {
    let server = server().await;
    let stored = server.send("PUT /v1/blobs", &[], "component").await;
    assert!(stored.status().is_success());
    let digest = Digest::of(b"component").to_string();
    let release = |name: &str| json!({ "name": name, "version": "1.0.0", "publisher": "07".repeat(32), "digest": digest, "size": 9 });
    let registry = json!({ "publishers": [], "releases": [release("mine"), release("theirs")] });
    server.toy.inside().registry = Some(serde_json::from_value(registry).expect("a registry"));

    let token = json!({ "name": "ops", "role": "operator", "namespaces": ["shop"] });
    let token = body_of(server.post("/v1/tokens", &token).await, 201).await;
    let token = token["token"].as_str().expect("a secret");
    let apply = async |plugin: &str| {
        let line = "POST /v1/policies/balancer%2Fnamespace=shop";
        let body = json!({ "plugin": plugin }).to_string();
        server.send_as(token, line, &[("content-type", "application/json")], &body).await
    };

    let applied = body_of(apply("mine@1.0.0").await, 200).await;
    assert_eq!((&applied["name"], &applied["digest"]), (&json!("mine"), &json!(digest)));
    let error = problem(apply("their@1.0.0").await, ProblemKind::NotFound).await;
    assert!(!format!("{error:?}").contains("theirs"), "{error:?}");
    assert_eq!(server.send_as(token, "GET /v1/plugins", &[], "").await.status(), 403);
}

#[tokio::test]
async fn unknown_or_ambiguous_policy_is_rejected() {
    let server = server().await;
    let apply = async |body: serde_json::Value| server.post("/v1/policies/balancer", &body).await;
    let unknown = apply(json!({ "builtin": "load-awar" })).await;
    let error = problem(unknown, ProblemKind::NotFound).await;
    assert!(error.next.starts_with("did you mean `load-aware`?"), "{}", error.next);
    let absent = json!({ "digest": Digest::of(b"none").to_string(), "name": "n" });
    problem(apply(absent).await, ProblemKind::NotFound).await;
    let digest = Digest::of(b"x").to_string();
    for body in
        [json!({}), json!({ "digest": digest }), json!({ "builtin": "b", "digest": digest })]
    {
        problem(apply(body).await, ProblemKind::Invalid).await;
    }
    let nameless =
        server.auth(Method::POST, "/v1/policies/balancer").body("component").send().await;
    problem(nameless.expect("response"), ProblemKind::Invalid).await;
}

#[tokio::test]
async fn members_and_groups_are_shown() {
    let server = server().await;
    assert_eq!(server.get("/v1/members").await["members"][0]["status"], "alive");
    let group = &server.get("/v1/cluster").await["nodes"][0]["groups"][0];
    assert_eq!(group["state_digest"], Digest::of(b"state").to_string());
    assert_eq!((&group["leader"], &group["applied_index"]), (&json!(1), &json!(0)));
}
