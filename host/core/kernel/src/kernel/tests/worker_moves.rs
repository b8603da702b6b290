//! External workers whose node restarts or goes down.

use quorate_ledger::{NodeUp, ShardCommand};
use quorate_types::Retry;
use quorate_types::agent::AgentStatus;
use quorate_types::recovery::Loss;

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
    env.apply(SystemCommand::RaiseFeatureLevel(quorate_ledger::FEATURE_LEVEL_SUPPORTED));
    [HOME, PEER].into_iter().for_each(|node| start(&mut env, node, 1));
    let spec = AgentSpec { node_incarnation: Incarnation(1), ..worker_spec("outside", &["echo"]) };
    let registered = env.apply(SystemCommand::RegisterAgent(AgentSpec { node: HOME, ..spec }));
    let Outcome::Registered(agent, incarnation) = registered else { panic!("{registered:?}") };
    let spec =
        TaskDefinition { retry: Retry { attempts_max: 1, ..Retry::default() }, ..task("echo") };
    let submission = Submission { counts_lost: true, ..Submission::new(spec, (1, 1, 1)) };
    let task = env.submit_all(vec![submission])[0];
    env.apply(ShardCommand::Assign(vec![assignment(task, (agent, incarnation))]));
    assert_eq!(env.state(task), TaskState::Leased);
    (env, (agent, incarnation), task)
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
