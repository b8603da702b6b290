//! One kernel with several groups: routing requests to a group, and fanning them out to several.

use quorate_types::agent::AgentQuery;
use std::collections::BTreeSet;

use quorate_types::service::TaskFilter;

use super::*;
use crate::frame::{Operation, OperationError, Response};

const S1: GroupId = GroupId(1);
const S2: GroupId = GroupId(2);
const PEER: NodeId = NodeId(2);

fn two() -> ShardLayout {
    ShardLayout::new(2).expect("a number of shards")
}

impl Harness {
    /// A kernel that leads every group of a cluster of one, with two shards.
    fn sharded(agents: &[(&str, &str)]) -> Self {
        let mut env = Self::with_layout(two(), agents, &[NODE]);
        env.lead(true);
        env
    }

    /// Polls until an external worker has a lease for each of its slots.
    fn take_four(&mut self, (agent, incarnation): Worker) -> Vec<TaskId> {
        let mut held = Vec::new();
        for _poll in 0..4 {
            let max = 4;
            let poll = Request::Take { agent, incarnation, max, wait_ms: 500, holding: None };
            let poll = self.request(poll);
            self.advance(Duration::from_millis(600));
            held.extend(self.leases(poll).iter().map(|grant| grant.lease.task));
        }
        assert_eq!(held.len(), 4, "as many as it has slots, over both shards");
        held
    }

    fn submit_keyed(&mut self, capability: &str, keys: &[&str]) -> Vec<TaskId> {
        let submission = |key: &&str| {
            let spec = TaskSpec { idempotency_key: Some((*key).to_owned()), ..task(capability) };
            Submission::new(spec, (0, 0, 0))
        };
        let batch: Vec<_> = keys.iter().map(submission).collect();
        self.submit_all(batch)
    }
}

fn groups_of(tasks: &[TaskId]) -> BTreeSet<GroupId> {
    tasks.iter().filter_map(|task| two().group_of_task(*task)).collect()
}

#[test]
fn shards_share_one_pool_and_release_picks_on_step_down() {
    let mut env = Harness::sharded(&[("default", "echo")]);
    let tasks = env.submit_keyed("echo", &["a", "b", "c", "d", "e", "f", "g", "h"]);
    assert_eq!((groups_of(&tasks), env.work.len()), (BTreeSet::from([S1, S2]), 2));
    assert_eq!(env.kernel.subsystems.leader.pools().len(), 1);
    let in_flight = |env: &mut Harness| {
        let pools = env.kernel.subsystems.leader.pools().each_mut();
        pools.map(|(_wanted, _id, pool)| pool.in_flight(AgentId(1))).next()
    };
    let held = env.work.len();
    assert_eq!(in_flight(&mut env), i64::try_from(held).ok());
    for group in [S1, S2] {
        env.feed(Input::Leadership { group, leader: Some(PEER), term: Term(2) });
    }
    assert_eq!(in_flight(&mut env), Some(0), "the picks were closed");
    env.feed(Input::Leadership { group: GroupId::SYSTEM, leader: Some(PEER), term: Term(2) });
    assert!(env.kernel.subsystems.leader.pools().is_empty());
}

#[test]
fn batch_is_split_by_shard_and_answered_in_order() {
    let mut env = Harness::sharded(&[("default", "echo")]);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let tasks = env.submit_keyed("none", &keys);
    assert_eq!(groups_of(&tasks), BTreeSet::from([S1, S2]));
    let before = [S1, S2].map(|shard| env.index(shard));
    assert_eq!(env.submit_keyed("none", &keys), tasks, "the same keys are the same tasks");
    let after = [S1, S2].map(|shard| env.index(shard));
    assert_eq!(after, before.map(|index| index + 1), "one entry a shard");

    let filter = TaskFilter { limit: 3, ..TaskFilter::default() };
    let (mut seen, mut cursor) = (Vec::new(), None);
    loop {
        let filter = TaskFilter { cursor, ..filter.clone() };
        let page = env.ask(op::tasks(filter, Consistency::Linearizable));
        assert_eq!(page.counts[&TaskState::Queued], 8, "counted over both shards");
        seen.extend(page.tasks.iter().map(|task| task.id));
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    let mut sorted = tasks.clone();
    sorted.sort_unstable();
    assert_eq!(seen, sorted, "pages go from one shard to the next");
}

#[test]
fn shards_share_agent_slots() {
    let mut env = Harness::sharded(&[("default", "echo")]);
    let keys: Vec<String> = (0..12).map(|number| format!("key-{number}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let mut left: BTreeSet<TaskId> = env.submit_keyed("echo", &keys).into_iter().collect();
    let mut order = Vec::new();
    while !left.is_empty() {
        assert!(env.work.len() <= 2, "two slots, however many shards");
        assert!(!env.work.is_empty(), "slots are free and {} tasks wait", left.len());
        let (work, at) = env.work.remove(0);
        let task = at.task.expect("a task");
        order.push(two().group_of_task(task).expect("of this cluster"));
        left.remove(&task);
        env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert!(order.contains(&S1) && order.contains(&S2), "{order:?}");
}

#[test]
fn retired_agent_is_fenced_in_every_shard() {
    let mut env = Harness::sharded(&[]);
    let worker = env.register("echo");
    let (agent, incarnation) = worker;
    let mut tasks = env.submit_keyed("echo", &["a", "b", "c", "d"]);
    env.advance(SECOND);
    tasks.extend(env.submit_keyed("echo", &["e", "f", "g", "h"]));
    let held = env.take_four((agent, incarnation));
    assert_eq!(groups_of(&held).len(), 2, "of both shards");
    let agents = env.ask(op::find_agents(AgentQuery::default(), Consistency::Linearizable)).agents;
    assert_eq!(agents[0].agent.leases, 4, "as many as it has slots, over both shards");

    assert_eq!(env.reply(Request::Deregister(agent, incarnation)), Reply::Done);
    for task in tasks {
        assert_eq!(env.state(task), TaskState::Queued, "{task}");
    }
}

#[test]
fn heartbeat_renews_leases_in_every_shard() {
    let mut env = Harness::sharded(&[]);
    let (agent, incarnation) = env.register("echo");
    let tasks = env.submit_keyed("echo", &["a", "b", "c", "d"]);
    assert_eq!(groups_of(&tasks).len(), 2);
    env.take_four((agent, incarnation));
    for _beat in 0..4 {
        env.advance(LEASE_TTL / 2);
        assert_eq!(env.reply(Request::Heartbeat(agent, incarnation, None)), Reply::Done);
    }
    for task in &tasks {
        assert_eq!(env.state(*task), TaskState::Leased);
    }
    env.advance(LEASE_TTL + Duration::from_secs(1));
    for task in &tasks {
        assert_eq!(env.state(*task), TaskState::Retrying, "silence ends them");
    }
}

#[test]
fn follower_read_waits_for_read_indexes() {
    let mut env = Harness::with_layout(two(), &[], &[NODE, PEER]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    for group in two().groups() {
        env.feed(Input::Leadership { group, leader: Some(PEER), term: Term(1) });
    }
    env.sent.clear();
    let filter = TaskFilter::default();
    let first = env.request(Request::Tasks(filter.clone(), Consistency::Linearizable));
    let later = env.request(Request::Tasks(filter, Consistency::Linearizable));
    let barriers = env.barriers();
    assert_eq!(barriers.len(), 2, "one per shard; the second read waits: {barriers:?}");
    for (id, group) in barriers {
        let index = if group == S1 { Index(1) } else { Index(0) };
        env.send_read_index(id, index);
    }
    assert_eq!(env.response(first), None, "the first entry of g1 is not applied here yet");
    let sweep = quorate_ledger::ShardCommand::Sweep;
    let entry = Command::from(sweep).encode(env.now);
    let [applied, _proposed] = env.commit(Ticket(0), S1, &entry);
    env.feed(applied);
    assert!(matches!(env.response(first), Some(Ok(Reply::Tasks(_)))));

    assert_eq!(env.response(later), None, "this read needs the next read index");
    for (id, group) in env.barriers() {
        env.send_read_index(id, Index(env.index(group)));
    }
    assert!(matches!(env.response(later), Some(Ok(Reply::Tasks(_)))));
}

#[test]
fn misrouted_request_is_rejected_before_proposal() {
    let mut env = Harness::sharded(&[]);
    let before = [0, 1, 2].map(|group| env.index(GroupId(group)));
    let submission = Submission::new(task("echo"), (1, 1, 1));
    let of = two().group_of_submission(&submission);
    let submit = Request::Submit(vec![submission]);
    let up = Operation::NodeUp { api: None, shards: 2, boot: 9 };
    let wrong = [
        (GroupId::SYSTEM, Operation::Api(Box::new(submit.clone()))),
        (if of == S1 { S2 } else { S1 }, Operation::Api(Box::new(submit))),
        (GroupId::SYSTEM, Operation::Api(Box::new(Request::Submit(Vec::new())))),
        (S1, up),
        (S1, Operation::Api(Box::new(Request::Deregister(AgentId(1), Incarnation(1))))),
    ];
    for (group, operation) in wrong {
        let group = Some(group);
        env.control(PEER, &ControlFrame::Request { id: 7, group, operation, timeout_ms: 1_000 });
        let (_to, _lane, frame) = env.sent.pop().expect("an answer");
        let answer = frame::decode(&frame).expect("a valid frame");
        let ControlFrame::Response {
            result: Err(OperationError::Refused(RequestError::Invalid(why))),
            ..
        } = answer
        else {
            panic!("{answer:?}")
        };
        assert!(why.contains("does not belong"), "{why}");
    }
    assert_eq!([0, 1, 2].map(|group| env.index(GroupId(group))), before, "nothing was logged");
    assert_eq!(env.reply(Request::Submit(Vec::new())), Reply::Submitted(Vec::new()));
    let nothing = Request::KvRead(Vec::new(), Consistency::Linearizable);
    assert_eq!(env.reply(nothing), Reply::KvRead(Vec::new(), false));
}

impl Harness {
    /// Takes the read index requests that were sent to leaders.
    fn barriers(&mut self) -> Vec<(u64, GroupId)> {
        let frames = std::mem::take(&mut self.sent).into_iter();
        let requested = frames.filter_map(|(_to, _lane, frame)| match frame::decode(&frame) {
            Ok(ControlFrame::Request { id, group, operation: Operation::Barrier, .. }) => {
                Some((id, group?))
            }
            Ok(_) | Err(_) => None,
        });
        requested.collect()
    }

    fn send_read_index(&mut self, id: u64, index: Index) {
        self.control(PEER, &ControlFrame::Response { id, result: Ok(Response::Barrier(index)) });
    }
}

#[test]
fn leadership_is_not_transferred_to_silent_node() {
    let mut env = Harness::with_layout(two(), &[], &[NODE, PEER]);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    for group in two().groups() {
        let voters = vec![NODE, PEER];
        env.feed(Input::GroupMembers { group, voters, learners: Vec::new() });
    }
    env.lead(true);
    env.changes.clear();
    env.advance(Duration::from_secs(60));
    assert_eq!(env.changes, [], "the other voter is not known to be alive");
}
