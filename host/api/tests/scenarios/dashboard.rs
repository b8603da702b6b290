//! The dashboard's files and `/v1/whoami`. `tests/browser/` tests the pages themselves.

use std::fs;
use std::path::Path;

use quorate_types::problem::ProblemKind;
use reqwest::Method;
use serde_json::json;

use crate::server::{Server, json as body_of, problem};

#[tokio::test]
async fn every_file_is_served_without_a_token_under_a_strict_policy() {
    let server = Server::open().await;
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut bytes = 0;
    for folder in ["ui", "ui/pages"] {
        for entry in fs::read_dir(root.join(folder)).expect("a folder") {
            let entry = entry.expect("an entry");
            if entry.path().is_dir() {
                continue;
            }
            let path = format!("/{folder}/{}", entry.file_name().display());
            let response = server.anon(Method::GET, &path).send().await.expect("response");
            assert_eq!(response.status(), 200, "{path} is missing from FILES in src/ui.rs");
            let policy = response.headers()["content-security-policy"].to_str().expect("text");
            assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
            assert!(!policy.contains("unsafe"), "{policy}");
            let text = response.text().await.expect("a body");
            assert_eq!(text, fs::read_to_string(entry.path()).expect("text"), "{path}");
            bytes += text.len();
        }
    }
    assert!((1..300_000).contains(&bytes), "the dashboard has {bytes} bytes");
}

#[tokio::test]
async fn dashboard_redirects_to_its_page_and_exposes_nothing_else() {
    let server = Server::open().await;
    let page = server.anon(Method::GET, "/ui").send().await.expect("response");
    assert_eq!(page.url().path(), "/ui/");
    assert_eq!(page.headers()["content-type"], "text/html; charset=utf-8");
    for (method, path, kind) in [
        (Method::GET, "/ui/missing.js", ProblemKind::NotFound),
        (Method::GET, "/ui/..%2FCargo.toml", ProblemKind::NotFound),
        (Method::POST, "/ui/", ProblemKind::MethodNotAllowed),
        (Method::GET, "/uix", ProblemKind::Unauthorized),
        (Method::GET, "/v1/whoami", ProblemKind::Unauthorized),
    ] {
        problem(server.anon(method, path).send().await.expect("response"), kind).await;
    }
}

#[tokio::test]
async fn whoami_reports_the_role_and_namespaces_of_the_token() {
    let server = Server::open().await;
    let admin = json!({ "name": "admin", "role": "admin", "namespaces": [] });
    assert_eq!(server.get("/v1/whoami").await, admin);

    let reader = json!({ "name": "reader", "role": "viewer", "namespaces": ["team"] });
    let issued = body_of(server.post("/v1/tokens", &reader).await, 201).await;
    let token = issued["token"].as_str().expect("a secret");
    assert_eq!(body_of(server.send_as(token, "GET /v1/whoami", &[], "").await, 200).await, reader);
}
