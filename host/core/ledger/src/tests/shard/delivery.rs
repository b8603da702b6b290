//! The task lifecycle: deduplicated submission, fenced leases and a single completion.

use std::time::Duration;

use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::recovery::Loss;
use quorate_types::{
    AgentSpec, EventKind, Faults, Payload, PolicyEpoch, RequestError, Requirements, Retry, TaskId,
    TaskSpec, TaskState, Time, Token,
};

use crate::limits::{EPOCHS_MAX, LOST_MAX, Limits};
use crate::tests::fixture::{
    N1, World, activation, agent, assignment, complete, fail, lost_attempt, states, task, text,
};
use crate::{AssignError, Outcome, SLOT_BALANCER, ShardCommand, SystemCommand};

/// The first `limit` tasks that are ready at `now`, with their priorities.
fn ready(world: &World, wanted: &Requirements, now: Time, limit: usize) -> Vec<(TaskId, u8)> {
    let tasks = world.ledger.ready_in(wanted, None, now);
    tasks.take(limit).map(|task| (task.id, task.priority)).collect()
}

#[test]
fn task_is_submitted_leased_and_completed() {
    let mut world = World::new();
    let worker = world.with_agent(&["index", "rust"]);
    let spec = TaskSpec { labels: [("run".to_owned(), "7".to_owned())].into(), ..task(&["index"]) };
    let id = world.submit(spec);
    let wanted = task(&["index"]).requirements();
    let waiting: Vec<_> =
        world.ledger.ready_queues(world.now).map(|wanted| (**wanted).clone()).collect();
    assert_eq!(waiting, std::slice::from_ref(&wanted));
    assert_eq!(ready(&world, &wanted, world.now, 8), [(id, 5)]);

    let token = world.assign(id, worker);
    assert_eq!(world.ledger.ready_queues(world.now).count(), 0);
    let lease = world.ledger.grant(id).expect("a lease").lease;
    assert_eq!((lease.agent, lease.token, lease.attempt), (worker.0, token, 1));
    assert_eq!(world.ledger.leases_of(worker.0).collect::<Vec<_>>(), [lease]);

    let applied = world.apply(complete(id, token, "postings"));
    let [EventKind::Task { state, agent, token: by, result, labels, attempt, .. }] =
        applied.events.as_slice()
    else {
        panic!("one event, not {:?}", applied.events);
    };
    assert_eq!((*state, *agent, *by), (TaskState::Completed, Some(worker.0), Some(token)));
    assert_eq!((result.clone(), *attempt), (Some(text("postings")), 1));
    assert_eq!(labels.get("run").map(String::as_str), Some("7"));
    assert_eq!(world.ledger.leases_count(worker.0), 0);
    assert_eq!(world.task(id).result, Some(text("postings")));
    let why = world.views().explain(id).expect("a record");
    assert_eq!(why.decisions[0].ended.as_deref(), Some("completed"));
}

#[test]
fn completion_is_idempotent() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let id = world.submit(task(&[]));
    let token = world.assign(id, worker);
    world.apply(complete(id, token, "first"));
    let again = world.apply(complete(id, token, "second"));
    assert_eq!((again.outcome, again.events), (Outcome::Done, vec![]));
    assert_eq!(world.task(id).result, Some(text("first")));
    let large = Payload::Inline(vec![0; INLINE_BYTES_MAX + 1].into());
    let other = world.submit(task(&[]));
    let other_token = world.assign(other, worker);
    let command = ShardCommand::Complete { task: other, token: other_token, result: large };
    let large = world.refusal(command);
    assert!(matches!(large, RequestError::TooLarge { .. }), "{large}");
    let stale = world.refusal(complete(id, other_token, "third"));
    assert!(matches!(&stale, RequestError::Conflict(why) if why.contains("stale")), "{stale}");
    let invented = world.refusal(complete(id, Token(99), "third"));
    assert!(
        matches!(&invented, RequestError::Conflict(why) if why.contains("never")),
        "{invented}"
    );
}

#[test]
fn lost_lease_is_requeued_and_late_completion_rejected() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let id = world.submit(task(&[]));
    let old = world.assign(id, worker);
    let lose = ShardCommand::Lose(vec![lost_attempt(id, old, Loss::Node)]);
    let applied = world.apply(lose.clone());
    assert_eq!(applied.outcome, Outcome::Requeued { requeued: 1, dead: 0 });
    assert_eq!(states(&applied.events), [(id, TaskState::Queued)]);
    assert_eq!(world.outcome(lose), Outcome::Requeued { requeued: 0, dead: 0 });

    let late = world.refusal(complete(id, old, "late"));
    assert!(matches!(&late, RequestError::Conflict(why) if why.contains("stale")), "{late}");
    let new = world.assign(id, worker);
    assert!(new > old, "tokens grow");
    let late = world.refusal(complete(id, old, "late"));
    assert!(matches!(&late, RequestError::Conflict(why) if why.contains("stale")), "{late}");
    let late = world.refusal(fail(id, old, true));
    assert!(matches!(&late, RequestError::Conflict(why) if why.contains("stale")), "{late}");
    assert_eq!(world.outcome(complete(id, new, "in time")), Outcome::Done);
    assert_eq!(world.task(id).failures, 0, "a lost attempt is not a failure");
}

#[test]
fn task_is_dead_lettered_after_too_many_lost_attempts() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let id = world.submit(task(&[]));
    for lost in 1..=LOST_MAX {
        let token = world.assign(id, worker);
        let expire = ShardCommand::Expire { leases: vec![(id, token)], reason: "x".to_owned() };
        let dead = u32::from(lost == LOST_MAX);
        assert_eq!(world.outcome(expire), Outcome::Requeued { requeued: 1 - dead, dead });
    }
    assert_eq!(world.state(id), TaskState::DeadLetter);
    assert!(world.task(id).error.is_some_and(|error| error.contains("lost")));
    assert_eq!(world.views().explain(id).expect("a record").decisions.len(), 16, "bounded");
}

#[test]
fn tasks_are_queued_per_namespace() {
    let mut world = World::new();
    let node = world.start(N1, 1);
    let ours = AgentSpec { namespace: "ours".to_owned(), ..agent("w", N1, node, &["index"]) };
    let ours = world.register(ours).0;
    world.adopt();
    let of = |namespace: &str| TaskSpec { namespace: namespace.to_owned(), ..task(&["index"]) };
    let [mine, foreign] = ["ours", "theirs"].map(|namespace| world.submit(of(namespace)));

    for (namespace, id) in [("ours", mine), ("theirs", foreign)] {
        let ready = ready(&world, &of(namespace).requirements(), world.now, 9);
        assert_eq!(ready, [(id, 5)], "each namespace has a queue of its own");
    }
    let able = |namespace: &str| -> Vec<_> {
        world.ledger.agents_for(&of(namespace).requirements()).map(|agent| agent.id).collect()
    };
    assert_eq!((able("ours"), able("theirs")), (vec![ours], vec![]));
    let waits = |id| world.views().explain(id).and_then(|why| why.waits).expect("a waiting task");
    assert!(waits(mine).contains("eligible agents: 1"), "{}", waits(mine));
    let why = waits(foreign);
    assert!(why.contains("[index] in namespace `theirs`") && why.contains("take it: 1"), "{why}");
}

#[test]
fn wait_reason_distinguishes_polling_from_capacity() {
    let mut world = World::new();
    let node_incarnation = world.start(N1, 1);
    let outside = AgentSpec { slots: 1, hosted: false, ..agent("mine", N1, node_incarnation, &[]) };
    let worker = world.register(outside);
    world.adopt();
    let (first, second) = (world.submit(task(&[])), world.submit(task(&[])));
    let waits = |world: &World| world.views().explain(second).and_then(|why| why.waits);
    assert!(waits(&world).is_some_and(|why| why.ends_with("for one to poll for work")));
    world.assign(first, worker);
    assert!(waits(&world).is_some_and(|why| why.ends_with("for one with free capacity")));
}

#[test]
fn failures_back_off_then_dead_letter() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let retry =
        Retry { attempts_max: 4, backoff_ms: 100, backoff_max_ms: 250, jitter_ppm: 500_000 };
    let id = world.submit(TaskSpec { retry, ..task(&[]) });
    let none = task(&[]).requirements();
    for longest_ms in [100, 200, 250] {
        let token = world.assign(id, worker);
        let applied = world.apply(fail(id, token, true));
        assert_eq!(states(&applied.events), [(id, TaskState::Retrying)]);
        let repeated = world.apply(fail(id, token, true));
        assert_eq!((repeated.outcome, repeated.events), (Outcome::Done, vec![]));

        let next = world.ledger.next_ready(world.now).expect("a retry");
        let wait = next.since(world.now);
        let longest = Duration::from_millis(longest_ms);
        assert!(wait <= longest && wait >= longest / 2, "{wait:?} of {longest:?}");
        let early = world.try_assign(assignment(id, worker, PolicyEpoch(0)));
        assert_eq!(early, Err(AssignError::TooEarly(next)));
        assert_eq!(ready(&world, &none, world.now, 1), []);
        assert_eq!(ready(&world, &none, next, 1), [(id, 5)], "ready for a later clock");
        world.wait(wait);
    }
    let token = world.assign(id, worker);
    let applied = world.apply(fail(id, token, true));
    assert_eq!(states(&applied.events), [(id, TaskState::DeadLetter)]);
    assert_eq!(world.task(id).error.as_deref(), Some("it broke"));
}

#[test]
fn non_retryable_failure_is_final() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let id = world.submit(task(&[]));
    let token = world.assign(id, worker);
    world.apply(fail(id, token, false));
    assert_eq!(world.state(id), TaskState::DeadLetter);
    let late = world.refusal(complete(id, token, "after all"));
    assert!(matches!(late, RequestError::Conflict(_)), "{late}");
}

#[test]
fn cancellation_fences_lease_holder() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let (waiting, running) = (world.submit(task(&[])), world.submit(task(&[])));
    let token = world.assign(running, worker);
    world.apply(ShardCommand::Cancel(waiting));
    let applied = world.apply(ShardCommand::Cancel(running));
    let [EventKind::Task { state, agent, token: fenced, .. }] = applied.events.as_slice() else {
        panic!("one event, not {:?}", applied.events);
    };
    assert_eq!((*state, *agent, *fenced), (TaskState::Cancelled, Some(worker.0), Some(token)));
    assert!(matches!(world.refusal(complete(running, token, "x")), RequestError::Conflict(_)));
    let unassigned = world.try_assign(assignment(waiting, worker, PolicyEpoch(0)));
    assert_eq!(unassigned, Err(AssignError::NotWaiting(TaskState::Cancelled)));
    let again = world.apply(ShardCommand::Cancel(running));
    assert_eq!((again.outcome, again.events), (Outcome::Done, vec![]));
    let done = world.submit(task(&[]));
    let token = world.assign(done, worker);
    world.apply(complete(done, token, "x"));
    assert!(matches!(world.refusal(ShardCommand::Cancel(done)), RequestError::Conflict(_)));
}

#[test]
fn idempotency_key_deduplicates_and_rejects_other_body() {
    let mut world = World::new();
    let keyed = |input: &str| TaskSpec {
        idempotency_key: Some("k".to_owned()),
        input: text(input),
        ..task(&[])
    };
    let first = world.submit_with_nonce(keyed("a"), 1).expect("accepted");
    let again = world.submit_with_nonce(keyed("a"), 2).expect("known");
    assert_eq!((first.existed, again.existed, again.id), (false, true, first.id));
    let traced = TaskSpec { trace: quorate_types::TraceId(7), ..keyed("a") };
    assert_eq!(world.submit_with_nonce(traced, 6), Ok(again.clone()), "traces are ignored");
    let other = world.submit_with_nonce(keyed("b"), 3);
    assert!(matches!(other, Err(RequestError::Conflict(_))), "{other:?}");
    let elsewhere = TaskSpec { namespace: "other".to_owned(), ..keyed("b") };
    let elsewhere = world.submit_with_nonce(elsewhere, 4).expect("keys are per namespace");
    assert_ne!(elsewhere.id, first.id);
    let restored =
        crate::Ledger::restore(crate::Ledger::new(&Faults::none()), &world.ledger.snapshot());
    world.ledger = restored.expect("a snapshot");
    assert_eq!(world.submit_with_nonce(keyed("a"), 5), Ok(again));
}

#[test]
fn reproposed_submission_creates_one_task() {
    let mut world = World::new();
    let first = world.submit_with_nonce(task(&[]), 9);
    assert_eq!(world.submit_with_nonce(task(&[]), 9), first, "not even marked as existing");
    assert_ne!(world.submit_with_nonce(task(&[]), 10), first);
}

#[test]
fn batch_rejects_submissions_independently() {
    let mut world = World::with(&Faults::none(), Limits { open_max: 2, ..Limits::default() });
    let bad = TaskSpec { priority: 10, ..task(&[]) };
    let large = Payload::Inline(vec![0; INLINE_BYTES_MAX + 1].into());
    let large = TaskSpec { input: large, ..task(&[]) };
    let specs = [task(&[]), bad, large, task(&[]), task(&[])];
    let submissions = (1..).zip(specs);
    let submissions =
        submissions.map(|(n, spec)| quorate_types::Submission::new(spec, (1, 1, n))).collect();
    let Outcome::Submitted(responses) = world.outcome(ShardCommand::submit(submissions)) else {
        panic!("not submitted");
    };
    let [Ok(_), Err(RequestError::Invalid(_)), Err(RequestError::TooLarge { .. }), Ok(_), busy] =
        responses.as_slice()
    else {
        panic!("{responses:?}");
    };
    assert!(matches!(busy, Err(RequestError::Busy { .. })), "{busy:?}");
    assert_eq!(
        world.submit_with_nonce(task(&[]), 1).as_ref(),
        responses[0].as_ref(),
        "deduplicated when full"
    );
}

#[test]
fn inline_bytes_count_against_queue_limit() {
    let mut world = World::with(&Faults::none(), Limits { open_bytes_max: 8, ..Limits::default() });
    let eight = TaskSpec { input: text("12345678"), ..task(&[]) };
    let first = world.submit(eight.clone());
    let busy = world.submit_with_nonce(eight.clone(), 77);
    assert!(matches!(busy, Err(RequestError::Busy { .. })), "{busy:?}");
    world.apply(ShardCommand::Cancel(first));
    world.submit(eight);
}

#[test]
fn assignments_are_counted_for_newest_epochs() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    for n in 0..=EPOCHS_MAX {
        let id = world.submit(task(&[]));
        world.assign(id, worker);
        world.activate(&format!("policy-{n}"));
        world.adopt();
    }
    let counted = world.ledger.decisions(SLOT_BALANCER);
    let newest: Vec<_> = (1..=EPOCHS_MAX).map(|n| u64::try_from(n).expect("small")).collect();
    assert!(counted.keys().map(|epoch| epoch.0).eq(newest), "{counted:?}");
}

#[test]
fn tasks_are_ordered_by_priority_then_age() {
    let mut world = World::new();
    let [low, first, second, high] =
        [1, 5, 5, 9].map(|priority| world.submit(TaskSpec { priority, ..task(&["x"]) }));
    let not_before = Some(world.now + Duration::from_secs(1));
    let later = TaskSpec { priority: 7, not_before, ..task(&["x"]) };
    let later = world.submit(later);
    let wanted = task(&["x"]).requirements();
    let order = |world: &World, now| -> Vec<_> {
        let ready = ready(world, &wanted, now, 9);
        ready.into_iter().map(|(id, _priority)| id).collect()
    };
    assert_eq!(order(&world, world.now), [high, first, second, low]);
    let then = world.now + Duration::from_secs(1);
    let all = [high, later, first, second, low];
    assert_eq!(order(&world, then), all, "for a reader whose clock is ahead of the log");
    world.wait(Duration::from_secs(1)).apply(ShardCommand::Sweep);
    assert_eq!(order(&world, world.now), all, "after ledger time catches up");
    let mut queues = world.ledger.shard.queues().by_requirements().values();
    assert!(queues.all(|queue| !queue.has_delayed()), "due tasks moved to the ready set");
    assert_eq!(world.ledger.next_ready(world.now), None);
}

#[test]
fn assignment_requires_adopted_epoch() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let [a, b, c] = [(); 3].map(|()| world.submit(task(&[])));
    world.assign(a, worker);
    let epoch = world.activate("round-robin");
    assert_eq!(epoch, PolicyEpoch(1));
    assert_eq!(
        world.try_assign(assignment(b, worker, epoch)),
        Err(AssignError::Policy { recorded: PolicyEpoch(0) }),
        "the epoch takes effect at the adoption entry"
    );
    world.assign(b, worker);
    let adopted = world.adopt();
    assert!(
        matches!(adopted.as_slice(), [EventKind::Policy { epoch: PolicyEpoch(1), step, .. }] if step == "adopted")
    );
    assert_eq!(
        world.try_assign(assignment(c, worker, PolicyEpoch(0))),
        Err(AssignError::Policy { recorded: PolicyEpoch(1) })
    );
    world.assign(c, worker);
    let [policy] = world.views().policies().try_into().expect("one slot");
    assert_eq!(policy.decisions, [(PolicyEpoch(0), 2), (PolicyEpoch(1), 1)].into());
    assert!(policy.adopted.values().all(|index| *index > policy.index));

    assert_eq!(
        world.outcome(activation("round-robin")),
        Outcome::Activated(policy.epoch, policy.index),
        "activating the active policy has no effect"
    );
    let (slot, name) = ("balancer".to_owned(), "round-robin".to_owned());
    let stale = crate::PolicyAdoption { slot, epoch: PolicyEpoch(1), name };
    assert_eq!(world.activate("load-aware"), PolicyEpoch(2));
    world.adopt();
    world.apply(ShardCommand::AdoptPolicy(stale));
    assert_eq!(world.ledger.adopted_epoch("balancer"), PolicyEpoch(2), "never backwards");
}

#[test]
fn new_incarnation_fences_old_leases() {
    let mut world = World::new();
    let node = world.start(N1, 1);
    let old = world.register(agent("worker", N1, node, &[]));
    world.adopt();
    let (queued, lost) = (world.submit(task(&[])), world.submit(task(&[])));
    let old_token = world.assign(lost, old);
    let new = world.register(agent("worker", N1, node, &[]));
    assert_eq!((new.0, new.1.0), (old.0, old.1.0 + 1), "same agent, next incarnation");
    assert_eq!(
        world.try_assign(assignment(queued, new, PolicyEpoch(0))),
        Err(AssignError::Agent { recorded: Some(old.1) }),
        "not before the shard has recorded it"
    );
    let requeued = world.adopt();
    assert_eq!(states(&requeued), [(lost, TaskState::Queued)]);
    assert_eq!(
        world.try_assign(assignment(queued, old, PolicyEpoch(0))),
        Err(AssignError::Agent { recorded: Some(new.1) })
    );
    assert!(matches!(world.refusal(complete(lost, old_token, "late")), RequestError::Conflict(_)));
    let token = world.assign(lost, new);
    assert_eq!(world.outcome(complete(lost, token, "x")), Outcome::Done);
}

#[test]
fn injected_bug_drops_or_doubles_nth_completion() {
    let finish = |faults: &Faults| {
        let mut world = World::with(faults, Limits::default());
        let worker = world.with_agent(&[]);
        let mut events = Vec::new();
        for _n in 0..3 {
            let id = world.submit(task(&[]));
            let token = world.assign(id, worker);
            let applied = world.apply(complete(id, token, "x"));
            assert_eq!(applied.outcome, Outcome::Done, "still acknowledged");
            assert_eq!(world.state(id), TaskState::Completed);
            events.push((applied.events.len(), world.task(id).result));
        }
        events
    };
    let (whole, empty) = ((1, Some(text("x"))), (1, Some(Payload::default())));
    let doubled = (2, Some(text("x")));
    let dropped = Faults::none().with(|bugs| bugs.completion_dropped = Some(2));
    assert_eq!(finish(&dropped), [whole.clone(), empty, whole.clone()]);
    let twice = Faults::none().with(|bugs| bugs.completion_doubled = Some(2));
    assert_eq!(finish(&twice), [whole.clone(), doubled, whole]);
}

#[test]
fn retirement_affects_tasks_only_after_adoption() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let id = world.submit(task(&[]));
    let token = world.assign(id, worker);
    let ((agent, incarnation), reason) = (worker, "drained".to_owned());
    let retire = SystemCommand::RetireAgent(crate::RetireAgent { agent, incarnation, reason });
    world.apply(retire);
    assert_eq!(world.state(id), TaskState::Leased, "until the shard adopts it");
    assert_eq!(world.outcome(complete(id, token, "in time")), Outcome::Done);
    assert_eq!(states(&world.adopt()), []);
    assert_eq!(world.ledger.assignable(worker.0), None);
}
