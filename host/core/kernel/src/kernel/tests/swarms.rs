//! Broadcasts, mailboxes, direct calls and the leaders of swarms.

use quorate_ledger::{AgentMove, ClusterCommand, NodeUp};
use quorate_membership::Config;
use quorate_types::DisconnectReason;
use quorate_types::agent::AgentOptions;
use quorate_types::swarm::{
    BroadcastReport, Envelope, Gather, MissingMember, Recipients, SwarmChange, SwarmLeader,
    SwarmReply, SwarmRequest,
};
use quorate_types::worker::{WorkPoll, WorkerRequest};

use super::*;
use crate::frame::CallFrame;
use crate::frame::swarm::{Content, MemberOutcome, Refusal, SwarmFrame};
use crate::io::WorkFailure;

const PEER: NodeId = NodeId(2);

type Id = (AgentId, Incarnation);

/// A leader whose hosted agents, with two slots each, have joined the swarm `s`.
fn cluster(agents: &[&str], members: &[NodeId]) -> Harness {
    let hosted: Vec<_> = agents.iter().map(|capability| ("default", *capability)).collect();
    let mut env = Harness::with_members(&hosted, members);
    env.lead(true);
    for capability in agents {
        env.reply(change(true, &format!("{capability}-agent")));
    }
    env
}

fn change(joins: bool, agent: &str) -> Request {
    let (namespace, swarm, agents) = ("default".to_owned(), "s".to_owned(), vec![agent.to_owned()]);
    Request::ChangeSwarm(match joins {
        true => SwarmChange::Join { namespace, swarm, agents },
        false => SwarmChange::Leave { namespace, swarm, agents },
    })
}

fn member(spec: AgentSpec) -> Registration {
    let options = AgentOptions { swarms: ["s".to_owned()].into(), ..AgentOptions::default() };
    Registration { options, ..spec.into() }
}

fn register_member(env: &mut Harness, name: &str) -> Id {
    env.ask(op::register_with_options(member(worker_spec(name, &["echo"]))))
}

/// The inputs of the calls with which a poll was answered.
fn polled(env: &mut Harness, poll: ApiRequestId) -> Vec<Payload> {
    let reply = env.response(poll).expect("answered").expect("not refused");
    let Reply::Work(work) = reply else { panic!("{reply:?}") };
    work.calls.into_iter().map(|call| call.input).collect()
}

/// Connects node 2, which hosts these members.
fn add_peer(env: &mut Harness, names: &[&str]) -> Vec<AgentId> {
    let mut peer = Membership::new(Config::new(PEER, [NODE, PEER].into(), Incarnation(1)), 2);
    peer.peer_up(env.now, NODE);
    env.peers.insert(PEER, peer);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    env.advance(SECOND);
    let up = NodeUp { node: PEER, name: "node-2".to_owned(), api: None, shards: 1, boot: 2 };
    env.apply(SystemCommand::NodeUp(up));
    let register = |name: &&str| {
        let (node, node_incarnation) = (PEER, Incarnation(1));
        let spec = AgentSpec { node, node_incarnation, hosted: true, ..worker_spec(name, &["x"]) };
        let outcome = env.apply(SystemCommand::Register(member(spec)));
        let Outcome::Registered(agent, _incarnation) = outcome else { panic!("{outcome:?}") };
        agent
    };
    names.iter().map(register).collect()
}

fn message(to: Recipients, body: impl Into<Bytes>) -> Request {
    let envelope = Envelope {
        namespace: "default".to_owned(),
        to,
        capability: None,
        content_type: "text/plain".to_owned(),
        body: body.into(),
        trace: TraceId::default(),
        parent: None,
    };
    Request::Swarm(SwarmRequest::Send(Box::new(envelope)), Consistency::Linearizable)
}

fn broadcast(env: &mut Harness, gather: Gather, body: &'static str) -> ApiRequestId {
    env.request(message(Recipients::Swarm("s".to_owned(), gather), body))
}

fn report(env: &mut Harness, id: ApiRequestId) -> BroadcastReport {
    let reply = env.response(id).expect("answered").expect("not refused");
    let Reply::Swarm(SwarmReply::Broadcast(report)) = reply else { panic!("{reply:?}") };
    *report
}

fn notify(env: &mut Harness, body: &'static str) -> BroadcastReport {
    let id = broadcast(env, Gather::Nothing, body);
    report(env, id)
}

fn names(members: &[MissingMember]) -> Vec<&str> {
    members.iter().map(|member| member.name.as_str()).collect()
}

/// Ends the oldest work for a capability, and returns its input.
fn finish(env: &mut Harness, capability: &str, result: Result<&'static str, &str>) -> Payload {
    let at = env.work.iter().position(|(_work, order)| order.capability == capability);
    let (work, order) = env.work.remove(at.expect("running work"));
    let result = result.map(|body| Payload::Inline(body.into()));
    env.feed(Input::WorkEnded(work, result.map_err(|why| WorkFailure::retryable(why.to_owned()))));
    order.input
}

fn leader(env: &mut Harness) -> SwarmLeader {
    let request = op::swarm_leader("default".to_owned(), "s".to_owned(), Consistency::Linearizable);
    env.ask(request).expect("a leader")
}

fn from_peer(env: &mut Harness, frame: SwarmFrame) {
    let frame = frame::encode(&CallFrame::Swarm(frame));
    env.feed(Input::Network(NetworkEvent::Frame { from: PEER, lane: Lane::Call, frame }));
}

fn swarm_frames(env: &mut Harness) -> Vec<SwarmFrame> {
    let calls = env.sent.drain(..).filter(|(_to, lane, _frame)| *lane == Lane::Call);
    let frames = calls.filter_map(|(_to, _lane, frame)| frame::decode::<CallFrame>(&frame).ok());
    frames
        .filter_map(|one| if let CallFrame::Swarm(one) = one { Some(one) } else { None })
        .collect()
}

#[test]
fn slow_member_fills_only_its_own_mailbox() {
    let mut env = cluster(&["fast", "slow"], &[NODE]);
    let entries = env.index(GroupId::SYSTEM);
    for body in ["1", "2", "3"].into_iter().chain(["more"; 1021]) {
        assert_eq!(notify(&mut env, body), BroadcastReport { delivered: 2, ..Default::default() });
        assert_eq!(finish(&mut env, "fast", Ok("")), Payload::Inline(body.into()));
    }
    let full = notify(&mut env, "refused");
    assert_eq!((full.delivered, names(&full.missing)), (1, vec!["slow-agent"]));
    assert_eq!(full.missing[0].reason, "its mailbox is full");
    for body in ["1", "2", "3"] {
        assert_eq!(finish(&mut env, "slow", Err("crashed")), Payload::Inline(body.into()));
    }
    env.advance(TIMEOUT + SECOND);
    assert!(env.work.is_empty(), "expired messages never start");
    assert_eq!(notify(&mut env, "later").delivered, 2);
    assert_eq!((env.work.len(), env.index(GroupId::SYSTEM)), (2, entries));
}

#[test]
fn mailbox_keeps_a_message_while_routed_calls_fill_the_agent() {
    let mut env = cluster(&["echo"], &[NODE]);
    for id in 1..=8 {
        env.feed(Input::Call { id: CallId(id), spec: Box::new(call("echo")) });
    }
    assert_eq!((notify(&mut env, "kept").delivered, env.work.len()), (1, 8));
    (0..8).for_each(|_call| _ = finish(&mut env, "echo", Ok("")));
    env.advance(SECOND);
    assert_eq!(finish(&mut env, "echo", Ok("")), Payload::Inline("kept".into()));
    assert!(env.work.is_empty(), "the message runs once");
}

#[test]
fn replies_are_gathered_until_the_deadline_or_the_first_n() {
    let mut env = cluster(&["a", "b", "c"], &[NODE]);
    let id = broadcast(&mut env, Gather::All, "?");
    finish(&mut env, "b", Ok("yes"));
    finish(&mut env, "a", Err("broken"));
    assert!(env.response(id).is_none());
    env.advance(TIMEOUT);
    let all = report(&mut env, id);
    assert_eq!((all.delivered, all.missing.len(), names(&all.unanswered)), (3, 0, vec!["c-agent"]));
    let replies = all.replies.into_iter().flatten().map(|reply| (reply.result, reply.error));
    let expected = [(Some(Payload::Inline("yes".into())), None), (None, Some("broken".to_owned()))];
    assert_eq!(replies.collect::<Vec<_>>(), expected);

    let id = broadcast(&mut env, Gather::First(1), "?");
    finish(&mut env, "a", Err("broken"));
    assert!(env.response(id).is_none(), "an error is not one of the first N");
    finish(&mut env, "c", Ok("yes"));
    assert_eq!(names(&report(&mut env, id).unanswered), ["b-agent"]);
    assert_eq!(env.work.len(), 1, "the other member still gets the message");
}

#[test]
fn each_node_gets_one_frame_and_a_lost_node_is_reported() {
    let mut env = cluster(&["local"], &[NODE, PEER]);
    let remote = add_peer(&mut env, &["r1", "r2", "r3"]);
    let id = broadcast(&mut env, Gather::All, "?");
    let frames = swarm_frames(&mut env);
    let [SwarmFrame::Deliver { message, members, .. }] = &frames[..] else { panic!("{frames:?}") };
    assert_eq!((members.len(), env.work.len()), (3, 1), "the local member does not wait");
    let (message, refused) = (*message, vec![(remote[0], Refusal::MailboxFull)]);
    from_peer(&mut env, SwarmFrame::Accepted { message, refused });
    let outcome = (message, remote[1], MemberOutcome::Replied("yes".into()));
    from_peer(&mut env, SwarmFrame::Finished(vec![outcome.clone(), outcome]));
    finish(&mut env, "local", Ok("yes"));
    let unconfirmed = broadcast(&mut env, Gather::Nothing, "!");
    assert!(env.response(id).is_none() && env.response(unconfirmed).is_none());

    env.peers.clear();
    env.feed(Input::Network(NetworkEvent::PeerDown(PEER, DisconnectReason::Refused)));
    let all = report(&mut env, id);
    assert_eq!((all.delivered, names(&all.missing)), (3, vec!["r1"]));
    assert_eq!((all.replies.expect("replies").len(), names(&all.unanswered)), (2, vec!["r3"]));
    for lost in [report(&mut env, unconfirmed), notify(&mut env, "!")] {
        assert_eq!((lost.delivered, names(&lost.missing)), (1, vec!["r1", "r2", "r3"]));
    }
}

#[test]
fn deposed_leader_refuses_a_call_and_the_next_one_gets_it() {
    let mut env = cluster(&["a", "b"], &[NODE, PEER]);
    add_peer(&mut env, &[]);
    let first = leader(&mut env);
    let request = SwarmRequest::AwaitLeader("default".into(), "s".into(), Some(first.token));
    let watch = env.request(Request::Swarm(request, Consistency::Stale));
    // Two calls take both slots, so the third waits in the mailbox.
    let calls =
        ["1", "2", "3"].map(|body| env.request(message(Recipients::Leader("s".into()), body)));
    assert!(env.response(watch).is_none());
    env.reply(change(false, "a-agent"));
    let second = leader(&mut env);
    assert!(second.name == "b-agent" && second.token > first.token);
    let seen = Reply::Swarm(SwarmReply::Leader(Some(second.clone())));
    assert_eq!(env.response(watch), Some(Ok(seen)));

    finish(&mut env, "a", Ok("old"));
    env.advance(SECOND);
    assert_eq!(finish(&mut env, "b", Ok("new")), Payload::Inline("3".into()));
    for (id, leader) in [(calls[0], &first), (calls[2], &second)] {
        let Some(Ok(Reply::Swarm(SwarmReply::Answer(answer)))) = env.response(id) else {
            panic!("an answer")
        };
        assert_eq!((answer.agent, answer.token), (leader.agent, Some(leader.token)));
    }

    let content = Box::new(Content {
        node_incarnation: Incarnation(1),
        namespace: "default".to_owned(),
        swarm: Some("s".to_owned()),
        leader: Some(first.token),
        wants_reply: true,
        capability: None,
        content_type: String::new(),
        body: Bytes::new(),
        trace: TraceId::default(),
        parent: None,
        forwarded_for: None,
    });
    let members = vec![(first.agent, first.incarnation)];
    from_peer(&mut env, SwarmFrame::Deliver { message: 1, members, timeout_ms: 100, content });
    let frames = swarm_frames(&mut env);
    let [SwarmFrame::Accepted { refused, .. }] = &frames[..] else { panic!("{frames:?}") };
    assert_eq!(refused, &[(first.agent, Refusal::Deposed)]);
}

#[test]
fn direct_call_names_its_error() {
    let mut env = cluster(&["echo"], &[NODE]);
    env.register_as("tasks-only", &["echo"], None);
    let to = |agent: &str| message(Recipients::Agent(agent.to_owned()), "hello");
    assert!(matches!(env.error(to("nobody")), RequestError::NotFound(_)));
    assert!(matches!(env.error(to("tasks-only")), RequestError::Conflict(_)));
    let unknown = message(Recipients::Swarm("other".to_owned(), Gather::Nothing), "");
    assert!(matches!(env.error(unknown), RequestError::NotFound(_)));
    let id = env.request(to("a1"));
    finish(&mut env, "echo", Err("broken"));
    assert_eq!(env.response(id), Some(Err(RequestError::Agent("broken".to_owned()))));
    let id = env.request(to("echo-agent"));
    env.advance(TIMEOUT);
    assert!(env.response(id).is_some_and(|result| result.is_err_and(|error| error.is_in_doubt())));
    assert!(env.work.is_empty(), "a call that has started is not repeated");
}

#[test]
fn only_messages_to_leaders_need_a_quorum() {
    let mut env = cluster(&["echo"], &[NODE]);
    env.lead(false);
    assert_eq!(notify(&mut env, "hello").delivered, 1);
    let id = env.request(Request::Swarm(SwarmRequest::List(None), Consistency::Linearizable));
    let call = env.request(message(Recipients::Leader("s".to_owned()), ""));
    assert_eq!(env.work.len(), 1, "a leader that may have been replaced is not called");
    env.advance(TIMEOUT);
    for id in [id, call] {
        assert!(matches!(env.response(id), Some(Err(RequestError::Unavailable(_)))));
    }
}

#[test]
fn calls_that_wait_for_a_quorum_count_against_the_memory_limit() {
    let mut env = cluster(&["echo"], &[NODE]);
    env.lead(false);
    let body = Bytes::from(vec![0_u8; 1 << 20]);
    let to_leader = || message(Recipients::Leader("s".to_owned()), body.clone());
    let waiting: Vec<_> = (0..256).map(|_call| env.request(to_leader())).collect();
    assert!(waiting.iter().all(|id| env.response(*id).is_none()));
    assert!(matches!(env.error(to_leader()), RequestError::Busy { .. }));
    let list = env.reply(Request::Swarm(SwarmRequest::List(None), Consistency::Stale));
    assert!(matches!(list, Reply::Swarm(SwarmReply::List(_))), "reads are still served");

    env.feed(Input::CancelRequest(waiting[0]));
    let next = env.request(to_leader());
    assert!(env.response(next).is_none(), "a cancelled call frees its memory");
}

#[test]
fn external_leader_steps_down_when_its_poll_is_cut_off() {
    let mut env = cluster(&[], &[NODE]);
    let [one, _two] = ["one", "two"].map(|name| register_member(&mut env, name));
    let first = leader(&mut env);
    let poll = env.take(one, 3_000);
    env.feed(Input::CancelRequest(poll));
    let poll = env.take(one, 3_000);
    env.advance(SECOND);
    assert_eq!(leader(&mut env), first, "a worker that polls again keeps its leadership");
    env.feed(Input::CancelRequest(poll));
    env.advance(Duration::from_millis(20));
    assert_eq!(leader(&mut env).name, "two");
}

#[test]
fn external_worker_that_joins_by_command_gets_broadcasts_on_its_open_poll() {
    let mut env = cluster(&[], &[NODE]);
    let (agent, incarnation) =
        env.ask(op::register_with_options(worker_spec("late", &["echo"]).into()));
    let poll = env.take((agent, incarnation), 3_000);
    env.reply(change(true, "late"));
    assert_eq!(notify(&mut env, "joined").delivered, 1);
    env.advance(SECOND);
    assert_eq!(polled(&mut env, poll), [Payload::Inline("joined".into())]);

    let worker = register_member(&mut env, "late");
    assert_eq!(notify(&mut env, "declared too").delivered, 1);
    let poll = env.take(worker, 3_000);
    assert_eq!(polled(&mut env, poll), [Payload::Inline("declared too".into())]);
}

#[test]
fn standing_polls_share_one_encoding_of_a_broadcast_which_keeps_its_place_among_calls() {
    let mut env = cluster(&[], &[NODE]);
    let members = ["one", "two"].map(|name| register_member(&mut env, name));
    notify(&mut env, "first");
    broadcast(&mut env, Gather::All, "second");
    env.advance(SECOND / 100);
    notify(&mut env, "third");

    let [one, two] = members.map(|(agent, incarnation)| {
        let poll = WorkPoll { is_standing: true, ..WorkPoll::new(agent, incarnation, 4, 500) };
        let id = env.request(Request::Worker(WorkerRequest::Poll(poll)));
        let Some(Ok(Reply::Work(work))) = env.response(id) else { panic!("no work") };
        work
    });
    assert_eq!(one.broadcasts[0].head.as_ptr(), two.broadcasts[0].head.as_ptr());

    for mut work in [one, two] {
        work.decode_broadcasts().expect("valid heads");
        let inputs: Vec<_> = work.calls.into_iter().map(|call| call.input).collect();
        assert_eq!(inputs, ["first", "second", "third"].map(|body| Payload::Inline(body.into())));
    }
}

#[test]
fn call_that_a_deposed_external_leader_has_not_taken_goes_to_the_next() {
    let mut env = cluster(&[], &[NODE]);
    let [one, two] = ["one", "two"].map(|name| register_member(&mut env, name));
    env.request(message(Recipients::Leader("s".into()), "taken"));
    let poll = env.take(one, 3_000);
    assert_eq!(polled(&mut env, poll), [Payload::Inline("taken".into())]);
    env.request(message(Recipients::Leader("s".into()), "queued"));
    env.reply(change(false, "one"));
    env.advance(SECOND);
    let poll = env.take(two, 3_000);
    assert_eq!(polled(&mut env, poll), [Payload::Inline("queued".into())]);
    let poll = env.take(two, 500);
    env.advance(SECOND);
    assert_eq!(polled(&mut env, poll), [], "a call that may have started is not repeated");
}

#[test]
fn external_member_gets_messages_in_order_whether_or_not_they_want_replies() {
    let mut env = cluster(&[], &[NODE]);
    let worker = register_member(&mut env, "w");
    notify(&mut env, "1");
    broadcast(&mut env, Gather::All, "2");
    notify(&mut env, "3");
    let mut inputs = Vec::new();
    while inputs.len() < 3 {
        let poll = env.take(worker, 1_000);
        inputs.extend(polled(&mut env, poll));
    }
    assert_eq!(inputs, ["1", "2", "3"].map(|body| Payload::Inline(body.into())));
}

#[test]
fn absent_external_member_fills_only_its_own_queue_until_the_messages_expire() {
    let mut env = cluster(&[], &[NODE]);
    let [present, absent] = ["present", "absent"].map(|name| register_member(&mut env, name));
    for sent in 1..=1025 {
        let report = notify(&mut env, "kept");
        assert_eq!(names(&report.missing), if sent <= 1024 { vec![] } else { vec!["absent"] });
        let poll = env.take(present, 1_000);
        assert_eq!(polled(&mut env, poll).len(), 1);
    }
    let direct = env.error(message(Recipients::Agent("absent".into()), "refused"));
    assert!(matches!(direct, RequestError::Busy { .. }), "{direct}");
    for _second in 0..=TIMEOUT.as_secs() {
        for (agent, incarnation) in [present, absent] {
            env.reply(Request::Heartbeat(agent, incarnation, None));
        }
        env.advance(SECOND);
    }
    let subsystems = &env.kernel.subsystems;
    let counts = subsystems.swarms.counts(&subsystems.agents);
    assert_eq!((counts.accepted, counts.dropped), (2049, 1024));
    assert_eq!(notify(&mut env, "later").delivered, 2);
    let poll = env.take(absent, 1_000);
    assert_eq!(polled(&mut env, poll), [Payload::Inline("later".into())]);
}

fn move_worker(env: &mut Harness, (agent, incarnation): Id, from: NodeId, node: NodeId) {
    env.apply(SystemCommand::Cluster(ClusterCommand::Drain(from, true)));
    env.apply(SystemCommand::MoveAgents(vec![AgentMove { agent, incarnation, node }]));
    env.apply(SystemCommand::Cluster(ClusterCommand::Drain(from, false)));
    assert_eq!(env.ledger().agent(agent).expect("a record").spec.node, node);
}

#[test]
fn waiting_messages_follow_a_worker_and_keep_their_order() {
    let mut env = cluster(&[], &[NODE, PEER]);
    add_peer(&mut env, &[]);
    worker_moves::list_members(&mut env, &[NODE, PEER]);
    let worker = register_member(&mut env, "outside");
    notify(&mut env, "1");
    let question = broadcast(&mut env, Gather::All, "2");
    notify(&mut env, "3");

    move_worker(&mut env, worker, NODE, PEER);
    let forwarded = swarm_frames(&mut env);
    let [_, SwarmFrame::Deliver { message, .. }, _] = forwarded[..] else {
        panic!("{forwarded:?}")
    };
    let outcome = (message, worker.0, MemberOutcome::Replied("yes".into()));
    from_peer(&mut env, SwarmFrame::Finished(vec![outcome]));
    assert_eq!(report(&mut env, question).replies.expect("gathered").len(), 1);

    // The same frames now arrive at the worker's new node, behind a newer message.
    move_worker(&mut env, worker, PEER, NODE);
    notify(&mut env, "4");
    forwarded.into_iter().for_each(|frame| from_peer(&mut env, frame));
    env.advance(SECOND / 2);
    let poll = env
        .request(Request::Worker(WorkerRequest::Poll(WorkPoll::new(worker.0, worker.1, 4, 100))));
    assert_eq!(polled(&mut env, poll), ["1", "2", "3", "4"].map(|it| Payload::Inline(it.into())));
}

#[test]
fn message_without_a_capability_reaches_only_agents_that_have_one() {
    let mut env = cluster(&["echo"], &[NODE]);
    let shop = member(worker_spec("shop", &["refund", "ship"]));
    let options = AgentOptions { calls: true, ..shop.options.clone() };
    env.ask(op::register_with_options(Registration { options, ..shop }));

    let report = notify(&mut env, "hello");

    assert_eq!(env.work.len(), 1);
    assert_eq!(names(&report.missing), ["shop"]);
    assert_eq!(
        report.missing[0].reason,
        "the message names no capability; name one of: refund, ship"
    );
}
