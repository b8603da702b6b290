//! Registration of a follower and its agents with a slow or faulty leader.

use quorate_ledger::{NodeUp, ShardCommand, SystemCommand};
use quorate_types::NetworkEvent;

use super::*;
use crate::frame::{Operation, OperationError, Response};
use crate::request::PENDING_MAX;

const LEADER: NodeId = NodeId(2);

impl Harness {
    /// A kernel that follows node 2, which the test plays.
    fn follower(agents: &[&str]) -> Self {
        let agents: Vec<_> = agents.iter().map(|capability| ("default", *capability)).collect();
        let mut env = Self::with_members(&agents, &[NODE, LEADER]);
        env.feed(Input::Network(NetworkEvent::PeerUp(LEADER)));
        let leader = Some(LEADER);
        env.feed(Input::Leadership { group: GroupId::SYSTEM, leader, term: Term(1) });
        env
    }

    /// Takes the requests sent to the leader since the last call.
    fn requested(&mut self) -> Vec<(u64, Operation)> {
        let frames = std::mem::take(&mut self.sent).into_iter();
        let requested = frames.filter_map(|(to, lane, frame)| {
            assert_eq!((to, lane), (LEADER, Lane::Control));
            match frame::decode(&frame) {
                Ok(ControlFrame::Request { id, operation, .. }) => Some((id, operation)),
                Ok(_) => None,
                Err(error) => panic!("{error}"),
            }
        });
        requested.collect()
    }

    fn respond(&mut self, id: u64, result: Result<Response, OperationError>) {
        self.control(LEADER, &ControlFrame::Response { id, result });
    }

    fn register_node(&mut self) {
        let requested = self.requested();
        let [(id, Operation::NodeUp { api, shards, boot })] = &requested[..] else {
            panic!("{requested:?}")
        };
        let (shards, boot) = (*shards, *boot);
        let up = NodeUp { node: NODE, name: "one".into(), api: api.clone(), shards, boot };
        let Outcome::NodeUp(incarnation) = self.apply(SystemCommand::NodeUp(up)) else {
            panic!("expected an incarnation")
        };
        self.respond(*id, Ok(Response::NodeUp(incarnation)));
    }

    fn registration(&mut self) -> (u64, AgentSpec) {
        let mut requested = self.requested();
        let Some((id, Operation::Api(request))) = requested.pop() else { panic!("{requested:?}") };
        let Request::RegisterAgent(Registration { spec, .. }) = *request else {
            panic!("{request:?}")
        };
        assert!(requested.is_empty(), "{requested:?}");
        (id, spec)
    }

    fn registered(&mut self, spec: &AgentSpec) -> Reply {
        let outcome = self.apply(SystemCommand::RegisterAgent(spec.clone()));
        let Outcome::Registered(agent, incarnation) = outcome else { panic!("{outcome:?}") };
        for adoption in Ledger::adoptions(self.ledger(), self.ledger()) {
            self.apply(adoption);
        }
        Reply::Registered(agent, incarnation)
    }

    fn lease(&mut self, capability: &str, agent: AgentId, incarnation: Incarnation) -> TaskId {
        let submission = Submission::new(task(capability), (1, 1, self.index(GroupId::SYSTEM)));
        let Outcome::Submitted(each) = self.apply(ShardCommand::submit(vec![submission])) else {
            panic!("a submission is answered with its tasks")
        };
        let task = each[0].as_ref().expect("accepted").id;
        let outcome =
            self.apply(ShardCommand::Assign(vec![assignment(task, (agent, incarnation))]));
        assert!(matches!(&outcome, Outcome::Assigned(tokens) if tokens[0].is_ok()), "{outcome:?}");
        task
    }
}

#[test]
fn twice_registered_agent_uses_latest_incarnation() {
    for (omit_events, answer_last) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut env = Harness::follower(&["echo"]);
        env.omit_events = omit_events;
        env.register_node();
        let (id, spec) = env.registration();
        env.advance(Duration::from_millis(1_100));
        assert_eq!(env.registration(), (id, spec.clone()), "a slow commit is resent");

        let first = env.registered(&spec);
        if !answer_last {
            env.respond(id, Ok(Response::Api(Box::new(first.clone()))));
        }
        let Reply::Registered(agent, last) = env.registered(&spec) else { panic!("registered") };
        if answer_last {
            env.respond(id, Ok(Response::Api(Box::new(first))));
        }
        assert_eq!(last, Incarnation(2));
        let task = env.lease("echo", agent, last);
        let started: Vec<_> = env.work.iter().map(|(_work, order)| order.task).collect();
        assert_eq!(started, [Some(task)], "snapshot {omit_events}, answered last {answer_last}");
    }
}

#[test]
fn unexpected_responses_are_retried() {
    let mut env = Harness::follower(&["echo"]);
    let wrong = [
        Response::Unused(Vec::new()),
        Response::Api(Box::new(Reply::Done)),
        Response::NodeUp(Incarnation(1)),
        Response::Api(Box::new(Reply::Leases(Vec::new()))),
    ];
    for done in &wrong[..2] {
        let (id, operation) = env.requested().pop().expect("the node registers");
        assert!(matches!(operation, Operation::NodeUp { .. }));
        env.respond(id, Ok(done.clone()));
        env.advance(Duration::from_millis(500));
    }
    env.register_node();
    for done in &wrong {
        let (id, _spec) = env.registration();
        env.respond(id, Ok(done.clone()));
        env.advance(Duration::from_millis(500));
    }
    let (id, spec) = env.registration();
    let registered = env.registered(&spec);
    env.respond(id, Ok(Response::Api(Box::new(registered.clone()))));
    let Reply::Registered(agent, incarnation) = registered else { panic!("registered") };
    env.lease("echo", agent, incarnation);
    let (work, _order) = env.work.pop().expect("the agent still works");

    env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    for done in &wrong[2..] {
        let (id, operation) = env.requested().pop().expect("the result is sent");
        let Operation::Api(request) = &operation else { panic!("{operation:?}") };
        assert!(matches!(**request, Request::Complete(..)), "{request:?}");
        env.respond(id, Ok(done.clone()));
        env.advance(Duration::from_millis(100));
    }

    env.sent.clear();
    let client = env.request(Request::Policies(Consistency::Linearizable));
    let (id, _operation) = env.requested().pop().expect("a read index is requested");
    env.respond(id, Ok(wrong[0].clone()));
    assert_eq!((env.response(client), env.requested()), (None, vec![]), "the retry is delayed");
    env.advance(Duration::from_millis(100));
    let (id, operation) = env.requested().pop().expect("the request is retried");
    assert_eq!(operation, Operation::Barrier);
    env.respond(id, Ok(Response::Barrier(Index(0))));
    assert!(matches!(env.response(client), Some(Ok(Reply::Policies(_)))));
}

#[test]
fn node_registers_despite_full_request_table() {
    let mut env = Harness::with_agents(&["echo"]);
    env.lead(false);
    for number in 0..u64::try_from(PENDING_MAX).expect("a number") {
        let request = Request::Policies(Consistency::Linearizable);
        let (id, timeout) = (ApiRequestId(1_000_000 + number), Duration::from_secs(60));
        env.kernel.handle(env.now(), Input::Request { id, request, timeout });
    }
    let late = env.request(Request::Policies(Consistency::Linearizable));
    assert!(
        matches!(env.response(late), Some(Err(RequestError::Busy { .. }))),
        "the table is full"
    );

    env.apply(node_down());
    assert!(env.kernel.ready().is_err(), "the node is fenced");
    env.lead(true);
    assert!(env.kernel.ready().is_ok(), "the node registered again");
    let task = env.submit("echo");
    assert_eq!(env.state(task), TaskState::Leased, "its agents registered again");
}

#[test]
fn rejected_registration_is_not_retried() {
    let bad = "x".repeat(10_000);
    let mut env = Harness::with_agents(&["echo", &bad]);
    let before = env.index(GroupId::SYSTEM);
    env.advance(Duration::from_secs(5));
    assert_eq!(env.index(GroupId::SYSTEM), before, "a rejected registration is not retried");
    let task = env.submit("echo");
    assert_eq!(env.state(task), TaskState::Leased, "the others work");
}

#[test]
fn registration_backs_off_when_leader_is_busy() {
    let mut env = Harness::follower(&["echo"]);
    let busy = || {
        Err(OperationError::Refused(RequestError::Busy { what: "log".into(), retry_after_ms: 20 }))
    };
    let mut requested = 0;
    let end = env.now + Duration::from_secs(1);
    while env.now < end {
        for (id, _operation) in env.requested() {
            requested += 1;
            env.respond(id, busy());
        }
        env.advance(Duration::from_millis(10));
    }
    assert!((4..=6).contains(&requested), "{requested} times within a second");
}
