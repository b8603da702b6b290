//! Placement among many agents. The tests count the agents examined and the tables built.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quorate_types::routing::LABEL_ROUTING_KEY;

use super::*;

impl Harness {
    fn register_many(&mut self, count: usize) -> Vec<(AgentId, Incarnation)> {
        (0..count).map(|number| self.register_as(&format!("w{number}"), &["work"], None)).collect()
    }

    fn submit_many(&mut self, count: u64) -> Vec<TaskId> {
        let batch = (0..count).map(|nth| Submission::new(task("work"), (2, self.last_id, nth)));
        self.submit_all(batch.collect())
    }

    fn holders(&self, tasks: &[TaskId]) -> BTreeSet<AgentId> {
        tasks.iter().map(|task| self.ledger().lease(*task).expect("leased").agent).collect()
    }

    fn examined(&mut self) -> usize {
        self.kernel.subsystems.leader.take_examined()
    }
}

#[test]
fn agents_without_a_free_slot_are_examined_once() {
    let mut env = Harness::with_agents(&[]);
    let tasks = env.submit_many(50);
    let workers = env.register_many(2_000);
    assert!(env.examined() <= 2 * workers.len(), "registration examines only the new agent");
    for (worker, task) in workers.iter().step_by(40).zip(tasks) {
        let poll = env.take(*worker, 1_000);
        let lease = env.leases(poll).pop().expect("a lease").lease;
        assert_eq!(lease.task, task);
        env.reply(Request::Complete(task, lease.token, Payload::default()));
        assert!(env.examined() <= 8);
    }
}

#[test]
fn large_pool_is_placed_in_windows_that_reach_every_agent() {
    let mut env = Harness::with_agents(&[]);
    env.use_source(FakeSource { rotates: true, ..FakeSource::default() });
    let workers = env.register_many(1_000);
    workers.iter().for_each(|worker| _ = env.take(*worker, 4_000));
    let mut used = BTreeSet::new();
    for _task in 0..workers.len() {
        let task = env.submit("work");
        assert!(env.examined() <= 2 * 128, "the round examined more than a window");
        let lease = env.ledger().lease(task).expect("leased");
        used.insert(lease.agent);
        env.reply(Request::Complete(task, lease.token, Payload::default()));
        env.take((lease.agent, lease.incarnation), 4_000);
    }
    assert_eq!(used.len(), workers.len(), "round robin visits every agent");
    let burst = env.submit_many(1_000);
    assert_eq!(env.holders(&burst).len(), workers.len(), "a burst fills every window");
}

#[test]
fn routing_key_keeps_its_agent_in_a_large_pool() {
    let mut env = Harness::with_agents(&[]);
    env.reply(apply_policy("balancer", "bounded-hash", Plan::default(), false));
    let workers = env.register_many(200);
    workers.iter().for_each(|worker| _ = env.take(*worker, 4_000));
    let labels: BTreeMap<_, _> = [(LABEL_ROUTING_KEY.to_owned(), "owl".to_owned())].into();

    // With this many tasks, a sliding window would pass every agent.
    let mut used = BTreeSet::new();
    for _task in 0..workers.len() {
        let id = env.submit_spec(TaskSpec { labels: labels.clone(), ..task("work") });
        let lease = env.ledger().lease(id).expect("leased");
        used.insert(lease.agent);
        env.reply(Request::Complete(id, lease.token, Payload::default()));
        env.take((lease.agent, lease.incarnation), 4_000);
    }
    assert_eq!(used.len(), 1, "{used:?}");
}

#[test]
fn table_is_rebuilt_only_when_its_agents_change() {
    let mut env = Harness::with_agents(&["echo"]);
    let tables = &env.use_source(FakeSource { rotates: true, ..FakeSource::default() }).tables;
    for _task in 0..100 {
        env.submit("echo");
        env.advance(Duration::from_millis(1));
        env.finish_last(Ok(Payload::default()));
    }
    assert_eq!(tables.swap(0, Ordering::Relaxed), 1, "load samples do not rebuild the table");

    for (agent, incarnation) in env.register_many(50) {
        env.request(Request::Take { agent, incarnation, max: 4, wait_ms: 4_000, holding: None });
    }
    let batch = env.submit_many(200);
    assert_eq!(env.holders(&batch).len(), 50);
    assert_eq!(tables.load(Ordering::Relaxed), 1, "a batch shares one table");
}

#[test]
fn full_agent_gets_work_after_a_snapshot_has_ended_its_leases() {
    let mut env = Harness::with_agents(&["work"]);
    let tasks = env.submit_many(3);
    assert_eq!(env.state(tasks[2]), TaskState::Queued);
    env.omit_events = true;
    env.apply(quorate_ledger::ShardCommand::Cancel(tasks[0]));
    assert_eq!(env.state(tasks[2]), TaskState::Leased);
}
