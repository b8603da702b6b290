//! Tokens: the matrix of roles and routes, namespace limits, and the end of a token.

use quorate_api::ApiOptions;
use quorate_types::access::Role;
use quorate_types::agent::Registration;
use quorate_types::http::Exchange;
use quorate_types::kv::{KvOperation, KvRead, KvRequest, KvWatch, LeaseId, Op, WatchTarget};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::restriction::Restriction;
use quorate_types::service::{Consistency, WorkflowRequest};
use quorate_types::stream_protocol::{
    ClientFrame, PROTOCOL, ProxyRequest, ServerFrame, put_frame, read_frame, take_frame,
};
use quorate_types::swarm::{Envelope, Gather, Recipients};
use quorate_types::view::CallSpec;
use quorate_types::worker::{OutputPart, WorkerCallId};
use quorate_types::{AgentId, Incarnation, NodeId, Request, TaskSpec, Time, TraceId};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::server::{Server, SseReader, TOKEN, json as body_of, problem};
use crate::toy::FakeNode;
use crate::walks::{LEASE, populate, routes, seen};

pub(crate) async fn issue(server: &Server, name: &str, role: Role, namespaces: &[&str]) -> String {
    let body = json!({ "name": name, "role": role, "namespaces": namespaces });
    let issued = body_of(server.post("/v1/tokens", &body).await, 201).await;
    seen(server);
    issued["token"].as_str().expect("a secret").to_owned()
}

/// A server with a task, an agent and a lease in namespace `team`, and a token for it.
async fn populated(role: Role, namespaces: &[&str]) -> (Server, String) {
    let server = Server::open().await;
    populate(&server).await;
    let token = issue(&server, "user", role, namespaces).await;
    (server, token)
}

#[tokio::test]
async fn every_route_admits_exactly_the_roles_of_its_row() {
    for role in Role::ALL {
        let (server, token) = populated(role, &[]).await;
        for route in routes(&server).await {
            let (line, body) = route.sample("");
            let response = server.send_as(&token, &line, &[], &body).await;
            for (request, _deadline) in &server.toy.inside().asked {
                let needed = request.spec().role;
                assert!(
                    needed.is_some_and(|needed| needed <= role),
                    "{line} as {role}: {request:?}"
                );
            }
            let asked = seen(&server);
            match route.role.filter(|needed| role < *needed) {
                Some(needed) => {
                    route
                        .rejects(
                            response,
                            403,
                            &format!("role {role}, but this route needs {needed}"),
                        )
                        .await;
                    assert_eq!(asked, "", "{line} as {role}");
                }
                None => {
                    assert!(![401, 403].contains(&response.status().as_u16()), "{line} as {role}")
                }
            }
            let unknown = server.send_as("qtok1-unknown", &line, &[], &body).await;
            assert_eq!(unknown.status() == 401, route.role.is_some(), "{line}");
            seen(&server);
        }
    }
}

/// Whether a member with this restriction may send the request, with the id that its kernel gives to
/// registrations, nonces and idempotency keys. `populate` creates all resources in `team`.
#[expect(clippy::wildcard_enum_match_arm, reason = "other requests name no node")]
fn member_may_send(restriction: &Restriction, request: &Request) -> bool {
    let mut request = request.clone();
    while let Request::As(_, inner) | Request::Keyed(_, inner) = request {
        request = *inner;
    }
    let member = match &request {
        Request::ClaimKey(_) | Request::RecordKey(..) => return true,
        Request::Register(spec) | Request::RegisterAgent(Registration { spec, .. }) => spec.node,
        Request::Submit(batch) => NodeId(batch[0].nonce.0),
        Request::Workflow(WorkflowRequest::SubmitGraph(tasks)) => {
            NodeId(tasks[0].submission.nonce.0)
        }
        _ => NodeId(9),
    };
    restriction
        .permits(member, &request)
        .is_ok_and(|found| found.is_empty() || restriction.allows("team"))
}

/// The routes that refuse each item by itself.
const BATCHES: [&str; 2] = ["/v1/tasks:journal", "/v1/tasks:report"];

/// An admin uses every route at a restricted member. The requests that this takes must all be
/// permitted exactly if a `worker` token with the member's namespaces may use the route.
#[tokio::test]
async fn restricted_member_has_the_permissions_of_a_worker_token() {
    let mut differences = Vec::new();
    for namespaces in [&[][..], &["team"], &["other"]] {
        let (restriction, mut compared) = (Restriction::new(namespaces.to_vec()), 0);
        for route in routes(&Server::open().await).await {
            let (server, token) = populated(Role::Worker, namespaces).await;
            let (line, body) =
                route.sample(if route.scope == "cluster" { "" } else { "namespace=team" });
            server.send(&line, &[], &body).await;
            let asked = server.toy.inside().asked.clone();
            let sent: Vec<_> = asked.iter().map(|(request, _deadline)| request).collect();
            // Calls, blobs, streams, gossip keys and the council have checks of their own.
            let is_key =
                |it: &&Request| matches!(it, Request::ClaimKey(_) | Request::RecordKey(..));
            // A token gets only its own namespaces, but the admin's request is for all of them.
            let is_filtered = ["GET /v1/policies", "GET /v1/namespaces"].contains(&&*route.name());
            if sent.iter().all(is_key) || is_filtered {
                continue;
            }
            let as_member = sent.iter().all(|request| member_may_send(&restriction, request));
            let response = server.send_as(&token, &line, &[], &body).await;
            let as_token = if BATCHES.contains(&&*route.path) {
                !response.text().await.expect("a body").contains("permission denied")
            } else {
                response.status() != 403
            };
            differences.extend(
                (as_member != as_token).then(|| format!("{line} in {restriction}: {sent:?}")),
            );
            compared += 1;
        }
        assert!(compared >= 70, "only {compared} routes made a request");
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// The matrix follows the table, so this pins the rows that must never be relaxed.
#[tokio::test]
async fn table_gives_no_role_too_much() {
    for route in routes(&Server::open().await).await {
        let has = |parts: &[&str]| parts.iter().any(|part| route.path.contains(part));
        // Each frame has its own role and namespace, however it arrives.
        let checks_frames = route.path == "/v1/stream";
        let least =
            if has(&["tokens", "invitations", "backup", "compact", "voters", "feature-level"]) {
                Some(Role::Admin)
            } else if has(&["/healthz", "/readyz"]) {
                None
            } else if route.method == "GET" || checks_frames || route.path == "/v1/tasks:wait" {
                Some(Role::Viewer)
            } else if has(&["/members"]) && !has(&["drain"]) {
                Some(Role::Admin)
            } else if route.scope == "cluster" || has(&["secrets"]) {
                Some(Role::Operator)
            } else {
                Some(Role::Worker)
            };
        assert!(route.role >= least, "{route:?}");
        let may_be_shared = route.method == "GET" || checks_frames || has(&["policies"]);
        assert!(!route.shared || may_be_shared, "{route:?}");
    }
}

#[tokio::test]
async fn only_an_admin_changes_the_trusted_publishers() {
    let (server, token) = populated(Role::Operator, &[]).await;
    let key = "07".repeat(32);
    for change in
        [json!({ "trust": { "key": key, "name": "p", "grants": [] } }), json!({ "distrust": key })]
    {
        let response = server.send_as(&token, "POST /v1/plugins", &[], &change.to_string()).await;
        problem(response, ProblemKind::Forbidden).await;
    }
    server.send_as(&token, "POST /v1/plugins", &[], r#"{"remove": ["p", "1.0.0"]}"#).await;
    let asked = server.toy.inside().asked.clone();
    assert!(matches!(&asked[..], [(Request::As(actor, _), _)] if actor == "user"), "{asked:?}");
}

#[tokio::test]
async fn every_route_keeps_a_token_within_its_namespaces() {
    let (server, outsider) = populated(Role::Admin, &["other"]).await;
    let insider = issue(&server, "insider", Role::Admin, &["other", "team"]).await;
    let routes = routes(&server).await;
    for route in routes.iter().filter(|route| route.role.is_some() && !route.shared) {
        let queries: &[&str] = match (route.scope.as_str(), route.name().as_str()) {
            ("cluster", _) => &[""],
            // Without a namespace, these show only the token's own.
            (_, "GET /v1/agents" | "GET /v1/events" | "GET /v1/deployments" | "GET /v1/swarms") => {
                &["namespace=team"]
            }
            // Without a namespace, an upload is in the token's own.
            (_, "PUT /v1/blobs" | "POST /v1/blobs") => &["namespace=team"],
            // Each task of the batch gets its own 403, which is checked below.
            (_, "POST /v1/tasks:journal" | "POST /v1/tasks:report" | "POST /v1/tasks:wait") => {
                &["namespace=team"]
            }
            ("namespace", _) => &["", "namespace=team"],
            _id => &["", "namespace=team", "namespace=other"],
        };
        for query in queries {
            let (line, body) = route.sample(query);
            let response = server.send_as(&outsider, &line, &[], &body).await;
            let error = route.rejects(response, 403, "limited to namespace `other`").await;
            assert!(query.contains("team") || !error.detail.contains("team"), "{error:?}");
            let asked = seen(&server);
            assert!(asked.is_empty() || asked.ends_with("Stale)]"), "{line}: {asked}");
        }
    }
    let wait = routes.iter().find(|route| route.path == "/v1/tasks:wait").expect("a route");
    let (line, body) = wait.sample("");
    let events = server.send_as(&outsider, &line, &[], &body).await.text().await.expect("a body");
    assert!(events.contains(r#""status":403"#) && !events.contains("team"), "{events}");
    assert!(seen(&server).contains("Task("));

    let cases = BATCHES.into_iter().flat_map(|path| [(path, ""), (path, "namespace=other")]);
    for (path, query) in cases {
        let batch = routes.iter().find(|route| route.path == path).expect("a route");
        let (line, body) = batch.sample(query);
        let answer = body_of(server.send_as(&outsider, &line, &[], &body).await, 200).await;
        assert_eq!(answer["results"][0]["problem"]["status"], 403, "{answer}");
        assert!(!answer.to_string().contains("team"), "{answer}");
        assert!(seen(&server).ends_with("Stale)]"), "{line}");
    }
    for route in routes.iter().filter(|route| route.shared || route.scope != "cluster") {
        let (line, body) = route.sample(if route.shared { "" } else { "namespace=team" });
        let line = line.replace("/policies/balancer", "/policies/balancer%2Fnamespace=team");
        assert_ne!(server.send_as(&insider, &line, &[], &body).await.status(), 403, "{line}");
    }
}

#[tokio::test]
async fn limited_token_reaches_no_slot_that_serves_another_namespace() {
    let (server, token) = populated(Role::Admin, &["own"]).await;
    let slots = [
        "balancer",
        "failure",
        "balancer%2Fcapability=llm",
        "balancer%2Fnamespace=team",
        "balancer%2Fnamespace=own%2Fx",
        "failure%2Fcapability=x%2Fnamespace=own",
        "agent%2Fnamespace=own",
    ];
    for route in routes(&server).await.iter().filter(|route| route.path.contains("{slot}")) {
        let (line, body) = route.sample("");
        for slot in slots {
            let line = line.replace("/policies/balancer", &format!("/policies/{slot}"));
            let response = server.send_as(&token, &line, &[], &body).await;
            route.rejects(response, 403, "limited to namespace `own`").await;
            assert_eq!(seen(&server), "", "{line}");
        }
    }

    for flag in ["force", "allow_slow"] {
        let line = format!("POST /v1/policies/balancer%2Fnamespace=own?name=p&{flag}=true");
        problem(server.send_as(&token, &line, &[], "component").await, ProblemKind::Forbidden)
            .await;
    }
}

#[tokio::test]
async fn bodies_lists_and_events_stay_within_the_namespaces() {
    let (server, token) = populated(Role::Worker, &["own"]).await;
    let send =
        async |line: &str, body: Value| server.send_as(&token, line, &[], &body.to_string()).await;
    let worker = |namespace| json!({ "namespace": namespace, "name": namespace, "capabilities": ["a"], "slots": 1 });
    for (line, body) in [
        ("POST /v1/tasks", json!({ "namespace": "team" })),
        ("POST /v1/tasks", json!({ "tasks": [{ "namespace": "own" }, { "namespace": "team" }] })),
        ("POST /v1/agents", worker("team")),
    ] {
        problem(send(line, body).await, ProblemKind::Forbidden).await;
    }
    assert_eq!(seen(&server), "");
    body_of(send("POST /v1/agents", worker("own")).await, 201).await;
    body_of(send("POST /v1/tasks", json!({ "namespace": "own" })).await, 201).await;
    let agents = body_of(send("GET /v1/agents", json!({})).await, 200).await["agents"].take();
    assert_eq!(
        (agents.as_array().map(Vec::len), &agents[0]["spec"]["name"]),
        (Some(1), &json!("own"))
    );
    let mut events = SseReader::of(send("GET /v1/events?after=0-0.0", json!({})).await);
    assert_eq!(events.next().await.expect("the agent").2["name"], "own");
    assert_eq!(events.next().await.expect("the task").2["namespace"], "own");
    problem(
        send("POST /v1/tasks/t00000000000000ff/complete", json!({ "token": 1 })).await,
        ProblemKind::NotFound,
    )
    .await;
    assert!(!seen(&server).contains("Complete"), "the id could soon be another namespace's");
}

pub(crate) async fn upgrade(server: &Server, token: &str) -> reqwest::Upgraded {
    let headers = [("connection", "upgrade"), ("upgrade", PROTOCOL)];
    server.send_as(token, "GET /v1/stream", &headers, "").await.upgrade().await.expect("upgraded")
}

/// Sends frames on a new stream. Returns the first reply, or `None` if the stream ends.
pub(crate) async fn exchange(
    server: &Server,
    token: &str,
    frames: &[&ClientFrame],
) -> Option<ServerFrame> {
    let (mut stream, mut buffer) = (upgrade(server, token).await, bytes::BytesMut::new());
    frames.iter().for_each(|frame| put_frame(&mut buffer, frame).expect("small"));
    stream.write_all(&buffer.split()).await.expect("sent");
    next_frame(&mut stream, &mut buffer).await
}

/// Returns the next frame that is no heartbeat, or `None` if the stream ends.
pub(crate) async fn next_frame(
    stream: &mut reqwest::Upgraded,
    buffer: &mut bytes::BytesMut,
) -> Option<ServerFrame> {
    loop {
        match take_frame(buffer).expect("a frame") {
            Some(frame) if frame.is_empty() => {}
            Some(frame) => return Some(read_frame(&frame).expect("a reply")),
            None => _ = stream.read_buf(buffer).await.ok().filter(|count| *count > 0)?,
        }
    }
}

#[tokio::test]
async fn every_stream_request_checks_the_role_and_the_namespace() {
    let (server, outsider) = populated(Role::Admin, &["other"]).await;
    let mut tokens = Vec::new();
    for role in Role::ALL {
        tokens.push((role, issue(&server, &format!("a-{role}"), role, &["team"]).await));
    }
    let (namespace, key, header) = (|| "team".to_owned(), || "app/k".to_owned(), (1, 60_000));
    let lease: LeaseId = LEASE.parse().expect("an id");
    let read =
        |read| ClientFrame::Read { header, reads: vec![read], consistency: Consistency::Stale };
    let operations = vec![KvOperation::Op(Op::Delete { key: key(), expect: None })];
    let request = KvRequest { namespace: namespace(), request_id: None, operations };
    let watch = KvWatch { namespace: namespace(), subject: WatchTarget::Key(key()), after: None };
    let specs = vec![TaskSpec { namespace: namespace(), ..TaskSpec::default() }];
    let call = CallSpec {
        namespace: namespace(),
        capabilities: vec!["echo".to_owned()],
        content_type: String::new(),
        body: "hello".into(),
        deadline_ms: 60_000,
        idempotent: false,
        trace: TraceId::default(),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    };
    let poll = Exchange::new(Incarnation(1), 0, 0);
    let proxy = |request| ("proxy", ClientFrame::Proxy { header, request });
    let mut calls_only = poll.clone();
    calls_only.max_leases = Some(0);
    let respond = ProxyRequest::Respond {
        call: WorkerCallId { node: NodeId(1), agent: AgentId(1), nonce: 2 },
        head: None,
        part: OutputPart { offset: 0, bytes: "hello".into() },
        is_last: true,
    };
    let envelope = Box::new(Envelope {
        namespace: namespace(),
        to: Recipients::Swarm("all".to_owned(), Gather::Nothing),
        capability: None,
        content_type: "text/plain".to_owned(),
        body: "hello".into(),
        trace: quorate_types::TraceId(1),
        parent: None,
    });
    let frames = [
        ("broadcast", ClientFrame::Broadcast { header, envelope, consistency: Consistency::Stale }),
        proxy(ProxyRequest::Poll(AgentId(1), Box::new(calls_only))),
        proxy(respond),
        ("read", read(KvRead::Get { namespace: namespace(), key: key() })),
        ("read", read(KvRead::Lease(lease))),
        ("watch", ClientFrame::Watch { id: 1, watch }),
        ("unwatch", ClientFrame::Unwatch { id: 1 }),
        ("kv", ClientFrame::Kv { header, request }),
        ("keep-alive", ClientFrame::KeepAlive { header, lease }),
        ("submit", ClientFrame::Submit { header, specs }),
        ("call", ClientFrame::Call { id: 1, spec: Box::new(call), key: None }),
        ("exchange", ClientFrame::Exchange { header, agent: AgentId(1), exchange: Box::new(poll) }),
        ("cancel", ClientFrame::Cancel { id: 1 }),
        ("unbind", ClientFrame::Unbind { lease }),
        ("bind", ClientFrame::Bind { namespace: namespace(), lease: LeaseId(99) }),
    ];
    // A frame without a reply is followed by one that any token may send.
    let probe = read(KvRead::Lease(LeaseId(98)));
    let is_denied = async |token: &str, name: &str, frame: &ClientFrame| {
        let has_reply = !["bind", "unbind", "unwatch", "cancel"].contains(&name);
        let sent = if has_reply { vec![frame] } else { vec![frame, &probe] };
        let reply = exchange(&server, token, &sent).await;
        reply.is_none_or(|reply| format!("{reply:?}").contains("permission denied"))
    };
    let table = server.get("/v1").await["stream_requests"].take();
    for row in table.as_array().expect("a list") {
        let needed: Role = serde_json::from_value(row["role"].clone()).expect("a role");
        let samples: Vec<_> =
            frames.iter().filter(|(name, _frame)| row["frame"] == *name).collect();
        assert!(!samples.is_empty(), "no sample for {row}");
        for (name, frame) in samples {
            for (role, token) in &tokens {
                assert_eq!(
                    is_denied(token, name, frame).await,
                    *role < needed,
                    "{frame:?} as {role}"
                );
            }
            let is_local = name.starts_with("un") || *name == "cancel";
            assert_eq!(is_denied(&outsider, name, frame).await, !is_local, "{frame:?}");
        }
    }
}

#[tokio::test]
async fn revocation_and_expiry_end_streams_polls_and_waits() {
    for cause in ["revoked", "expired"] {
        let (server, token) = populated(Role::Worker, &["team"]).await;
        let grant = json!({ "segment": "app", "ttl_ms": 5000 });
        let holder = body_of(server.post("/v1/leases?namespace=team", &grant).await, 201).await;
        let hold = json!({ "lease": holder["lease"] });
        body_of(server.post("/v1/locks/app/l?namespace=team", &hold).await, 200).await;
        server.send("POST /v1/tasks/t0000000000000001/cancel", &[], "").await;
        let mut events = SseReader::of(server.send_as(&token, "GET /v1/events", &[], "").await);
        let mut native = upgrade(&server, &token).await;
        seen(&server);

        let poll = r#"{"incarnation": 1, "wait_ms": 300000}"#;
        let poll = server.send_as(&token, "POST /v1/agents/1/leases", &[], poll);
        let wait = json!({ "lease": LEASE, "wait_ms": 300_000 }).to_string();
        let wait = server.send_as(&token, "POST /v1/locks/app/l?namespace=team", &[], &wait);
        let end = async {
            let started = |asked: String| asked.contains("Take") && asked.contains("Acquire");
            server.toy.until(|inside| started(format!("{:?}", inside.asked))).await;
            if cause == "revoked" {
                assert_eq!(server.send("DELETE /v1/tokens/user", &[], "").await.status(), 204);
            } else {
                let mut inside = server.toy.inside();
                inside.api_tokens.values_mut().for_each(|token| token.expires = Some(Time(1)));
            }
        };
        let (poll, wait, ()) = tokio::join!(poll, wait, end);
        let fresh = server.send_as(&token, "GET /v1/members", &[], "").await;
        for response in [poll, wait, fresh] {
            let error = problem(response, ProblemKind::Unauthorized).await;
            assert!(error.detail.contains(cause) && !error.detail.contains(&token), "{error:?}");
        }
        body_of(server.post("/v1/tasks", &json!({ "namespace": "team" })).await, 201).await;
        let (_id, event, data) = events.next().await.expect("the last event");
        let error: Problem = serde_json::from_value(data).expect("a problem");
        assert_eq!((event.as_str(), error.status), ("problem", 401));
        assert!(events.next().await.is_none());
        native.read_to_end(&mut Vec::new()).await.expect("the node closes the stream");
        server.toy.until(|inside| format!("{:?}", inside.asked).contains("Withdraw")).await;
    }
}

#[tokio::test]
async fn secret_is_repeated_under_its_key_and_never_reaches_the_node() {
    let server = Server::open().await;
    let create = async |key: &str, name: &str| {
        let body = json!({ "name": name, "role": "viewer" }).to_string();
        let created = server.send("POST /v1/tokens", &[("idempotency-key", key)], &body).await;
        body_of(created, 201).await["token"].as_str().expect("a secret").to_owned()
    };
    let first = create("k", "one").await;
    assert_eq!(create("k", "one").await, first);
    assert_ne!(create("other", "one").await, first);
    let secret: quorate_types::Digest = first["qtok1-".len()..].parse().expect("32 bytes");
    for (request, _deadline) in &server.toy.inside().asked {
        let encoded = quorate_types::cbor::encode(request);
        for form in [&secret.0[..], first.as_bytes()] {
            assert!(!encoded.windows(form.len()).any(|part| part == form), "{request:?}");
        }
    }
}

#[tokio::test]
async fn allowed_hosts_are_configurable_and_probes_need_none() {
    let allowed_hosts = vec!["node-1".to_owned(), "*.svc".to_owned()];
    let options = ApiOptions { allowed_hosts, ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    for (host, status) in [("node-1:7400", 200), ("quorate.prod.svc", 200), ("node-2", 403)] {
        assert_eq!(server.send("GET /v1", &[("host", host)], "").await.status(), status, "{host}");
        for probe in ["GET /healthz", "GET /readyz"] {
            assert_eq!(server.send_as("wrong", probe, &[("host", host)], "").await.status(), 200);
        }
    }
}
