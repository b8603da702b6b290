//! Fuzzes the frames of a worker's stream in both directions. Each part of an input is the body of
//! one frame. A node answers every request or refuses the whole POST, and a worker does not panic.

#![no_main]

mod corpus;
mod server;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::StatusCode;
use libfuzzer_sys::fuzz_target;
use quorate_types::http::{Registered, Registration, TaskReport};
use quorate_types::stream_protocol::{read_frame, take_frame};
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::Work;
use quorate_types::worker_stream::{
    Credits, Entry, EntryBody, Finish, NewTask, NodeFrame, NodeStatus, StateRead, StateSource,
    WorkAnswer, WorkRequest, WorkerFrame, Write,
};
use quorate_types::{AgentId, Incarnation, Payload, TaskId, TaskSpec, Time, Token, cbor};
use quorate_worker::{Config, Event, Function, Functions, Service, Transmit, Worker};
use serde_json::json;

use self::server::{SERVER, WAIT_MAX};

const AGENT: Registered = Registered { id: AgentId(1), incarnation: Incarnation(1) };
const TOKEN: Token = Token(1);
const FRAMES_MAX: usize = 8;

fn lease() -> LeaseView {
    let lease = json!({
        "task": TaskId::new(0, 1), "token": TOKEN, "agent": AGENT.id, "incarnation": AGENT.incarnation,
        "attempt": 1, "term_ms": 10_000, "policy_epoch": 1,
    });
    serde_json::from_value(lease).expect("a lease")
}

fn requests() -> Vec<WorkRequest> {
    let task = lease().task;
    let child =
        NewTask { options: r#"{"capabilities":["echo"]}"#.into(), input: Payload::default() };
    let bodies = [
        EntryBody::Value { value: Payload::default(), types: None, took_ms: 1 },
        EntryBody::Child { task: child, detached: false },
        EntryBody::Sleep(1),
    ];
    let write = Write {
        task,
        token: TOKEN,
        after: 0,
        entries: bodies.map(|body| Entry { name: "a".into(), began_after: None, body }).into(),
        handled: Vec::new(),
        suspend: None,
        events: Vec::new(),
    };
    let credits = Credits {
        agent: AGENT,
        max: 1,
        max_leases: None,
        max_calls: None,
        is_standing: true,
        wait_ms: 1,
        holding: Vec::new(),
        running: Vec::new(),
    };
    let report = TaskReport::new(&lease(), Ok(Payload::default()));

    vec![
        WorkRequest::Register {
            key: "k".into(),
            registration: Box::new(Registration::new("v", ["echo"], 1)),
            profile: Box::default(),
        },
        WorkRequest::Credits(Box::new(credits)),
        WorkRequest::Renew(task, TOKEN),
        WorkRequest::Write(Box::new(write)),
        WorkRequest::ReadJournal { task, after: 0, token: Some(TOKEN) },
        WorkRequest::ReadState(
            Box::new(StateSource::Lease(task, TOKEN)),
            StateRead::Key("k".into(), Some(1)),
        ),
        WorkRequest::Cancelling(vec![task]),
        WorkRequest::Finish(Box::new(Finish {
            agent: AGENT,
            report,
            effects: None,
            refills: true,
        })),
        WorkRequest::Deregister(AGENT),
    ]
}

/// The frames that take a worker from its start to the end of its first task.
fn node_frames() -> Vec<NodeFrame> {
    let spec = TaskSpec { capabilities: vec!["echo".into()], ..TaskSpec::default() };
    let grant = LeaseGrant { lease: lease(), spec, state: None, journal: Some(Vec::new()) };

    vec![
        NodeFrame::Status(NodeStatus { is_draining: false, is_ready: true, leader: None }),
        NodeFrame::Answer(2, Ok(WorkAnswer::Registered(AGENT))),
        NodeFrame::Work(Work { leases: vec![grant], ..Work::default() }),
        NodeFrame::Answer(4, Ok(WorkAnswer::Done)),
        NodeFrame::Part {
            bytes: cbor::encode(&NodeFrame::Work(Work::default())).into(),
            is_last: true,
        },
    ]
}

fn seed() {
    let frames =
        (1..).zip(requests()).map(|(id, request)| WorkerFrame { id, timeout_ms: 5, request });
    let frames: Vec<_> = frames.map(|frame| cbor::encode(&frame)).collect();
    frames.windows(2).for_each(|two| corpus::seed(&corpus::join(two)));

    corpus::seed(&corpus::join(node_frames().iter().map(cbor::encode)));
}

fn with_length(body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u32(body.len().try_into().expect("an input is short"));
    frame.put(body);
    frame.freeze()
}

fn check_node(frames: &[Bytes]) {
    let mut server = SERVER.lock();
    server.reset();
    let posted = server.post("/v1/stream?worker=true", &frames.concat(), WAIT_MAX);
    let Some((status, body)) = posted else { return };

    let is_valid = frames.iter().all(|frame| read_frame::<WorkerFrame>(&frame[4..]).is_ok());
    assert_eq!(status, if is_valid { StatusCode::OK } else { StatusCode::BAD_REQUEST }, "{body:?}");
    if !is_valid {
        return;
    }

    let mut rest = BytesMut::from(body);
    let mut answers = 0;
    while let Some(frame) = take_frame(&mut rest).expect("a valid length") {
        answers += usize::from(matches!(read_frame(&frame), Ok(NodeFrame::Answer(..))));
    }
    assert_eq!(answers, frames.len());
}

fn check_worker(frames: &[Bytes]) {
    let served = BTreeMap::from([("echo".to_owned(), Function::default())]);
    let service = Service {
        registration: Registration::new("w", ["echo"], 2),
        profile: Default::default(),
        drain_timeout: Duration::ZERO,
    };
    let config = Config {
        urls: vec!["http://node".to_owned()],
        functions: Functions::Named { served, version: None },
        service: Some(service),
        timeout: Duration::from_secs(1),
        unique: 1,
    };

    let mut now = Time::from_millis(1);
    let mut worker = Worker::new(now, config);
    let Some(Transmit::Open { channel, .. }) = worker.poll_transmit(now) else { panic!("no dial") };

    for frame in frames {
        worker.on_data(now, channel, frame);
        while let Some(event) = worker.poll_event(now) {
            if let Event::Start(start) = event {
                worker.on_returned(now, start.job, Ok(start.input));
            }
        }

        now += Duration::from_millis(100);
        worker.on_timeout(now);
        while worker.poll_transmit(now).is_some() {}
        worker.on_written(channel);
    }
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    let frames: Vec<_> = corpus::split(bytes).take(FRAMES_MAX).map(with_length).collect();
    check_node(&frames);
    check_worker(&frames);
});
