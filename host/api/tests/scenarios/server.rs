//! A test server over the in-memory node, and helpers for plain HTTP.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::{ApiOptions, ServeError, serve};
use quorate_types::problem::{Problem, ProblemKind};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::toy::FakeNode;

pub(crate) const TOKEN: &str = "open sesame";

pub(crate) struct Server {
    pub(crate) toy: FakeNode,
    pub(crate) url: String,
    stop: Option<oneshot::Sender<()>>,
    serving: JoinHandle<Result<(), ServeError>>,
    pub(crate) http: reqwest::Client,
}

impl Server {
    pub(crate) async fn open() -> Self {
        Self::with(FakeNode::default(), ApiOptions::new(TOKEN)).await
    }

    pub(crate) async fn with(toy: FakeNode, options: ApiOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let (stop, stopped) = oneshot::channel::<()>();
        let node = Arc::new(toy.clone());
        let over = Box::pin(async {
            stopped.await.ok();
        });
        let serving = tokio::spawn(serve(listener, node, options, over));
        // Some tests open hundreds of servers, and loading the system's roots would dominate them.
        let http =
            reqwest::Client::builder().tls_certs_only([]).no_proxy().build().expect("a client");
        Self { toy, url, stop: Some(stop), serving, http }
    }

    pub(crate) fn anon(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.url))
    }

    pub(crate) fn auth(&self, method: Method, path: &str) -> RequestBuilder {
        self.anon(method, path).bearer_auth(TOKEN)
    }

    /// GETs `path` and returns the JSON of a 200 response.
    pub(crate) async fn get(&self, path: &str) -> Value {
        json(self.auth(Method::GET, path).send().await.expect("response"), 200).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> Response {
        self.auth(Method::POST, path).json(body).send().await.expect("response")
    }

    /// Registers an external worker.
    pub(crate) async fn register(&self, name: &str, capabilities: &[&str], slots: u32) -> Value {
        let worker =
            serde_json::json!({ "name": name, "capabilities": capabilities, "slots": slots });
        json(self.post("/v1/agents", &worker).await, 201).await
    }

    /// Sends `METHOD PATH` with these headers and this body.
    pub(crate) async fn send(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Response {
        self.send_as(TOKEN, line, headers, body).await
    }

    pub(crate) async fn send_as(
        &self,
        token: &str,
        line: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let request = self
            .anon(method.parse().expect("a method"), path)
            .bearer_auth(token)
            .body(body.to_owned());
        let request = headers.iter().fold(request, |all, (name, value)| all.header(*name, *value));
        let response = request.send().await.expect("response");
        if !path.starts_with("/v1/tasks:wait") {
            return response;
        }

        // A wait asks the node after its headers, so only its end shows all of its requests.
        let mut whole = axum::http::Response::new(Vec::new());
        *whole.status_mut() = response.status();
        *whole.headers_mut() = response.headers().clone();
        *whole.body_mut() = response.bytes().await.expect("a body").into();
        whole.into()
    }

    pub(crate) async fn close(mut self) {
        drop(self.stop.take());
        let closed = tokio::time::timeout(Duration::from_secs(60), self.serving).await;
        closed.expect("closed in time").expect("no panic").expect("no error");
    }
}

pub(crate) async fn json(response: Response, status: u16) -> Value {
    let got = response.status().as_u16();
    let text = response.text().await.expect("a body");
    assert_eq!(got, status, "{text}");
    serde_json::from_str(&text).expect("JSON")
}

/// Asserts that the response is a well-formed problem of this kind, and returns it.
pub(crate) async fn problem(response: Response, kind: ProblemKind) -> Problem {
    let status = response.status().as_u16();
    let trace = response.headers()["quorate-trace"].to_str().expect("text").to_owned();
    assert_eq!(response.headers()["content-type"], "application/problem+json");
    let problem: Problem = response.json().await.expect("a problem");
    assert_eq!(problem.kind, kind, "{problem:?}");
    assert_eq!(problem.status, status, "the body repeats the status");
    assert_eq!(problem.trace.map(|trace| trace.to_string()), Some(trace));
    assert!(!problem.next.is_empty(), "{problem:?} has no next step");
    problem
}

/// Reads server-sent events as (id, event, data).
pub(crate) struct SseReader {
    response: Response,
    text: String,
}

impl SseReader {
    pub(crate) fn of(response: Response) -> Self {
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Self { response, text: String::new() }
    }

    pub(crate) async fn next(&mut self) -> Option<(String, String, Value)> {
        loop {
            if let Some((frame, rest)) = self.text.split_once("\n\n") {
                let field = |name: &str| {
                    let line = frame.lines().find_map(|line| line.strip_prefix(name));
                    line.map_or(String::new(), |value| value.trim_start().to_owned())
                };
                let (id, event, data) = (field("id:"), field("event:"), field("data:"));
                self.text = rest.to_owned();
                if !data.is_empty() {
                    return Some((id, event, serde_json::from_str(&data).expect("JSON")));
                }
                continue;
            }
            let chunk = self.response.chunk().await.expect("an orderly stream")?;
            self.text.push_str(std::str::from_utf8(&chunk).expect("text in whole letters"));
        }
    }
}
