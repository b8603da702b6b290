//! The offers of standing polls, and the journal that goes with a lease.

use quorate_ledger::ShardCommand;
use quorate_types::agent::AgentOptions;
use quorate_types::worker::{Deferral, WorkPoll, WorkerRequest};
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};

use super::*;

const LEADER: NodeId = NodeId(2);

fn poll(env: &mut Harness, (agent, incarnation): Worker, is_standing: bool) -> ApiRequestId {
    let wait_ms = if is_standing { 400 } else { 4_000 };
    let poll = WorkPoll { is_standing, ..WorkPoll::new(agent, incarnation, 4, wait_ms) };
    env.request(Request::Worker(WorkerRequest::Poll(poll)))
}

fn offers(env: &mut Harness) -> Vec<u32> {
    let open = |frame| if let ControlFrame::Offer { open, .. } = frame { Some(open) } else { None };
    env.take_frames().into_iter().filter_map(open).collect()
}

/// A follower with a worker of four slots, and a queued task.
fn follower() -> (Harness, Worker, TaskId) {
    let mut env = Harness::with_members(&[], &[NODE, LEADER]);
    env.lead(true);
    let spec = AgentSpec { slots: 4, ..worker_spec("w", &["echo"]) };
    let options = AgentOptions { calls: true, ..AgentOptions::default() };
    let worker = env.ask(op::register_with_options(Registration { options, ..spec.into() }));
    let task = env.submit("echo");

    env.feed(Input::Network(NetworkEvent::PeerUp(LEADER)));
    env.feed(Input::Leadership { group: GroupId::SYSTEM, leader: Some(LEADER), term: Term(2) });
    (env, worker, task)
}

#[test]
fn calls_cost_a_standing_offer_no_frames() {
    for (is_standing, expected) in [(false, &[4, 0, 4, 0, 4, 0][..]), (true, &[4, 0])] {
        let (mut env, worker, task) = follower();
        // A ready task would get a head start over the calls.
        env.apply(ShardCommand::Cancel(task));
        for number in 0..3 {
            let id = poll(&mut env, worker, is_standing);
            env.feed(Input::Call { id: CallId(number), spec: Box::new(call("echo")) });
            assert!(
                matches!(env.response(id), Some(Ok(Reply::Work(work))) if work.calls.len() == 1)
            );
            env.advance(Duration::from_millis(10));
        }

        env.advance(Duration::from_millis(100));
        assert_eq!(offers(&mut env), expected);
    }
}

#[test]
fn standing_offer_is_refilled_by_a_result_and_withdrawn_with_its_poll() {
    let (mut env, worker, task) = follower();
    let first = poll(&mut env, worker, true);
    let policy_epoch = env.ledger().adopted_epoch(quorate_ledger::SLOT_BALANCER);
    env.apply(ShardCommand::Assign(vec![Assignment { policy_epoch, ..assignment(task, worker) }]));
    let Some(Ok(Reply::Work(work))) = env.response(first) else { panic!("no work") };
    let second = poll(&mut env, worker, true);
    assert_eq!(offers(&mut env), [4], "the leader counts the lease itself");

    let token = work.leases[0].lease.token;
    env.apply(ShardCommand::Complete { task, token, result: Payload::default() });
    env.feed(Input::CancelRequest(second));
    assert_eq!(offers(&mut env), [4, 0]);
}

#[test]
fn standing_poll_ends_without_a_barrier() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    env.barriers = 0;

    let id = poll(&mut env, worker, true);
    env.advance(Duration::from_millis(420));
    assert_eq!((env.leases(id), env.barriers), (Vec::new(), 0));
}

/// Records a step of this size, and returns the task's next lease.
fn lease_after_step(env: &mut Harness, lease: &LeaseView, bytes: usize) -> LeaseGrant {
    let LeaseView { task, token, agent, incarnation, .. } = *lease;
    let step =
        EntryContent::Step { result: Ok(Payload::Inline(vec![0; bytes].into())), took_ms: 0 };
    env.ask(op::write_journal(JournalWrite {
        task,
        token,
        after: 0,
        entries: vec![NewEntry::new(bytes.to_string(), step)],
        handled: Vec::new(),
        events: Vec::new(),
        suspend: None,
    }));

    env.apply(ShardCommand::Defer(Deferral { task, token, delay_ms: 0, reason: String::new() }));
    let id = poll(env, (agent, incarnation), false);
    env.advance(2 * SECOND);
    env.leases(id).remove(0)
}

#[test]
fn lower_credits_end_the_earlier_ones_and_their_offer() {
    let (mut env, worker @ (agent, incarnation), _task) = follower();
    let earlier = poll(&mut env, worker, true);
    assert_eq!(offers(&mut env), [4]);

    let mut lower = WorkPoll { is_standing: true, ..WorkPoll::new(agent, incarnation, 4, 400) };
    lower.holding = Some(Vec::new());
    lower.max_leases = Some(0);
    env.request(Request::Worker(WorkerRequest::Poll(lower)));

    assert!(env.response(earlier).is_some());
    assert_eq!(offers(&mut env), [0]);
}

#[test]
fn first_delivery_of_a_lease_carries_a_short_journal() {
    let mut env = Harness::with_agents(&[]);
    let worker @ (agent, incarnation) = env.register("echo");
    let task = env.submit("echo");
    let id = poll(&mut env, worker, false);
    let first = env.leases(id).remove(0);
    assert_eq!(first.journal, Some(Vec::new()));

    let second = lease_after_step(&mut env, &first.lease, 1);
    let stored = env.ask(op::journal(task, 0, Consistency::Linearizable)).entries;
    assert_eq!((stored.len(), second.journal), (1, Some(stored)));

    let holding = Some(Vec::new());
    let id = env.request(Request::Take { agent, incarnation, max: 1, wait_ms: 4_000, holding });
    env.advance(2 * SECOND);
    let repeated = env.leases(id).remove(0);
    assert_eq!((repeated.lease.token, repeated.journal), (second.lease.token, None));

    assert_eq!(lease_after_step(&mut env, &second.lease, 16 << 10).journal, None);
}
