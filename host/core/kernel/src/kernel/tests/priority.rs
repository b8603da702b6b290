//! The order in which agents get tasks, across capability sets, shards and leaders.

use quorate_ledger::ShardCommand;

use super::*;

const S1: GroupId = GroupId(1);
const S2: GroupId = GroupId(2);
const PEER: NodeId = NodeId(2);

fn layout(shards: u16) -> ShardLayout {
    ShardLayout::new(shards).expect("a number of shards")
}

/// Logs a task directly in a shard, a millisecond after the previous one.
fn submit(env: &mut Harness, shard: GroupId, capability: &str, priority: u8) -> TaskId {
    env.now += Duration::from_millis(1);
    let submission = Submission::new(TaskSpec { priority, ..task(capability) }, (1, 1, env.now.0));
    let outcome = env.apply_in(shard, ShardCommand::submit(vec![submission]));
    let Outcome::Submitted(each) = outcome else { panic!("{outcome:?}") };
    each[0].as_ref().expect("accepted").id
}

/// Tasks with mixed capabilities, priorities and shards, in the order in which they must run.
fn backlog(env: &mut Harness, shards: u16) -> Vec<TaskId> {
    let mut rng = quorate_types::rng::Rng::new(shards.into());
    let groups: Vec<_> = layout(shards).shards().collect();
    let mut one = |_| {
        let mut below =
            |bound: usize| rng.next_u64().to_le_bytes()[0] % u8::try_from(bound).unwrap_or(1);
        let (shard, capability) = (below(groups.len()), ["a", "b", "c"][usize::from(below(3))]);
        let priority = 4 * below(3);
        (std::cmp::Reverse(priority), submit(env, groups[usize::from(shard)], capability, priority))
    };
    let mut tasks: Vec<_> = (0..40).map(&mut one).collect();
    tasks.sort_by_key(|(priority, _task)| *priority);
    tasks.into_iter().map(|(_priority, task)| task).collect()
}

#[test]
fn worker_gets_tasks_by_priority_then_arrival() {
    for (shards, max) in [(1, 1), (1, 4), (3, 1), (3, 4)] {
        let mut env = Harness::with_layout(layout(shards), &[], &[NODE]);
        env.lead(true);
        let (agent, incarnation) = env.register_as("all", &["a", "b", "c"], None);
        let expected = backlog(&mut env, shards);
        let mut order = Vec::new();
        while order.len() < expected.len() {
            let poll =
                env.request(Request::Take { agent, incarnation, max, wait_ms: 0, holding: None });
            let leases = env.leases(poll);
            let expected = if shards == 1 { max..=max } else { 1..=max };
            assert!(u32::try_from(leases.len()).is_ok_and(|count| expected.contains(&count)));
            for LeaseGrant { lease, .. } in leases {
                order.push(lease.task);
                env.reply(Request::Complete(lease.task, lease.token, Payload::default()));
            }
        }
        assert_eq!(order, expected, "{shards} shards, {max} per poll");
    }
}

#[test]
fn hosted_agent_gets_tasks_by_priority_then_arrival() {
    let mut env = Harness::with_layout(layout(3), &[("default", "a")], &[NODE]);
    let local = &mut env.kernel.state.config.agents[0];
    (local.capabilities, local.slots) = (["a", "b", "c"].map(str::to_owned).to_vec().into(), 1);
    let expected = backlog(&mut env, 3);
    // The agent registers last, when every shard has a leader.
    for group in [3, 2, 1, 0].map(GroupId) {
        env.feed(Input::Leadership { group, leader: Some(NODE), term: Term(1) });
    }
    let mut order = Vec::new();
    while let Some((work, started)) = env.work.pop() {
        order.extend(started.task);
        env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    }
    assert_eq!(order, expected);
}

#[test]
fn task_that_no_agent_can_take_blocks_nothing() {
    let mut env = Harness::with_agents(&["a"]);
    submit(&mut env, GroupId::SYSTEM, "other", 9);
    let task = submit(&mut env, GroupId::SYSTEM, "a", 0);
    assert_eq!(env.state(task), TaskState::Leased);
}

/// A node with a busy two-slot agent, which leads `S1` while a peer leads `S2`.
fn split_leaders() -> Harness {
    let mut env = Harness::with_layout(layout(2), &[("default", "a")], &[NODE, PEER]);
    env.lead(true);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
    env.feed(Input::Leadership { group: S2, leader: Some(PEER), term: Term(2) });
    for _slot in 0..2 {
        submit(&mut env, S1, "a", 5);
    }
    env
}

fn finish_one(env: &mut Harness) {
    let (work, _order) = env.work.remove(0);
    env.feed(Input::WorkEnded(work, Ok(Payload::default())));
}

fn assign_as_peer(env: &mut Harness, task: TaskId) {
    let outcome = env
        .apply_in(S2, ShardCommand::Assign(vec![assignment(task, (AgentId(1), Incarnation(1)))]));
    assert!(matches!(&outcome, Outcome::Assigned(each) if each[0].is_ok()), "{outcome:?}");
}

fn is_leased(env: &Harness, task: TaskId) -> bool {
    env.kernel.view().lease(task).is_some()
}

#[test]
fn leader_waits_for_the_turn_of_an_earlier_task_in_another_shard() {
    for (own_priority, other_priority) in [(5, 5), (0, 9)] {
        let mut env = split_leaders();
        let first = submit(&mut env, S2, "a", other_priority);
        let second = submit(&mut env, S1, "a", own_priority);
        finish_one(&mut env);
        finish_one(&mut env);
        env.advance(Duration::from_millis(100));
        assert!(!is_leased(&env, second), "the peer may be filling either slot");
        assign_as_peer(&mut env, first);
        assert!(is_leased(&env, second));
    }
}

#[test]
fn leader_in_turn_leaves_a_slot_for_each_task_that_it_passes() {
    let mut env = split_leaders();
    let [first, _other, third] = [S1, S2, S1].map(|shard| submit(&mut env, shard, "a", 5));
    // Free both slots within one step.
    let (work, _order) = env.work.remove(0);
    env.kernel.handle(env.now(), Input::WorkEnded(work, Ok(Payload::default())));
    finish_one(&mut env);
    env.advance(Duration::from_millis(500));
    assert_eq!([first, third].map(|task| is_leased(&env, task)), [true, false]);
}

#[test]
fn slots_that_another_leader_does_not_use_are_taken_over() {
    let mut env = split_leaders();
    submit(&mut env, S2, "a", 9);
    let own = [0, 0].map(|priority| submit(&mut env, S1, "a", priority));
    finish_one(&mut env);
    finish_one(&mut env);
    env.advance(Duration::from_millis(600));
    assert_eq!(own.map(|task| is_leased(&env, task)), [true, false], "one slot is spare");
    env.advance(Duration::from_secs(1));
    assert_eq!(own.map(|task| is_leased(&env, task)), [true, true], "the peer has stalled");
}

#[test]
fn assignments_counter_survives_loss_of_leadership() {
    let mut env = Harness::with_agents(&["a"]);
    let total = |env: &Harness| {
        let all = env.kernel.metrics().list();
        all.iter().find(|metric| metric.name == "quorate_assignments_total").map(|one| one.value)
    };
    env.submit("a");
    env.lead(false);
    assert_eq!(total(&env), Some(1));
    env.lead(true);
    env.submit("a");
    assert_eq!(total(&env), Some(2));
}
