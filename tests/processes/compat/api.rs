//! The HTTP API of a fixture's nodes, for the fixtures that record responses of API version 2.

use std::collections::BTreeMap;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;

use super::fixture::{Fixture, assert_contains};
use crate::harness::{http, until_async};

/// One node's HTTP API, in the version of the recorded responses.
pub(super) struct Api {
    pub(super) http: reqwest::Client,
    pub(super) url: String,
    token: String,
    pub(super) recorded: BTreeMap<String, Value>,
}

impl Api {
    pub(super) fn new(fixture: &Fixture, node: usize) -> Self {
        Self {
            http: http(),
            url: fixture.cluster.urls().remove(node),
            token: fixture.cluster.token().to_owned(),
            recorded: fixture.responses(),
        }
    }

    pub(super) fn request(&self, method: Method, route: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}{route}", self.url));
        request.bearer_auth(&self.token).header("quorate-api-version", "2")
    }

    /// Returns a JSON response, or the data of server-sent events as a list.
    pub(super) async fn get(&self, route: &str) -> Value {
        let body = succeed(self.request(Method::GET, route)).await;
        if route.contains("/events?") {
            body.lines().filter_map(|line| line.strip_prefix("data:")).map(parse).collect()
        } else {
            parse(&body)
        }
    }

    pub(super) async fn post(&self, route: &str, body: Value) -> Value {
        let body = succeed(self.request(Method::POST, route).json(&body)).await;
        if body.is_empty() { Value::Null } else { parse(&body) }
    }

    pub(super) async fn blob(&self, digest: &str) -> String {
        succeed(self.request(Method::GET, &format!("/v1/blobs/{digest}"))).await
    }
}

/// Returns the status and the body. Retries while the node is unavailable, as during an election.
pub(super) async fn send(request: RequestBuilder) -> (u16, String) {
    let attempt = async || {
        let response = request.try_clone().expect("a buffered body").send().await.ok();
        response.filter(|response| !response.status().is_server_error())
    };
    let response = until_async(&format!("{request:?}"), attempt).await;
    (response.status().as_u16(), response.text().await.expect("a body"))
}

pub(super) async fn succeed(request: RequestBuilder) -> String {
    let (status, body) = send(request).await;
    assert!(status < 300, "{status}: {body}");
    body
}

pub(super) fn parse(body: &str) -> Value {
    serde_json::from_str(body).expect("JSON")
}

#[track_caller]
pub(super) fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// The string at `pointer` in each item that has one.
pub(super) fn texts<'a>(list: &'a Value, pointer: &str) -> Vec<&'a str> {
    let items = list.as_array().expect("a list");
    items.iter().filter_map(|item| item.pointer(pointer)?.as_str()).collect()
}

/// Asserts that every node serves the recorded response of every route.
pub(super) async fn assert_recorded_responses(fixture: &Fixture) {
    assert_responses(fixture, &fixture.responses()).await;
}

/// Asserts that every node serves these responses. A key that is no route is skipped.
pub(super) async fn assert_responses(fixture: &Fixture, responses: &BTreeMap<String, Value>) {
    for node in 0..fixture.cluster.urls().len() {
        let api = Api::new(fixture, node);
        for (route, recorded) in responses.iter().filter(|(key, _value)| key.starts_with('/')) {
            assert_contains(&api.get(route).await, recorded, &format!("{}{route}", api.url));
        }
    }
}
