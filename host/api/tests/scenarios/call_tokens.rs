//! Credentials of applications that only call agents.

use quorate_types::access::hash_secret;
use quorate_types::problem::ProblemKind;
use reqwest::Method;
use serde_json::json;

use crate::server::{Server, TOKEN, json as body_of, problem};
use crate::walks::routes;

async fn issue(server: &Server, namespaces: &[&str]) -> String {
    let body = json!({ "name": "chat", "call_only": ["echo", "llm"], "namespaces": namespaces });
    let created = body_of(server.post("/v1/tokens", &body).await, 201).await;
    assert_eq!(created["call_only"], body["call_only"]);
    created["token"].as_str().expect("a secret").to_owned()
}

#[tokio::test]
async fn call_token_reaches_only_calls_and_whoami() {
    let server = Server::open().await;
    let token = issue(&server, &[]).await;
    let ordinary_hash = hash_secret(token.as_bytes());
    let has_role = server.toy.inside().api_tokens.contains_key(&ordinary_hash);
    assert!(!has_role, "older code must miss it");

    let mut admitted = Vec::new();
    for route in routes(&server).await.iter().filter(|route| route.role.is_some()) {
        let (line, body) = route.sample("");
        if server.send_as(&token, &line, &[], &body).await.status() != 403 {
            admitted.push(route.name());
        }
    }
    admitted.retain(|name| name != "POST /v1/call/{capability}");
    assert_eq!(admitted, ["GET /v1/whoami"]);
    assert_eq!(server.send_as(&token, "POST /mcp", &[], "").await.status(), 403);

    let caller = body_of(server.send_as(&token, "GET /v1/whoami", &[], "").await, 200).await;
    assert_eq!(caller["call_only"], json!(["echo", "llm"]));

    assert_eq!(server.send_as(&token, "POST /v1/call/echo", &[], "hi").await.status(), 200);
    server.toy.inside().api_tokens.clear();
    assert_eq!(server.send_as(&token, "POST /v1/call/echo", &[], "hi").await.status(), 401);
}

#[tokio::test]
async fn call_token_stays_within_its_capabilities_and_namespaces() {
    let server = Server::open().await;
    let token = issue(&server, &["team"]).await;

    for line in [
        "POST /v1/call/letters?namespace=team",
        "POST /v1/call/echo?namespace=team&capability=letters",
        "POST /v1/call/echo?namespace=other",
        "GET /v1/http/letters/echo",
        "GET /v1/http/echo%2Fx/",
    ] {
        problem(server.send_as(&token, line, &[], "").await, ProblemKind::Forbidden).await;
    }
    assert!(server.toy.inside().calls.is_empty());

    for line in ["POST /v1/call/echo?namespace=team&capability=llm", "GET /v1/http/llm/models"] {
        server.send_as(&token, line, &[], "").await;
        let call = server.toy.inside().calls.pop().expect(line);
        assert_eq!(call.namespace, "team");
    }
}

#[tokio::test]
async fn call_token_has_no_other_rights() {
    let server = Server::open().await;
    for body in [
        json!({ "name": "a", "call_only": [] }),
        json!({ "name": "a", "call_only": ["llm"], "role": "worker" }),
        json!({ "name": "a", "call_only": ["llm"], "backup_only": true }),
    ] {
        problem(server.post("/v1/tokens", &body).await, ProblemKind::Invalid).await;
    }
}

#[tokio::test]
async fn api_key_authenticates_only_passthrough_and_is_withheld() {
    let server = Server::open().await;
    let token = issue(&server, &[]).await;

    for name in ["x-api-key", "api-key"] {
        let request = server.anon(Method::GET, "/v1/http/llm/models");
        let request = request.header(name, &token).header("x-copy", &token).header("x-kept", "1");
        request.send().await.expect("response");
        let call = format!("{:?}", server.toy.inside().calls.pop().expect(name).http);
        assert!(!call.contains(&token) && !call.contains(name), "{call}");

        for request in [
            server.anon(Method::GET, "/v1/whoami").header(name, TOKEN),
            server.anon(Method::POST, "/v1/call/echo").header(name, TOKEN),
            server.anon(Method::GET, "/v1/http/llm/").header(name, "wrong"),
            server.anon(Method::GET, "/v1/http/llm/").header(name, TOKEN).bearer_auth("wrong"),
        ] {
            assert_eq!(request.send().await.expect("response").status(), 401, "{name}");
        }
    }
}
