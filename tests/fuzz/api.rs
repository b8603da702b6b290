//! Fuzzes the routes under `/v1` with a sequence of requests. Each has the lines `METHOD PATH` and
//! `NAME: VALUE`, an empty line and a body. The server never blames itself, and explains each error.

#![no_main]

mod corpus;
mod server;

use std::fs;

use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use libfuzzer_sys::fuzz_target;
use quorate_types::TaskId;
use serde_json::Value;

use self::server::{SERVER, WAIT_MAX};

const METHODS: [&str; 4] = ["GET", "PUT", "POST", "DELETE"];
/// The starts of the headers that the API reads. Others could break the connection itself.
const HEADERS: [&str; 7] =
    ["quorate-", "idempotency-key", "if-", "last-event-id", "traceparent", "accept", "range"];

/// Seeds the requests of the surface scripts, which use every route, parameter and field.
fn seed() {
    for folder in ["cluster", "soak"] {
        let folder = format!("{}/../fixtures/surface/{folder}", env!("CARGO_MANIFEST_DIR"));
        for file in fs::read_dir(folder).expect("the scripts") {
            let script = fs::read_to_string(file.expect("a file").path()).expect("a script");
            let script = fill_variables(&script).replace("\n  ", "\t");
            let requests: Vec<_> = script.lines().filter_map(request_of_step).collect();
            requests.chunks(2).for_each(|two| corpus::seed(&corpus::join(two)));
        }
    }
}

fn fill_variables(script: &str) -> String {
    let script = script.replace("$task", &TaskId::new(0, 1).to_string());
    let is_name = |c: char| c.is_ascii_lowercase() || c == '_';
    Vec::from_iter(script.split('$').map(|part| part.trim_start_matches(is_name))).join("1")
}

/// Tabs separate a step from its options.
fn request_of_step(step: &str) -> Option<String> {
    let mut parts = step.split('\t');
    let mut words = parts.next()?.splitn(4, ' ').skip(1);
    let method = words.next().filter(|word| METHODS.contains(word))?;

    let mut request = format!("{method} {}\n", words.next()?);
    for header in parts.filter_map(|option| option.strip_prefix("header ")) {
        request.extend([header, "\n"]);
    }
    request.extend(["\n", words.next().unwrap_or_default()]);
    Some(request)
}

fn parse(request: &[u8]) -> Option<(Builder, &[u8])> {
    let end = request.windows(2).position(|two| two == b"\n\n")?;
    let mut lines = str::from_utf8(&request[..end]).ok()?.lines();
    let (method, path) = lines.next()?.split_once(' ')?;
    if !METHODS.contains(&method) || !path.starts_with("/v1") || path.len() > 4_096 {
        return None;
    }

    let mut head = Request::builder().method(method).uri(path);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")).take(8) {
        if HEADERS.iter().any(|start| name.to_ascii_lowercase().starts_with(start)) {
            head = head.header(name, value);
        }
    }
    // A builder that was given an invalid part has no headers.
    head.headers_ref().is_some().then_some((head, &request[end + 2..]))
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    let mut server = SERVER.lock();
    server.reset();
    for (head, body) in corpus::split(bytes).filter_map(parse).take(4) {
        let Some((status, body)) = server.send(head, body, WAIT_MAX) else { continue };
        assert_ne!(status, StatusCode::INTERNAL_SERVER_ERROR, "{body:?}");
        if status.as_u16() >= 400 {
            let problem: Value = serde_json::from_slice(&body).expect("JSON");
            assert!(problem["detail"].is_string(), "{status}: {problem}");
        }
    }
});
