//! The entries, barriers and frames that a task costs.

use quorate_ledger::{Assignment, SLOT_BALANCER, ShardCommand};
use quorate_types::Token;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::queue::ScopedName;
use quorate_types::view::LeaseView;
use quorate_types::worker::{AttemptEnd, WorkPoll, WorkerRequest};

use super::*;
use crate::io::LogFailure;

const LOG: GroupId = GroupId::SYSTEM;
const LONG_WAIT_MS: u64 = 4_000;

/// The number of entries that `work` commits, and its result.
fn count<T>(env: &mut Harness, work: impl FnOnce(&mut Harness) -> T) -> (u64, T) {
    let before = env.index(LOG);
    let result = work(env);
    (env.index(LOG) - before, result)
}

fn submission(number: u64, spec: TaskSpec) -> Request {
    Request::Submit(vec![Submission::new(spec, (2, 1, number))])
}

fn submitted(env: &mut Harness, id: ApiRequestId) -> TaskId {
    let reply = env.response(id).expect("answered").expect("not refused");
    let Reply::Submitted(each) = reply else { panic!("{reply:?}") };
    each[0].as_ref().expect("accepted").id
}

/// Sends requests that arrive in one step.
fn together<const N: usize>(env: &mut Harness, requests: [Request; N]) -> [ApiRequestId; N] {
    let ids = [(); N].map(|()| {
        env.last_id += 1;
        ApiRequestId(env.last_id)
    });
    let input = |(id, request)| Input::Request { id, request, timeout: TIMEOUT };
    env.feed_all(ids.into_iter().zip(requests).map(input).collect());
    ids
}

fn held(env: &Harness) -> usize {
    env.held.as_ref().map_or(0, Vec::len)
}

/// A worker whose four slots are taken, with its leases. Four more tasks are queued.
fn busy_worker(env: &mut Harness) -> (Worker, Vec<LeaseView>) {
    let (agent, incarnation) = env.register("echo");
    (0..8).for_each(|_| _ = env.submit("echo"));
    let poll = env.request(Request::Take { agent, incarnation, max: 4, wait_ms: 0, holding: None });
    ((agent, incarnation), env.leases(poll).into_iter().map(|grant| grant.lease).collect())
}

/// The results and the poll of an exchange.
fn exchange((agent, incarnation): Worker, leases: &[LeaseView], wait_ms: u64) -> [Request; 2] {
    let reported: Vec<_> = leases.iter().map(|lease| (lease.task, lease.token)).collect();
    let end = |&(task, token): &(TaskId, Token)| AttemptEnd {
        task,
        token,
        result: Ok(Payload::default()),
        signature: None,
        effects: None,
    };
    let attempts = reported.iter().map(end).collect();
    let (holding, running) = (None, Vec::new());
    let poll =
        WorkPoll { holding, running, reported, ..WorkPoll::new(agent, incarnation, 4, wait_ms) };
    [WorkerRequest::Finish { namespace: None, attempts }, WorkerRequest::Poll(poll)]
        .map(Request::Worker)
}

#[test]
fn writes_during_a_commit_share_the_next_entry_and_keep_their_answers() {
    let mut env = Harness::with_agents(&[]);
    let (_worker, leases) = busy_worker(&mut env);
    let complete = |token| Request::Complete(leases[0].task, token, Payload::default());
    let (entries, (submissions, stale, current)) = count(&mut env, |env| {
        env.held = Some(Vec::new());
        let submissions: Vec<_> =
            (0..51).map(|number| env.request(submission(number, task("sing")))).collect();
        let stale = env.request(complete(Token(99)));
        let current = env.request(complete(leases[0].token));
        assert!(env.responses.is_empty(), "nothing is acknowledged before its commit");
        env.release();
        (submissions, stale, current)
    });
    assert_eq!(entries, 2);
    let tasks: Vec<_> = submissions.into_iter().map(|id| submitted(&mut env, id)).collect();
    assert!(tasks.is_sorted_by(|one, next| one < next), "{tasks:?}");
    assert!(matches!(env.response(stale), Some(Err(RequestError::Conflict(_)))));
    assert_eq!(env.response(current), Some(Ok(Reply::Done)));
}

#[test]
fn queued_writes_leave_when_they_are_old_or_large_or_precede_a_pause() {
    let mut env = Harness::with_agents(&[]);
    env.held = Some(Vec::new());
    (0..3).for_each(|number| _ = env.request(submission(number, task("sing"))));
    assert_eq!(held(&env), 1);
    env.advance(Duration::from_millis(11));
    assert_eq!(held(&env), 2, "a slow commit does not hold up the next");

    let input = Payload::Inline(vec![0; INLINE_BYTES_MAX].into());
    for number in 3..5 {
        env.request(submission(number, TaskSpec { input: input.clone(), ..task("sing") }));
    }
    assert_eq!(held(&env), 3, "the second does not fit beside the first");

    let pause = ShardCommand::PauseQueue(ScopedName::new("default", "default"), true);
    let now = env.now();
    env.kernel.run(now, |_s, cx| cx.propose(LOG, pause.clone()));
    assert!(env.run_effects().is_empty());
    let command = |effect: &Effect| {
        let Effect::Propose(_ticket, _group, entry) = effect else { panic!("{effect:?}") };
        Command::decode(entry).expect("an entry").0
    };
    let last: Vec<_> = env.held.iter().flatten().skip(3).map(command).collect();
    assert!(matches!(last[0], Command::Shard(ShardCommand::SubmitTasks(_))));
    assert_eq!(last[1..], [Command::Shard(pause)]);
}

/// Commits one entry with a submission of each of `clients`, which takes two milliseconds.
fn commit_slowly<const CLIENTS: usize>(env: &mut Harness) {
    env.held = Some(Vec::new());
    let mut numbers = 1000..;
    let next = |()| submission(numbers.next().expect("endless"), task("sing"));
    together(env, [(); CLIENTS].map(next));
    env.advance(Duration::from_millis(2));
    env.release();
    env.held = Some(Vec::new());
}

#[test]
fn entry_lingers_for_the_clients_that_the_previous_one_has_answered() {
    let mut env = Harness::with_agents(&[]);
    commit_slowly::<16>(&mut env);

    (0..15).for_each(|number| _ = env.request(submission(number, task("sing"))));
    assert_eq!(held(&env), 0);
    env.request(submission(15, task("sing")));
    assert_eq!(held(&env), 1, "all are back");
}

#[test]
fn entry_lingers_no_longer_than_the_previous_one_took() {
    let mut env = Harness::with_agents(&[]);
    commit_slowly::<16>(&mut env);

    env.request(submission(0, task("sing")));
    env.advance(Duration::from_millis(1));
    assert_eq!(held(&env), 0);
    env.advance(Duration::from_millis(1));
    assert_eq!(held(&env), 1);
}

#[test]
fn entry_does_not_linger_for_a_few_clients() {
    let mut env = Harness::with_agents(&[]);
    commit_slowly::<11>(&mut env);

    env.request(submission(0, task("sing")));
    assert_eq!(held(&env), 1);
}

#[test]
fn every_write_of_a_failed_entry_is_retried() {
    let mut env = Harness::with_agents(&["echo"]);
    env.held = Some(Vec::new());
    let ids = together(&mut env, [0, 1].map(|number| submission(number, task("echo"))));
    let held = env.held.take().expect("held");
    let [Effect::Propose(ticket, ..)] = held[..] else { panic!("{held:?}") };
    env.feed(Input::Proposed(ticket, Err(LogFailure::Unknown)));
    assert!(env.responses.is_empty() && env.work.is_empty());
    env.advance(Duration::from_millis(100));
    let tasks = ids.map(|id| submitted(&mut env, id));
    assert_eq!(tasks.map(|task| env.state(task)), [TaskState::Leased; 2]);
}

#[test]
fn submission_and_lease_take_one_entry_if_a_worker_waits() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, LONG_WAIT_MS);
    let (entries, task) = count(&mut env, |env| env.submit("echo"));
    assert_eq!((entries, env.leases(poll)[0].lease.task), (1, task));
    assert_eq!(env.explain(task).history.decisions.len(), 1);
}

#[test]
fn lease_in_the_submitting_entry_respects_priority_delay_and_pause() {
    let mut env = Harness::with_agents(&[]);
    env.apply(ShardCommand::PauseQueue(ScopedName::new("default", "paused"), true));
    let worker = env.register("echo");
    let poll = env.take(worker, LONG_WAIT_MS);
    let specs = [
        TaskSpec { priority: 9, queue: "paused".to_owned(), ..task("echo") },
        TaskSpec { priority: 9, not_before: Some(env.now + SECOND), ..task("echo") },
        TaskSpec { priority: 9, ..task("sing") },
        TaskSpec { priority: 1, ..task("echo") },
        TaskSpec { priority: 2, ..task("echo") },
    ];
    let requests =
        [0_u8, 1, 2, 3, 4].map(|at| submission(at.into(), specs[usize::from(at)].clone()));
    let (entries, ids) = count(&mut env, |env| together(env, requests));
    let urgent = submitted(&mut env, ids[4]);
    assert_eq!((entries, env.leases(poll)[0].lease.task), (1, urgent));
}

#[test]
fn wrong_prediction_leases_no_other_task() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, LONG_WAIT_MS);
    env.held = Some(Vec::new());
    let id = env.request(submission(1, task("echo")));
    // An entry of the previous leader takes the predicted id.
    let earlier = ShardCommand::submit(vec![Submission::new(task("sing"), (3, 1, 1))]);
    let Outcome::Submitted(other) = env.apply(earlier) else { panic!("expected a task") };
    env.release();
    let own = submitted(&mut env, id);
    assert_eq!(env.leases(poll)[0].lease.task, own);
    assert_eq!(env.state(other[0].as_ref().expect("accepted").id), TaskState::Queued);
}

#[test]
fn result_of_a_hosted_agent_and_its_next_lease_take_one_entry() {
    let mut env = Harness::with_agents(&["echo"]);
    let tasks = [(); 4].map(|()| env.submit("echo"));
    let (work, _order) = env.work.remove(0);
    let (entries, ()) =
        count(&mut env, |env| env.feed(Input::WorkEnded(work, Ok(Payload::default()))));
    let expected = [TaskState::Completed, TaskState::Leased, TaskState::Leased, TaskState::Queued];
    assert_eq!((entries, tasks.map(|task| env.state(task))), (1, expected));
}

#[test]
fn results_of_an_exchange_and_its_next_leases_take_one_entry() {
    let mut env = Harness::with_agents(&[]);
    let (worker, leases) = busy_worker(&mut env);
    let requests = exchange(worker, &leases[..3], LONG_WAIT_MS);
    let (entries, [results, poll]) = count(&mut env, |env| together(env, requests));
    assert_eq!(env.response(results), Some(Ok(Reply::Reported(vec![Ok(()); 3]))));
    assert_eq!((entries, env.leases(poll).len()), (1, 3), "one slot is still taken");
}

#[test]
fn exchange_without_wait_stays_open_until_its_results_commit() {
    let mut env = Harness::with_agents(&[]);
    let (worker, leases) = busy_worker(&mut env);
    env.held = Some(Vec::new());
    let [_results, poll] = together(&mut env, exchange(worker, &leases, 0));
    env.advance(Duration::from_millis(300));
    env.release();
    let next: Vec<_> = env.leases(poll).into_iter().map(|grant| grant.lease).collect();
    assert_eq!(next.len(), 4);
    let [_results, poll] = together(&mut env, exchange(worker, &next, 0));
    assert_eq!(env.leases(poll), [], "the queue is empty");
}

#[test]
fn refused_result_ends_only_the_wait_of_its_exchange() {
    let mut env = Harness::with_agents(&[]);
    let (worker, leases) = busy_worker(&mut env);
    let stale = LeaseView { token: Token(99), ..leases[0].clone() };
    let [_results, poll] = together(&mut env, exchange(worker, &[stale], LONG_WAIT_MS));
    let other = env.take(worker, LONG_WAIT_MS);
    assert!(env.response(poll).is_none(), "a stale token frees no slot");
    assert_eq!(env.reply(Request::Worker(WorkerRequest::EndWait(worker.0))), Reply::Done);
    assert_eq!(env.leases(poll), []);
    assert!(env.response(other).is_none());
}

#[test]
fn one_step_assigns_more_than_one_command_holds() {
    let mut env = Harness::with_agents(&[]);
    let spec = AgentSpec { slots: 600, ..worker_spec("wide", &["echo"]) };
    let (agent, incarnation) = env.ask(op::register(spec));
    let batch = (0..600).map(|number| Submission::new(task("echo"), (2, 1, number)));
    env.reply(Request::Submit(batch.collect()));
    let take = Request::Take { agent, incarnation, max: 600, wait_ms: 0, holding: None };
    let (entries, poll) = count(&mut env, |env| env.request(take));
    assert_eq!((entries, env.leases(poll).len()), (1, 600));
}

#[test]
fn short_poll_needs_a_barrier_only_if_it_gets_no_work() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    env.submit("echo");
    env.barriers = 0;
    let poll = env.take(worker, 250);
    let lease = env.leases(poll).remove(0).lease;
    env.reply(Request::Complete(lease.task, lease.token, Payload::default()));
    let poll = env.take(worker, 250);
    env.advance(Duration::from_millis(90));
    assert_eq!(env.barriers, 0);
    env.advance(Duration::from_millis(150));
    assert_eq!((env.barriers, env.response(poll)), (1, None));
    env.advance(Duration::from_millis(20));
    assert_eq!(env.leases(poll), []);
}

#[test]
fn short_poll_at_a_lagging_node_gets_no_finished_lease() {
    let mut env = Harness::with_agents(&[]);
    let (worker, leases) = busy_worker(&mut env);
    // Behave like a node that has neither delivered the leases nor applied the first result.
    env.kernel.subsystems.agents.external.forget_polls();
    let (task, token) = (leases[0].task, leases[0].token);
    let complete = ShardCommand::Complete { task, token, result: Payload::default() };
    let entry = Command::from(complete).encode(env.now);
    let [applied, _result] = env.commit(Ticket(0), LOG, &entry);
    let poll = env.take(worker, 250);
    assert!(env.response(poll).is_none());
    env.feed(applied);
    assert_eq!(env.leases(poll)[0].lease.task, leases[1].task);
}

#[test]
fn follower_withdraws_only_an_offer_that_is_not_used_up() {
    let (leader, mut env) = (NodeId(2), Harness::with_members(&[], &[NODE, NodeId(2)]));
    env.lead(true);
    let worker = env.register("echo");
    let task = env.submit("echo");
    env.feed(Input::Network(NetworkEvent::PeerUp(leader)));
    env.feed(Input::Leadership { group: LOG, leader: Some(leader), term: Term(2) });
    let poll = env.take(worker, LONG_WAIT_MS);
    let policy_epoch = env.ledger().adopted_epoch(SLOT_BALANCER);
    env.apply(ShardCommand::Assign(vec![Assignment { policy_epoch, ..assignment(task, worker) }]));
    assert_eq!(env.leases(poll).len(), 1);
    let poll = env.take(worker, LONG_WAIT_MS);
    env.feed(Input::CancelRequest(poll));
    let open = |frame| if let ControlFrame::Offer { open, .. } = frame { Some(open) } else { None };
    let offers: Vec<_> = env.take_frames().into_iter().filter_map(open).collect();
    assert_eq!(offers, [1, 1, 0]);
}
