//! Sessions: the order of turns, state, sends and deletion.

use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange};
use quorate_types::service::StateQuery;
use quorate_types::session::{Effects, STATE_BYTES_MAX, SessionId, SessionSettings, TURNS_MAX};
use quorate_types::worker::AttemptEnd;
use quorate_types::{Digest, Faults, GroupId, Payload, RequestError, ShardLayout, TaskState};

use super::*;
use crate::tests::fixture::assignment;
use crate::{Ledger, TaskBatch};

pub(in crate::tests) fn turn(name: &str) -> TaskSpec {
    task(&["work"]).in_session(name)
}

pub(super) fn session(name: &str) -> SessionId {
    SessionId::of(&turn(name)).unwrap()
}

impl Run {
    pub(super) fn begin_turn(&mut self, name: &str) -> Lease {
        let id = self.submit(turn(name));
        self.lease(id)
    }

    pub(super) fn commit(&mut self, lease: Lease, effects: Effects) -> Result<(), RequestError> {
        let end = AttemptEnd::new(lease.0, lease.1, Ok(text("done")));
        let attempts = vec![(AttemptEnd { effects: Some(Box::new(effects)), ..end }, None)];
        let outcome = self.outcome(ShardCommand::Finish { namespace: None, attempts });
        let Outcome::Finished(mut each) = outcome else { panic!("{outcome:?}") };
        self.restart();
        each.remove(0)
    }

    pub(super) fn set_quota(&mut self, edit: impl FnOnce(&mut Quota)) {
        let mut quota = Quota::default();
        edit(&mut quota);
        let id = ScopedName::new("default", "quota");
        let change = Box::new(QuotaChange { id, quota: Some(quota), is_confined: false });
        assert_eq!(self.outcome(ShardCommand::ChangeQuota(change, 1)), Outcome::Done);
    }

    pub(super) fn set(&mut self, lease: Lease, value: Option<Payload>) -> Result<(), RequestError> {
        self.commit(lease, Effects { state: [("key".into(), value)].into(), ..Effects::default() })
    }

    pub(super) fn value(&self, name: &str) -> Option<Payload> {
        let page = self.ledger.session_state(&session(name), &StateQuery::Key("key".into()));
        match page {
            Err(RequestError::NotFound(_)) => None,
            page => page.unwrap().values.remove("key"),
        }
    }

    pub(super) fn current(&self, name: &str) -> Option<TaskId> {
        self.ledger.session(&session(name))?.current
    }

    pub(super) fn assert_held_back(&mut self, id: TaskId) {
        let assignment = assignment(id, self.worker, Default::default());
        assert_eq!(
            self.try_assign(assignment),
            Err(crate::AssignError::NotWaiting(TaskState::Queued))
        );
    }

    pub(super) fn refused_retry(&mut self, id: TaskId) -> String {
        self.refusal(ShardCommand::RetryTasks(TaskSelector::Id(id))).to_string()
    }

    fn delayed(&mut self, spec: TaskSpec, delay_ms: u64) -> TaskId {
        self.try_submit(Submission { delay_ms, ..Submission::new(spec, (9, 9, 9)) }).unwrap().id
    }
}

#[test]
fn turn_keeps_the_line_through_a_wait_and_frees_it_however_it_ends() {
    let mut run = Run::new();
    let [first, second, third, fourth] = [(); 4].map(|()| run.submit(turn("a")));
    run.begin_turn("other");

    let lease = run.lease(first);
    run.write(awaits(lease, [expect("approve", None)]));
    run.assert_held_back(second);
    assert_eq!(run.ledger.session(&session("a")).unwrap().awaits, ["approve"]);
    assert!(
        run.views().explain(second).unwrap().waits.unwrap().contains("line of session `work/a`")
    );

    run.apply(signal(first, "approve", ""));
    run.finish(first, Some("ok"));
    run.assert_held_back(third);
    run.finish(second, None);
    run.apply(ShardCommand::Cancel(third));

    let view = run.ledger.session(&session("a")).unwrap();
    let states: Vec<_> = view.turns.iter().map(|turn| turn.state.to_string()).collect();
    assert_eq!(states, ["completed", "dead-letter", "cancelled", "queued"]);
    assert_eq!(run.ledger.task_routing(fourth).unwrap().key(), Some("a"));
    run.lease(fourth);
}

#[test]
fn delayed_turn_holds_back_no_other_even_under_an_ordered_key() {
    let mut run = Run::new();
    run.set_quota(|quota| {
        quota.key = Some("*".into());
        quota.ordered = true;
    });
    let later = run.delayed(turn("a").with_fairness_key("tenant"), 5_000);
    let now = run.submit(turn("a").with_fairness_key("tenant"));

    run.finish(now, Some("ok"));
    run.sweep_after(4_000);
    run.assert_held_back(later);
    run.sweep_after(1_000);
    run.finish(later, Some("ok"));
}

#[test]
fn turn_that_is_purged_by_the_sweep_that_ends_it_frees_the_line() {
    let mut run = Run::new();
    let deadline = Some(run.now + Duration::from_secs(1));
    for _turn in 0..2 {
        run.submit(TaskSpec { deadline, retention_ms: 0, ..turn("a") });
    }
    let next = run.submit(turn("a"));

    run.sweep_after(2_000);
    run.lease(next);
}

#[test]
fn only_a_completion_under_the_lease_changes_the_state() {
    let mut run = Run::new();
    let cancelled = run.begin_turn("a");
    run.apply(ShardCommand::Cancel(cancelled.0));
    assert!(matches!(run.set(cancelled, Some(text("zombie"))), Err(RequestError::Conflict(_))));
    assert_eq!(run.value("a"), None);

    let first = run.begin_turn("a");
    run.set(first, Some(text("1"))).unwrap();
    let second = run.begin_turn("a");
    assert_eq!(run.ledger.grant(second.0).unwrap().state, Some([("key".into(), text("1"))].into()));
    run.set(second, Some(text("2"))).unwrap();

    run.set(first, Some(text("1"))).expect("a repeat succeeds");
    assert_eq!(run.value("a"), Some(text("2")));
}

#[test]
fn state_keeps_its_blobs_and_too_much_of_it_fails_only_its_turn() {
    let mut run = Run::new();
    let digest = Digest::of(b"large");
    let blob = |size| Some(Payload::Blob { digest, size });
    let lease = run.begin_turn("a");
    run.set(lease, blob(16 << 20)).unwrap();
    assert!(run.ledger.needs_blob(&digest));

    let lease = run.begin_turn("a");
    assert_eq!(run.ledger.grant(lease.0).unwrap().state, None);
    run.set(lease, blob(STATE_BYTES_MAX)).unwrap_err();
    assert!(run.task(lease.0).error.unwrap().contains("the limit is 67108864"));
    assert_eq!((run.state(lease.0), run.value("a")), (TaskState::DeadLetter, blob(16 << 20)));

    let lease = run.begin_turn("a");
    run.set(lease, None).unwrap();
    assert!(!run.ledger.needs_blob(&digest));
}

#[test]
fn sessions_and_their_state_count_against_the_caps() {
    let mut run = Run::new();
    run.set_quota(|quota| {
        quota.stored.keys = Some(2);
        quota.stored.key_bytes = Some(10);
    });
    let lease = run.begin_turn("a");
    assert!(run.set(lease, Some(text("12345678"))).unwrap_err().to_string().contains("quota"));
    let lease = run.begin_turn("a");
    run.set(lease, Some(text("1234567"))).unwrap();

    let refused = run.try_submit(Submission::new(turn("b"), (9, 9, 9)));
    assert!(matches!(refused, Err(RequestError::Full { .. })), "{refused:?}");
    run.apply(ShardCommand::RemoveSession(session("a"), false));
    assert_eq!(run.ledger.stored("default").key_bytes, Some(0));
    assert!(run.ledger.check_sends(&["x", "y", "z"].map(session).into()).is_err());
    run.submit(turn("b"));
}

#[test]
fn full_line_refuses_a_client_but_not_yet_a_task() {
    let mut run = Run::new();
    let turns = (0..=TURNS_MAX).map(|nth| Submission::new(turn("a"), (9, 9, nth))).collect();

    let outcome = run.outcome(ShardCommand::SubmitTasks(TaskBatch::group(turns)));

    let Outcome::Submitted(mut each) = outcome else { panic!("{outcome:?}") };
    assert!(matches!(each.pop(), Some(Err(RequestError::Busy { .. }))));
    assert!(each.iter().all(Result::is_ok));
    assert_eq!(run.ledger.check_sends(&[session("a")].into()), Ok(()));
}

#[test]
fn retry_takes_its_place_back_until_a_later_turn_has_started() {
    let mut run = Run::new();
    let [first, second, third] = [(); 3].map(|()| run.submit(turn("a")));
    run.apply(ShardCommand::Cancel(third));
    run.finish(first, None);

    run.retry(first);
    run.retry(third);
    run.assert_held_back(second);
    run.assert_held_back(third);
    run.finish(first, None);

    let lease = run.lease(second);
    assert!(run.refused_retry(first).contains("a later turn has started"));
    run.set(lease, None).unwrap();
    assert!(run.refused_retry(first).contains("a later turn has started"));
    assert_eq!(run.current("a"), Some(third));
}

#[test]
fn removal_needs_force_for_unfinished_turns_and_fences_them() {
    let mut run = Run::new();
    let running = run.begin_turn("a");
    let waiting = run.submit(turn("a"));
    run.refusal(ShardCommand::RemoveSession(session("a"), false));

    run.apply(ShardCommand::RemoveSession(session("a"), true));
    assert_eq!(run.ledger.session(&session("a")), None);
    run.wait(Duration::from_secs(1)).submit(turn("a"));

    run.set(running, Some(text("zombie"))).unwrap_err();
    assert!(run.refused_retry(waiting).contains("has been deleted"));
}

#[test]
fn skipping_time_brings_a_delayed_turn_forward() {
    let mut run = Run::new();
    let later = run.delayed(turn("a"), 3_600_000);
    let skip = |run: &mut Run, namespace: &str, ms| {
        let outcome = run.outcome(ShardCommand::SkipTime(namespace.into(), ms));
        let lines = run.ledger.shard.sessions().clone();
        run.restart();
        assert_eq!(*run.ledger.shard.sessions(), lines, "a restart derives the same line");
        outcome
    };
    let body = run.ledger.shard.task(later).unwrap().body;

    assert_eq!(skip(&mut run, "other", 7_200_000), Outcome::TimeSkipped(7_200_000));
    assert_eq!(skip(&mut run, "default", 600_000), Outcome::TimeSkipped(600_000));
    assert_eq!(run.current("a"), None);

    let Outcome::TimeSkipped(skipped) = skip(&mut run, "default", 7_200_000) else { panic!() };
    assert!((2_999_000..=3_000_000).contains(&skipped), "{skipped}");
    assert_eq!(run.current("a"), Some(later));
    assert_eq!(
        run.ledger.shard.task(later).unwrap().body,
        body,
        "its idempotency key still matches"
    );
    run.lease(later);
}

#[test]
fn idle_session_expires_but_one_with_a_delayed_turn_does_not() {
    let mut run = Run::new();
    let later = run.delayed(turn("a"), 10_000);
    run.apply(ShardCommand::ConfigureSession(
        session("a"),
        SessionSettings::new(Some(2_000), None),
    ));
    run.sweep_after(9_000);
    run.sweep_after(1_000);
    let lease = run.lease(later);
    run.set(lease, Some(text("1"))).unwrap();

    run.sweep_after(1_500);
    assert_eq!(run.value("a"), Some(text("1")));
    run.sweep_after(500);
    assert_eq!(run.ledger.shard.sessions(), &Default::default());
}

fn shard(group: u32) -> Ledger {
    Ledger::for_group(ShardLayout::new(2).unwrap(), GroupId(group), &Faults::none())
}

/// The first of two shards, and the name of a session in each.
fn first_shard() -> (Run, [String; 2]) {
    let layout = ShardLayout::new(2).unwrap();
    let name_in = |group| {
        (0..)
            .map(|n| format!("s{n}"))
            .find(|it| session(it).group(layout) == GroupId(group))
            .unwrap()
    };

    let mut run = Run::new();
    let adoptions = crate::Adoptions::default().poll(&run.ledger, &shard(1));
    run.ledger = shard(1);
    adoptions.into_iter().for_each(|adoption| drop(run.apply(adoption)));
    (run, [1, 2].map(name_in))
}

#[test]
fn full_outbox_refuses_only_sends_to_its_shard_until_they_are_delivered() {
    let (mut run, [near, far]) = first_shard();
    let lease = run.begin();
    let sends = |to: &str, numbers: std::ops::Range<u32>| {
        let send = EntryContent::Send(Box::new(Submission::new(turn(to), (0, 0, 0))));
        let entries = numbers.map(|number| NewEntry::new(format!("{to}/{number}"), send.clone()));
        ShardCommand::WriteJournal(adds(lease, entries))
    };
    for first in (0..4096).step_by(1024) {
        run.apply(sends(&far, first..first + 1024));
    }

    assert!(matches!(run.refusal(sends(&far, 4096..4097)), RequestError::Busy { .. }));
    assert!(matches!(run.outcome(sends(&near, 0..1)), Outcome::JournalWritten(_)));

    let through = run.ledger.delivery(GroupId(2), 0).messages[0].0;
    run.apply(ShardCommand::Delivered(GroupId(2), through));
    assert!(matches!(run.outcome(sends(&far, 4096..4097)), Outcome::JournalWritten(_)));
}

#[test]
fn sends_that_the_leader_has_checked_together_do_not_exceed_a_cap() {
    let mut run = Run::new();
    run.set_quota(|quota| quota.stored.keys = Some(1));
    let senders = [run.begin(), run.begin()];
    let send = |lease, to: &str| {
        let send = EntryContent::Send(Box::new(Submission::new(turn(to), (0, 0, 0))));
        adds(lease, [NewEntry::new("send".into(), send)])
    };

    run.write(send(senders[0], "a"));
    let refusal = run.refusal(ShardCommand::WriteJournal(send(senders[1], "b")));
    assert!(matches!(refusal, RequestError::Full { .. }), "{refusal}");

    run.write(send(senders[0], "a"));
    run.write(send(senders[1], "a"));
    assert_eq!(run.ledger.session(&session("a")).unwrap().open_turns, 2);
}

#[test]
fn send_makes_one_turn_in_either_shard_however_often_it_is_repeated() {
    let (mut run, [near, far]) = first_shard();
    let mut receiver = World::new();
    receiver.ledger = shard(2);
    let send = |name: &String| {
        NewEntry::new(
            name.clone(),
            EntryContent::Send(Box::new(Submission::new(turn(name), (0, 0, 0)))),
        )
    };

    let lease = run.begin();
    for _repeat in 0..2 {
        run.apply(ShardCommand::WriteJournal(adds(lease, [send(&near), send(&far)])));
        run.ledger = Ledger::restore(shard(1), &run.ledger.snapshot()).unwrap();
        receiver.apply(ShardCommand::Deliver(run.ledger.delivery(GroupId(2), 0)));
        receiver.ledger = Ledger::restore(shard(2), &receiver.ledger.snapshot()).unwrap();
    }

    assert_eq!(run.ledger.session(&session(&near)).unwrap().open_turns, 1);
    assert_eq!(receiver.ledger.session(&session(&far)).unwrap().open_turns, 1);
    let through = run.ledger.delivery(GroupId(2), 0).messages[0].0;
    run.apply(ShardCommand::Delivered(GroupId(2), through));
    assert_eq!(run.ledger.recipients().count(), 0);

    assert!(run.ledger.is_consistent_with(&receiver.ledger));
    assert!(!run.ledger.is_consistent_with(&shard(2)), "such a backup would lose the message");
    assert!(!shard(1).is_consistent_with(&receiver.ledger), "such a backup would repeat it");
}

#[test]
fn turn_cannot_await_a_later_turn_as_its_child() {
    let mut run = Run::new();
    let lease = run.begin_turn("a");

    let refusal = run.refused(adds(lease, [spawn("next", turn("a"), false)]));

    assert!(refusal.contains("use `send`"), "{refusal}");
}

#[test]
fn turn_that_a_clock_step_moves_into_the_future_gives_way() {
    let mut run = Run::new();
    run.sweep_after(7_200_000);
    let not_before = Some(run.now);
    let dated = run.submit(TaskSpec { not_before, ..turn("a") });
    let next = run.submit(turn("a"));

    let earlier = run.now - Duration::from_secs(3600);
    run.apply(crate::Command::SetClock(earlier));
    run.sweep_after(1);

    run.assert_held_back(dated);
    run.lease(next);
}

#[test]
fn turn_with_steps_waits_for_memory_while_other_turns_complete() {
    let mut run = Run::new();
    let over_half = || {
        let values = (0..20).map(|key| (key.to_string(), Some(text(&"x".repeat(60_000)))));
        Effects { state: values.collect(), ..Effects::default() }
    };
    let finish = |run: &mut Run, (id, token): Lease| {
        let end = AttemptEnd::new(id, token, Ok(text("done")));
        let attempts = vec![(AttemptEnd { effects: Some(Box::new(over_half())), ..end }, None)];
        run.apply(ShardCommand::Finish { namespace: None, attempts });
        run.ledger.task(id).unwrap().state
    };
    let first = run.begin_turn("ann");
    assert_eq!(finish(&mut run, first), TaskState::Completed);

    let waiting = run.begin_turn("bob");
    run.write(adds(waiting, [step("model", "answer")]));
    assert_eq!(finish(&mut run, waiting), TaskState::Retrying);
    let other = run.begin_turn("cem");
    run.set(other, Some(text("small"))).unwrap();

    // Each further attempt of a turn without steps would repeat its effects.
    let stepless = run.begin_turn("dee");
    run.write(adds(stepless, [step("$patch/0/v2", "true")]));
    assert_eq!(finish(&mut run, stepless), TaskState::DeadLetter);

    run.apply(ShardCommand::RemoveSession(session("ann"), false));
    run.sweep_after(60_000);
    let resumed = run.lease(waiting.0);
    assert_eq!(finish(&mut run, resumed), TaskState::Completed);
}
