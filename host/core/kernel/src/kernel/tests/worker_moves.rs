//! External workers whose node restarts, goes down or is drained.

use quorate_ledger::{ClusterCommand, ClusterMember, NodeUp, ShardCommand};
use quorate_types::Retry;
use quorate_types::agent::AgentStatus;
use quorate_types::recovery::Loss;
use quorate_types::service::NodePhase;

use super::*;
use crate::frame::Sighting;

const HOME: NodeId = NodeId(2);
const PEER: NodeId = NodeId(3);

fn start(env: &mut Harness, node: NodeId, boot: u64) {
    let up = NodeUp { node, name: format!("node-{}", node.0), api: None, shards: 1, boot };
    env.apply(SystemCommand::NodeUp(up));
}

/// A worker that registered at `HOME`, and holds the lease of a task that has one attempt.
fn with_lease() -> (Harness, Worker, TaskId) {
    let mut env = Harness::with_members(&[], &[NODE, HOME, PEER]);
    env.lead(true);
    [HOME, PEER].into_iter().for_each(|node| start(&mut env, node, 1));
    let spec = AgentSpec { node_incarnation: Incarnation(1), ..worker_spec("outside", &["echo"]) };
    let registered = env.apply(SystemCommand::RegisterAgent(AgentSpec { node: HOME, ..spec }));
    let Outcome::Registered(agent, incarnation) = registered else { panic!("{registered:?}") };
    let spec = TaskSpec { retry: Retry { attempts_max: 1, ..Retry::default() }, ..task("echo") };
    let submission = Submission { counts_lost: true, ..Submission::new(spec, (1, 1, 1)) };
    let task = env.submit_all(vec![submission])[0];
    env.apply(ShardCommand::Assign(vec![assignment(task, (agent, incarnation))]));
    assert_eq!(env.state(task), TaskState::Leased);
    (env, (agent, incarnation), task)
}

/// Only a listed member can be drained.
pub(super) fn list_members(env: &mut Harness, nodes: &[NodeId]) {
    let member = |id: NodeId| ClusterMember {
        id,
        name: format!("node-{}", id.0),
        peer: peer_of_key(&Digest(signer(id).key().0)),
        address: format!("127.0.0.1:{}", 7_000 + id.0),
    };
    env.apply(SystemCommand::SeedMembers(nodes.iter().copied().map(member).collect()));
}

fn lose_home(env: &mut Harness) {
    let (incarnation, reason) = (Incarnation(1), "refused".to_owned());
    env.apply(SystemCommand::NodeDown(NodeDown { node: HOME, incarnation, reason }));
}

/// The worker's node, unless the worker is detached.
fn node_of(env: &Harness, (agent, incarnation): Worker) -> Option<NodeId> {
    let record = env.ledger().agent(agent).expect("a record");
    assert_eq!((record.incarnation, &record.retired), (incarnation, &None));
    (!env.ledger().is_detached(record)).then_some(record.spec.node)
}

fn status(env: &mut Harness, agent: AgentId) -> AgentStatus {
    let detail = env.ask(op::agent(agent, Consistency::Linearizable));
    detail.status
}

#[test]
fn live_worker_moves_with_its_lease_and_gets_new_tasks() {
    let (mut env, worker, task) = with_lease();
    let token = env.ledger().lease(task).expect("a lease").token;
    lose_home(&mut env);
    env.advance(SECOND);
    assert_eq!(node_of(&env, worker), None);
    for _beat in 0..20 {
        env.reply(Request::Heartbeat(worker.0, worker.1, None));
        env.advance(SECOND);
        assert_eq!(node_of(&env, worker), Some(NODE));
    }
    env.reply(Request::Complete(task, token, Payload::default()));
    assert_eq!(env.state(task), TaskState::Completed);
    let next = env.submit("echo");
    let poll = env.take(worker, 0);
    env.advance(SECOND);
    assert_eq!(env.leases(poll)[0].lease.task, next);
}

#[test]
fn only_a_detached_worker_moves_to_the_node_that_reports_it() {
    let (mut env, worker @ (agent, incarnation), task) = with_lease();
    let report = |env: &mut Harness, from| {
        let sighting = Sighting { agent, incarnation, ago_ms: 0, at: env.now, is_paused: false };
        env.control(from, &ControlFrame::Seen(vec![sighting]));
        env.advance(SECOND);
    };
    report(&mut env, PEER);
    assert_eq!(node_of(&env, worker), Some(HOME));
    env.advance(2 * SECOND);
    start(&mut env, HOME, 2);
    env.advance(SECOND);
    assert_eq!(node_of(&env, worker), None, "an old contact moves nothing");
    report(&mut env, PEER);
    assert_eq!(node_of(&env, worker), Some(PEER));
    assert_eq!(env.state(task), TaskState::Leased);
}

#[test]
fn worker_that_dies_with_its_node_is_fenced_and_its_task_is_not_charged() {
    let (mut env, worker, task) = with_lease();
    let token = env.ledger().lease(task).expect("a lease").token;
    lose_home(&mut env);
    env.advance(9 * SECOND);
    assert_eq!(env.state(task), TaskState::Leased);
    env.advance(3 * SECOND);
    assert_eq!(env.state(task), TaskState::Queued, "the only attempt is not used up");
    assert_eq!(status(&mut env, worker.0), AgentStatus::Down, "before the usual 15 seconds");
    let late = env.error(Request::Complete(task, token, Payload::default()));
    assert!(matches!(late, RequestError::Conflict(_)), "{late:?}");

    start(&mut env, HOME, 2);
    let record = env.ledger().agent(worker.0).expect("a record");
    assert_eq!((record.retired.is_some(), record.ended), (true, Some(Loss::Node)));
}

#[test]
fn detached_worker_that_registers_again_has_not_crashed() {
    let (mut env, worker, task) = with_lease();
    start(&mut env, HOME, 2);
    assert_eq!(env.register_as("outside", &["echo"], None).0, worker.0);
    assert_eq!(env.state(task), TaskState::Queued, "the only attempt is not used up");
}

#[test]
fn worker_leaves_a_drained_node_only_for_one_that_serves() {
    let (mut env, worker, task) = with_lease();
    list_members(&mut env, &[NODE, HOME, PEER]);
    let drain = |node, drained| SystemCommand::Cluster(ClusterCommand::Drain(node, drained));
    let node_after_contact = |env: &mut Harness| {
        env.reply(Request::Heartbeat(worker.0, worker.1, None));
        env.advance(SECOND);
        node_of(env, worker)
    };

    env.apply(drain(HOME, true));
    env.apply(drain(NODE, true));
    assert_eq!(node_after_contact(&mut env), Some(HOME));

    env.apply(drain(NODE, false));
    assert_eq!(node_after_contact(&mut env), Some(NODE));
    assert_eq!(env.state(task), TaskState::Leased);
}

#[test]
fn restart_ends_the_drain_of_a_stop_but_not_that_of_an_operator() {
    let (mut env, ..) = with_lease();
    list_members(&mut env, &[NODE, HOME, PEER]);
    let stopping = |node| SystemCommand::Cluster(ClusterCommand::Stopping(node, Incarnation(1)));
    env.apply(SystemCommand::Cluster(ClusterCommand::Drain(PEER, true)));

    for node in [HOME, PEER] {
        env.apply(stopping(node));
        assert_eq!(env.ledger().phase(node), NodePhase::Stopping);
        start(&mut env, node, 2);
        assert!(matches!(env.apply(stopping(node)), Outcome::Rejected(_)), "a late repetition");
    }

    let phases = [HOME, PEER].map(|node| env.ledger().phase(node));
    assert_eq!(phases, [NodePhase::Serving, NodePhase::Drained]);
}

#[test]
fn drained_node_answers_calls_without_another_agent_while_its_tasks_run() {
    let mut env = Harness::with_agents(&["flow", "tool"]);
    list_members(&mut env, &[NODE]);
    env.submit("flow");
    env.apply(SystemCommand::Cluster(ClusterCommand::Drain(NODE, true)));
    let is_served = |env: &mut Harness, id| {
        env.feed(Input::Call { id: CallId(id), spec: Box::new(call("tool")) });
        env.advance(SECOND / 10);
        env.work.iter().any(|(_work, order)| order.capability == "tool")
    };

    assert!(is_served(&mut env, 1));
    env.finish_all(&Ok(Payload::default()));
    assert!(!is_served(&mut env, 2), "further calls would keep the drain from ending");
}
