//! A worker's stream on a real node: bad frames, refused items, tokens, stalled readers and broadcasts.

use std::collections::BTreeMap;

use bytes::BytesMut;
use futures::future::try_join_all;
use quorate_client::{CallRequest, Client, Message};
use quorate_types::access::Role;
use quorate_types::http::{CallReport, Exchange, Registered, Registration, TaskReport};
use quorate_types::problem::ProblemKind;
use quorate_types::stream_protocol::put_frame;
use quorate_types::swarm::Gather;
use quorate_types::view::LeaseView;
use quorate_types::worker::Work;
use quorate_types::worker_stream::{
    Finish, StateRead, StateSource, WorkAnswer, WorkRequest, Write,
};
use quorate_types::{Payload, TaskSpec, TaskState, Token};
use serde_json::json;

use super::flow::spec;
use super::raw_stream::{Answer, RawStream, credits};
use crate::harness::{TIMEOUT, TestNamespace, assert_mentions, read_task, until_async};

const SWARM: &str = "all";

struct Setup {
    namespace: TestNamespace,
    client: Client,
}

impl Setup {
    async fn shared() -> Self {
        let namespace = TestNamespace::shared().await;
        Self { client: namespace.connect(), namespace }
    }

    async fn register(&self, name: &str) -> Registered {
        let mut worker = Registration::new(name, ["echo"], 8);
        worker.namespace = Some(self.namespace.name.clone());
        worker.calls = true;
        worker.swarms = [SWARM.to_owned()].into();
        self.client.register_worker(&worker).await.expect("registered")
    }

    async fn open(&self) -> RawStream {
        RawStream::open(&self.namespace.url(), self.namespace.token()).await
    }

    /// Opens a stream with a new token, which is named after the namespace and its role.
    async fn open_as(&self, role: Role, namespace: &str) -> RawStream {
        let name = format!("{}-{role}", self.namespace.name);
        let limit = [namespace.to_owned()];
        let issued = self.client.create_token(&name, role, &limit, None).await.expect("issued");
        RawStream::open(&self.namespace.url(), &issued.token).await
    }

    async fn leases(&self, agent: Registered, count: usize) -> Vec<LeaseView> {
        for _task in 0..count {
            let task = TaskSpec { namespace: self.namespace.name.clone(), ..spec("echo", "") };
            self.client.submit(task).await.expect("submitted");
        }

        let mut stream = self.open().await;
        let mut leases = BTreeMap::new();
        while leases.len() < count {
            let grants = stream.take(agent).await.leases;
            leases.extend(grants.into_iter().map(|grant| (grant.lease.task, grant.lease)));
        }
        leases.into_values().collect()
    }

    fn message(&self, body: impl Into<bytes::Bytes>) -> Message {
        let mut message = Message::new(body);
        message.namespace.clone_from(&self.namespace.name);
        message.deadline = TIMEOUT;
        message
    }
}

fn finish(agent: Registered, lease: &LeaseView) -> WorkRequest {
    let report = TaskReport::new(lease, Ok(Payload::Inline("done".into())));
    WorkRequest::Finish(Box::new(Finish { agent, report, effects: None, refills: false }))
}

fn kinds(answers: &[Answer]) -> Vec<Option<ProblemKind>> {
    answers.iter().map(|answer| answer.as_ref().err().map(|problem| problem.kind)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_frame_ends_only_its_own_stream_with_a_reason() {
    let setup = Setup::shared().await;
    let mut bystander = setup.open().await;

    let mut unknown = BytesMut::new();
    put_frame(&mut unknown, &json!({ "i": 1, "t": 1000, "r": { "Teleport": 1 } }))
        .expect("it fits");
    let cases: [(&[u8], &str); 3] = [
        (b"\0\0\0\x02\xff\xff", "cannot decode frame"),
        (b"\x7f\0\0\0", "frame too large"),
        (&unknown, "Teleport"),
    ];

    for (bytes, defect) in cases {
        let mut stream = setup.open().await;
        stream.write(bytes).await;
        assert_mentions(&stream.reason_of_end().await.detail, &["invalid frame", defect]);

        let answers = bystander.ask([WorkRequest::Cancelling(Vec::new())]).await;
        assert_eq!(answers, [Ok(WorkAnswer::Cancelling(Vec::new()))]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_item_does_not_fail_its_batch() {
    let setup = Setup::shared().await;
    let agent = setup.register("w").await;
    let leases = setup.leases(agent, 3).await;

    let stale = LeaseView { token: Token(1), ..leases[1].clone() };
    let batch = [&leases[0], &stale, &leases[2]].map(|lease| finish(agent, lease));
    let answers = setup.open().await.ask(batch).await;
    assert_eq!(kinds(&answers), [None, Some(ProblemKind::Conflict), None]);

    for (lease, is_completed) in leases.iter().zip([true, false, true]) {
        let state = read_task(&setup.client, lease.task).await.state;
        assert_eq!(state == TaskState::Completed, is_completed, "{state:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_reaches_only_its_own_namespace_and_role() {
    let setup = Setup::shared().await;
    let agent = setup.register("w").await;
    let [lease] = &setup.leases(agent, 1).await[..] else { panic!("one lease") };
    let LeaseView { task, token, .. } = *lease;

    let write = Write {
        task,
        token,
        after: 0,
        entries: Vec::new(),
        handled: Vec::new(),
        suspend: None,
        events: Vec::new(),
    };
    let reads = [
        WorkRequest::ReadJournal { task, after: 0, token: None },
        WorkRequest::ReadState(
            Box::new(StateSource::Lease(task, token)),
            StateRead::Page(String::new()),
        ),
    ];
    let changes = [
        credits(agent),
        WorkRequest::Renew(task, token),
        WorkRequest::Write(Box::new(write)),
        WorkRequest::Metrics(agent, BTreeMap::new()),
        finish(agent, lease),
        WorkRequest::Deregister(agent),
    ];

    let mut stranger = setup.open_as(Role::Worker, "elsewhere").await;
    let mut viewer = setup.open_as(Role::Viewer, &setup.namespace.name).await;
    let answers = [stranger.ask([&reads[..], &changes].concat()).await, viewer.ask(changes).await];
    assert_eq!(kinds(&answers.concat()), [Some(ProblemKind::Forbidden); 14]);

    assert_eq!(kinds(&setup.open().await.ask([finish(agent, lease)]).await), [None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_ends_its_stream_and_loses_no_call() {
    let setup = Setup::shared().await;
    let agent = setup.register("w").await;
    let call = |input: &'static str| {
        let client = setup.client.clone();
        let namespace = setup.namespace.name.clone();
        let request =
            CallRequest { namespace, deadline: TIMEOUT, ..CallRequest::new("echo", input) };
        tokio::spawn(async move { client.call(&request).await.expect("a reply").body })
    };
    let echo = |work: Work| {
        let reports = work.calls.into_iter().map(|call| CallReport::new(call.id, Ok(call.input)));
        reports.map(|report| WorkRequest::Reply(Box::new(report)))
    };

    let mut revoked = setup.open_as(Role::Worker, &setup.namespace.name).await;
    let first = call("first");
    let work = revoked.take(agent).await;
    revoked.send(echo(work).chain([credits(agent)])).await;
    first.await.expect("no panic");

    let name = format!("{}-{}", setup.namespace.name, Role::Worker);
    setup.client.revoke_token(&name).await.expect("revoked");
    let second = call("confidential");
    assert_mentions(&revoked.reason_of_end().await.detail, &["was revoked"]);

    let mut renewed = setup.open().await;
    let work = renewed.take(agent).await;
    renewed.send(echo(work)).await;
    assert_eq!(second.await.expect("no panic"), "confidential");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_stops_reading_delays_no_other_and_fills_only_its_mailbox() {
    /// Far more than a mailbox, a stream's buffer and the sockets hold together.
    const MEGABYTES_MAX: usize = 128;

    let setup = Setup::shared().await;
    let stalled = setup.register("stalled").await;
    let reading = setup.register("reading").await;
    let mut stalled_stream = setup.open().await;
    let mut stream = setup.open().await;
    let message = setup.message(vec![7; 1 << 20]);

    for _message in 0..MEGABYTES_MAX {
        stalled_stream.send([credits(stalled)]).await;
        let report = setup.client.broadcast(SWARM, &message, Gather::Nothing).await.expect("sent");
        assert_eq!(stream.take(reading).await.broadcasts.len(), 1);

        if let [missing] = &report.missing[..] {
            assert_eq!(missing.agent, stalled.id);
            return assert_mentions(&missing.reason, &["mailbox"]);
        }
    }
    panic!("the node has taken {MEGABYTES_MAX} MiB for a worker that does not read");
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcasts_in_flight_keep_their_order_on_a_stream_and_in_polls() {
    const MESSAGES: usize = 100;

    let setup = Setup::shared().await;
    let streaming = setup.register("streaming").await;
    let polling = setup.register("polling").await;
    let bodies: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
    let messages: Vec<_> = bodies.iter().map(|body| setup.message(body.clone())).collect();

    let session = setup.client.connect_stream().await.expect("connected");
    let sent = messages.iter().map(|message| session.broadcast(SWARM, message, Gather::Nothing));
    let reports = try_join_all(sent).await.expect("sent");
    assert!(reports.iter().all(|report| report.delivered == 2), "{reports:?}");

    let mut work = setup.open().await.take(streaming).await;
    assert_eq!((work.broadcasts.len(), work.calls.len()), (MESSAGES, 0));
    work.decode_broadcasts().expect("valid heads");

    let poll = Exchange::new(polling.incarnation, 1024, 1_000);
    let take = async || Some(setup.client.exchange(polling.id, &poll).await.ok()?.calls);
    let polled = until_async("the calls", async || take().await.filter(|it| !it.is_empty())).await;

    let expected: Vec<_> = bodies.into_iter().map(|body| Payload::Inline(body.into())).collect();
    for calls in [work.calls, polled] {
        assert!(calls.iter().all(|call| !call.reply && call.swarm.as_deref() == Some(SWARM)));
        assert_eq!(calls.into_iter().map(|call| call.input).collect::<Vec<_>>(), expected);
    }
}
