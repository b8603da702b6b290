//! HTTP requests that are passed through to a `wasi:http` handler.

use std::sync::Arc;

use bytes::Bytes;
use quorate_types::passthrough::{RequestHead, ResponseHead};
use quorate_types::progress::AgentUpdate;
use quorate_types::{Digest, Payload};
use quorate_wasm::{AgentFault, Grants, Work};

use crate::agents::work;
use crate::guests::wasi::Probe;
use crate::wasi::{HOST, Node, run_listening};

fn request(method: &str, path: &str, body: &'static str) -> Work {
    let head = RequestHead::new(method.to_owned(), path.to_owned(), None, Vec::new());
    Work { http: Some(Box::new(head)), ..work(body) }
}

/// Also checks that a body comes after exactly one head.
async fn send(probe: Probe, request: Work) -> Result<(ResponseHead, Bytes), AgentFault> {
    let component = HOST.admit(&probe.bytes(), Grants::ALL).unwrap();
    let mut instance = component.start(Arc::new(Node::default()), 7);
    let (result, updates) = run_listening(&mut instance, request).await;
    let (Payload::Inline(rest), [AgentUpdate::Head(head), parts @ ..]) = (result?, &updates[..])
    else {
        panic!("no head");
    };

    let parts = parts.iter().map(|update| {
        let AgentUpdate::Part(part) = update else { panic!("{update:?}") };
        part.clone()
    });
    Ok((head.clone(), parts.chain([rest]).collect::<Vec<_>>().concat().into()))
}

fn values<'a>(head: &'a ResponseHead, name: &str) -> Vec<&'a str> {
    head.headers.iter().filter(|header| header.0 == name).map(|header| &*header.1).collect()
}

#[tokio::test]
async fn request_arrives_as_it_was_sent() {
    let mut patch = request("PATCH", "/echo/a%2Fb", "");
    patch.input = Payload::Blob { digest: Digest::default(), size: 2 << 20 };
    let sent = patch.http.as_mut().unwrap();
    sent.query = Some("q=1&r=%20".to_owned());
    sent.headers = [("x-a", "1"), ("x-a", "caf\u{e9}")].map(|(n, v)| (n.into(), v.into())).into();

    let (head, body) = send(Probe::Handler, patch).await.unwrap();
    assert_eq!(body, "Method::Patch /echo/a%2Fb?q=1&r=%20 2097152");
    assert_eq!(values(&head, "echo-x-a"), ["1", "caf\u{e9}"]);
    assert_eq!(values(&head, "echo-content-length"), ["2097152"]);
    assert_eq!(values(&head, "echo-quorate-work-id"), ["w1"]);
    assert_eq!(values(&head, "echo-content-type"), [""; 0], "the caller sent none");

    let (head, body) = send(Probe::Handler, request("HEAD", "/echo", "")).await.unwrap();
    assert_eq!((values(&head, "content-length"), &*body), (vec!["20"], &b""[..]));

    let (_head, body) = send(Probe::Handler, request("POST", "", "request")).await.unwrap();
    assert_eq!(body, "/  w1", "an empty path is the root");
}

#[tokio::test]
async fn every_status_is_a_response() {
    for (input, status) in [("status 404", 404), ("status 429", 429), ("status 500", 500)] {
        let (head, body) = send(Probe::Handler, request("POST", "/", input)).await.unwrap();
        assert_eq!((head.status, values(&head, "retry-after")), (status, vec!["7"]));
        assert_eq!(body, input.to_uppercase());
    }
}

#[tokio::test]
async fn body_may_exceed_the_limit_of_a_result() {
    let (_head, body) = send(Probe::Handler, request("POST", "/", "stream 65")).await.unwrap();
    assert_eq!(body.len(), 65 << 20);
}

#[tokio::test]
async fn incomplete_response_is_an_error() {
    for (input, fragment) in [
        ("silent", "without finishing its response"),
        ("leak body", "without finishing its response"),
        ("cut", "the response is incomplete"),
        ("trap in body", "trapped after half"),
        ("panic early", "early"),
        ("status 101", "must be from 200 to 599"),
    ] {
        let fault = send(Probe::Handler, request("POST", "/", input)).await.unwrap_err();
        assert!(fault.to_string().contains(fragment), "{input}: {fault}");
    }
}

#[tokio::test]
async fn other_shapes_refuse_a_request() {
    let fault = send(Probe::Command, request("GET", "/", "")).await.unwrap_err();
    assert!(fault.to_string().contains("only a `wasi:http` handler"), "{fault}");
}
