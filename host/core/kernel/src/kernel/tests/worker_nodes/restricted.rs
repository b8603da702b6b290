//! Restricted worker nodes, the node in the audit log, and revocations behind a cut.

use quorate_signing::revocation::SignedRevocation;
use quorate_types::access::{AccessChange, NewToken, Role, ValidTokens};
use quorate_types::idempotency::Idempotency;
use quorate_types::restriction::Restriction;

use super::*;
use crate::frame::RevocationFrame;

fn newest(layout: ShardLayout) -> Nodes {
    let mut nodes = Nodes::new(layout);
    nodes.advance(SECOND);
    nodes
}

fn restrict(nodes: &mut Nodes, node: NodeId, namespace: &str) {
    nodes.reply(NODE, Request::Nodes(NodeRequest::Restrict(node, Restriction::new([namespace]))));
    nodes.advance(SECOND);
}

fn create_token(name: &str) -> Request {
    let (hash, namespaces) = (Digest::of(name.as_bytes()), BTreeSet::new());
    let token =
        NewToken { name: name.to_owned(), role: Role::Admin, namespaces, ttl_ms: None, hash };
    Request::ChangeAccess(AccessChange::CreateToken(token))
}

/// Delivers a frame that the sender's own kernel would not send.
fn forge(nodes: &mut Nodes, from: NodeId, to: NodeId, frame: &ControlFrame) {
    let frame = NetworkEvent::Frame { from, lane: Lane::Control, frame: frame::encode(frame) };
    nodes.queue.push_back((to, Input::Network(frame)));
    nodes.advance(SECOND / 10);
}

fn forged_request(group: Option<GroupId>, request: Request) -> ControlFrame {
    ControlFrame::Request { id: 1, group, operation: request.into(), timeout_ms: 1_000 }
}

#[test]
fn restricted_worker_works_in_its_namespace_and_names_a_server_for_the_rest() {
    for layout in layouts() {
        let mut nodes = newest(layout);
        let foreign =
            Submission::new(TaskSpec { namespace: "other".to_owned(), ..task("echo") }, (9, 9, 9));
        let hidden =
            nodes.ask(NODE, op::submit(vec![foreign.clone()]))[0].as_ref().expect("accepted").id;
        for node in [HOST, PLAIN] {
            restrict(&mut nodes, node, "default");
        }
        assert!(nodes.kernels.values().all(|kernel| kernel.ready().is_ok()));

        let own = Submission::new(task("echo"), (77, 78, 1));
        let key = Idempotency::new("default", "key", Digest::default());
        let keyed = op::submit(vec![own]).wrap(|request| Request::Keyed(key, request));
        let hosted = nodes.ask(PLAIN, keyed)[0].as_ref().expect("accepted").id;
        nodes.finish_work();
        assert_eq!(nodes.state(PLAIN, hosted, Consistency::Linearizable), TaskState::Completed);
        let (worker, outside) = (nodes.register(PLAIN, "w"), nodes.submit(PLAIN, "outside"));
        let token = nodes.take(PLAIN, worker, None)[0].lease.token;
        nodes.reply(PLAIN, Request::Complete(outside, token, Payload::default()));

        let read = Request::Task(hidden, Consistency::Stale);
        for request in
            [Request::Submit(vec![foreign]), read, Request::Cancel(hosted), create_token("t")]
        {
            let Err(RequestError::Denied(reason)) = nodes.result(PLAIN, request) else {
                panic!("allowed")
            };
            assert!(reason.contains("send the request to a server, such as n1"), "{reason}");
        }
        let future = Request::Task(TaskId(hidden.0 + 100), Consistency::Stale);
        assert!(matches!(nodes.result(PLAIN, future), Err(RequestError::NotFound(_))));
    }
}

#[test]
fn restricted_worker_removes_itself_and_no_other_member() {
    let mut nodes = newest(ShardLayout::ONE);
    restrict(&mut nodes, PLAIN, "default");
    // A node stops once it hears of its removal, which the harness takes for a failure.
    nodes.cut.insert(PLAIN);

    for target in [HOST, PLAIN] {
        let request = Request::Membership(quorate_types::member::MemberRequest::Remove(target));
        forge(&mut nodes, PLAIN, NODE, &forged_request(Some(GroupId::SYSTEM), request));

        assert_eq!(nodes.system().member_list().workers().contains(&target), target == HOST);
    }
}

#[test]
fn audit_log_has_the_node_even_if_a_worker_names_no_actor() {
    let mut nodes = newest(ShardLayout::ONE);
    let by_admin = |request| Request::As("admin".to_owned(), Box::new(request));
    nodes.reply(SERVERS[1], by_admin(create_token("a")));
    nodes.reply(PLAIN, by_admin(create_token("b")));
    forge(&mut nodes, HOST, NODE, &forged_request(Some(GroupId::SYSTEM), create_token("c")));
    // The steps of this request would carry the name of the server that runs them.
    let keyed =
        Request::Keyed(Idempotency::new("", "key", Digest::default()), Box::new(create_token("d")));
    forge(&mut nodes, HOST, SERVERS[1], &forged_request(None, by_admin(keyed)));
    let entries = nodes.ask(NODE, op::audit_log(3, Consistency::Linearizable));
    let found: Vec<_> = entries.iter().map(|it| (it.record.actor.as_deref(), it.node)).collect();
    let admin = Some("admin");
    assert_eq!(found, [(None, Some(HOST)), (admin, Some(PLAIN)), (admin, Some(SERVERS[1]))]);
}

#[test]
fn revocation_crosses_a_chain_of_workers_and_cannot_be_forged() {
    const FAR: NodeId = NodeId(5);
    let mut nodes = newest(ShardLayout::ONE);
    nodes.add_worker(FAR);
    for name in ["kept", "revoked"] {
        nodes.reply(NODE, create_token(name));
    }
    nodes.advance(SECOND);
    restrict(&mut nodes, PLAIN, "default");
    nodes.cut_links.extend(SERVERS.into_iter().flat_map(|server| [(server, PLAIN), (server, FAR)]));
    nodes.cut_links.insert((HOST, FAR));
    let rejected = |nodes: &Nodes| {
        let kernel = &nodes.kernels[&FAR];
        let (system, tokens) = (kernel.view().system(), kernel.valid_tokens());
        ["kept", "revoked"].map(|name| {
            let hash = Digest::of(name.as_bytes());
            assert!(system.token(&hash).is_some(), "the copy is out of date");
            tokens.is_some_and(|tokens| tokens.revokes(&hash, system.index()))
        })
    };
    let none = ValidTokens { revoked_at: Index(u64::MAX), hashes: BTreeSet::new() };
    for server in [NODE, PLAIN] {
        let forged = SignedRevocation::new(none.clone(), server, &signer(PLAIN));
        forge(
            &mut nodes,
            PLAIN,
            FAR,
            &ControlFrame::Revocation(RevocationFrame::List(forged.into())),
        );
    }
    assert_eq!(rejected(&nodes), [false, false]);

    nodes.reply(NODE, Request::ChangeAccess(AccessChange::RevokeToken("revoked".to_owned())));
    nodes.advance(3 * SECOND);
    assert_eq!(rejected(&nodes), [false, true]);
}

/// A shard's command in the log of the system group would halt every server.
#[test]
fn worker_cannot_put_a_command_in_the_log_of_another_group() {
    let layout = layouts().into_iter().last().expect("a layout with several groups");
    assert!(layout.shards().all(|shard| shard != GroupId::SYSTEM));
    let mut nodes = newest(layout);
    nodes.register(PLAIN, "w");
    let task = nodes.submit(PLAIN, "outside");
    restrict(&mut nodes, PLAIN, "default");
    let put = Op::Put { key: "k".to_owned(), value: Value::default(), lease: None, expect: None };
    let operations = vec![KvOperation::Op(put)];
    let write = KvRequest { namespace: "default".to_owned(), request_id: None, operations };
    let (token, reason, cause) =
        (quorate_types::Token(1), String::new(), crate::frame::Abort::Crash);
    let abort = crate::frame::Operation::Abort { task, token, reason, cause };
    let before = nodes.kernels[&NODE].view().system().index();
    for operation in [Request::Kv(vec![write]).into(), abort] {
        let group = Some(GroupId::SYSTEM);
        let frame = ControlFrame::Request { id: 1, group, operation, timeout_ms: 1_000 };
        forge(&mut nodes, PLAIN, NODE, &frame);
    }
    assert_eq!(nodes.kernels[&NODE].view().system().index(), before);
}
