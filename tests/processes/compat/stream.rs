//! Every frame of the client stream keeps the encoding of its frozen sample.

use std::fmt::Debug;

use bytes::BytesMut;
use quorate_types::cbor;
use quorate_types::http::{CallReport, Exchange, Exchanged, TaskReport};
use quorate_types::kv::{Change, Changes, KvEvent, KvWatch, LockKind, WatchTarget};
use quorate_types::passthrough::{RequestHead, ResponseHead};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::Consistency;
use quorate_types::stream_protocol::{
    CallOutput, ClientFrame, HEARTBEAT, PATH, PROTOCOL, ProxyAnswer, ProxyRequest, ServerFrame,
    put_frame, take_frame,
};
use quorate_types::swarm::{BroadcastReport, Envelope, Gather, Recipients};
use quorate_types::view::CallSpec;
use quorate_types::worker::{OutputPart, WorkerCall, WorkerCallId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::samples::{Samples, all, check, check_bytes, variants, wrap};
use super::values::*;

pub(super) const CALL: WorkerCallId = WorkerCallId { node: NODE, agent: AGENT, nonce: 78 };

pub(super) fn check_frames<T: Debug + Serialize + DeserializeOwned>(
    file: &str,
    frames: &Samples<T>,
) {
    let encode = |frame: &T| {
        let mut bytes = BytesMut::new();
        put_frame(&mut bytes, frame).expect("a small frame");
        bytes
    };
    check(file, frames, encode, |bytes| {
        let body = take_frame(&mut bytes.into()).expect("a length").expect("a whole frame");
        cbor::decode(&body, body.len()).expect("a frame")
    });
}

pub(super) fn worker_call() -> WorkerCall {
    WorkerCall {
        id: CALL,
        input: inline(),
        content_type: "text/plain".into(),
        capabilities: vec!["echo".into()],
        deadline_ms: 500,
        attempt: 2,
        trace: TRACE,
        traceparent: None,
        reply: true,
        swarm: None,
    }
}

#[test]
fn stream_requests_match_frozen_samples() {
    let ask = (11, 500);
    let watch = |subject| KvWatch { namespace: "team".into(), subject, after: Some(REVISION) };
    let call = CallSpec {
        namespace: "team".into(),
        capabilities: vec!["echo".into()],
        content_type: "text/plain".into(),
        body: "hello".into(),
        deadline_ms: 500,
        idempotent: true,
        trace: TRACE,
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    };
    let mut exchange = Exchange::new(INCARNATION, 2, 30);
    let result = Some(inline());
    exchange.results =
        vec![TaskReport { task: task(), token: TOKEN, result, error: None, retry: true }];
    exchange.replies = vec![CallReport::new(CALL, failure())];
    (exchange.holding, exchange.running) = (Some(vec![TOKEN]), vec![CALL]);
    let part = || OutputPart { offset: 5, bytes: "hello".into() };
    let mut frames = variants!(ClientFrame;
        "kv" => Kv { header: ask, request: kv_request() },
        "read" => Read { header: ask, reads: kv_reads(), consistency: Consistency::Stale },
        "keepalive" => KeepAlive { header: ask, lease: lease() },
        "bind" => Bind { namespace: "team".into(), lease: lease() },
        "unbind" => Unbind { lease: lease() },
        "submit" => Submit { header: ask, specs: vec![task_spec()] },
        "watch" => Watch {
            id: 12, watch: KvWatch { after: None, ..watch(WatchTarget::Key("app/key".into())) },
        },
        "unwatch" => Unwatch { id: 12 },
        "call" => Call { id: 11, spec: Box::new(call), key: Some("key".into()) },
        "exchange" => Exchange { header: ask, agent: AGENT, exchange: Box::new(exchange) },
        "cancel" => Cancel { id: 11 },
        "broadcast" => Broadcast { header: ask, consistency: Consistency::Stale, envelope: Box::new(Envelope {
            namespace: "team".into(), to: Recipients::Swarm("all".into(), Gather::Nothing), capability: None,
            content_type: "text/plain".into(), body: "hello".into(), trace: TRACE, parent: None,
        }) },
        "proxy" => Proxy { header: ask, request: ProxyRequest::Respond {
            call: CALL, head: None, part: part(), is_last: false,
        } },
    );
    let requests = variants!(ProxyRequest;
        "poll" => Poll(AGENT, Box::new(Exchange::new(INCARNATION, 2, 30))),
        "respond" => Respond {
            call: CALL, head: Some(ResponseHead::new(200, Vec::new())), part: part(), is_last: true,
        },
    );
    frames.extend(wrap("proxy", requests, |request| ClientFrame::Proxy { header: ask, request }));
    let subjects = variants!(WatchTarget;
        "key" => Key("app/key".into()),
        "prefix" => Prefix("app/".into()),
        "election" => Seat(LockKind::Election, "app/leader".into()),
    );
    frames.extend(wrap("watch", subjects, |on| ClientFrame::Watch { id: 12, watch: watch(on) }));
    check_frames("stream-requests", &frames);

    let constants =
        [("path", PATH.as_bytes()), ("upgrade", PROTOCOL.as_bytes()), ("ping", HEARTBEAT)];
    check_bytes("stream-constants", &constants);
}

#[test]
fn stream_responses_match_frozen_samples() {
    let events = variants!(KvEvent;
        "put" => Put(record()),
        "deleted" => Deleted { key: "app/key".into(), expired: true },
        "lock" => Seat { kind: LockKind::Lock, name: "app/lock".into(), holder: Some(holder()) },
    );
    let changes = all(events).into_iter().map(|what| Change { revision: REVISION, what }).collect();
    let output =
        CallOutput { body: "hello".into(), agent: AGENT, policy_epoch: EPOCH, attempts: 2 };
    let refused = Problem::new(ProblemKind::Conflict, "why", "what next");
    let call = worker_call();
    let mut head = RequestHead::new("POST".into(), "/chat".into(), None, Vec::new());
    head.streamed_bytes = Some(2 << 20);
    let calls =
        ProxyAnswer::Calls { calls: vec![(Some(head), call.clone())], cancelled: vec![CALL] };
    let exchanged = Exchanged {
        results: vec![Ok(()).into()],
        replies: vec![Err(refused).into()],
        leases: Vec::new(),
        calls: vec![call],
        cancelled: vec![CALL],
    };
    let frames = variants!(ServerFrame;
        "called" => Called(11, Ok(output)),
        "exchanged" => Exchanged(11, Ok(exchanged)),
        "broadcast" => Broadcast(11, Ok(BroadcastReport { delivered: 2, ..BroadcastReport::default() })),
        "proxy-calls" => Proxy(11, Ok(calls)),
        "proxy-accepted" => Proxy(11, Ok(ProxyAnswer::Accepted)),
        "kv" => Kv(11, Ok(kv_answer())),
        "error" => Kv(11, Err(error())),
        "found" => Read(11, Ok((kv_found(), true))),
        "keepalive" => Renewed(11, Ok(10_000)),
        "submitted" => Submitted(11, Ok(submitted())),
        "changed" => Changed(12, Ok(Changes { changes, seen: REVISION })),
    );
    check_frames("stream-responses", &frames);
}
