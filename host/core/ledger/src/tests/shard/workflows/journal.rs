//! Steps, children, signals, sleeps, and the limits of a journal.

use quorate_types::workflow::{DEPTH_MAX, JOURNAL_ENTRIES_MAX, TIMER_MS_MAX, WRITE_ENTRIES_MAX};
use quorate_types::{Digest, Index, Payload, RequestError, TaskState, Timeouts};

use super::*;
use crate::tests::fixture::states;
use crate::{AssignError, Command, TaskLimits};

#[test]
fn step_keeps_its_first_value_and_resets_the_failures() {
    let mut run = Run::new();
    let (id, first) = run.begin();
    for nth in 0..5 {
        let token = if nth == 0 { first } else { run.lease(id).1 };
        let written = run
            .write(adds((id, token), [step("a", &nth.to_string()), step(&format!("b{nth}"), "")]));
        assert_eq!(written.entries[0].value, Some(text("0")));
        assert_eq!(run.task(id).failures, 0);
        run.apply(fail(id, token, true));
        assert_eq!(run.state(id), TaskState::Retrying, "three attempts are allowed per step");
        run.sweep_after(60_000);
    }
    run.lease(id);
    assert!(run.refused(adds((id, first), [step("c", "")])).contains("is stale"));
    assert_eq!(run.ledger.journal(id, 4).expect("a task").entries.len(), 2);
}

#[test]
fn wide_fan_in_frees_the_slot_and_wakes_the_parent_once() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    let write = awaits(lease, (0..20).map(|nth| child(&format!("c{nth}"))));
    for _repeat in 0..2 {
        assert!(run.write(write.clone()).suspended);
        assert_eq!(run.ledger.task_ids().count(), 21);
    }
    assert_eq!((run.state(id), run.ledger.leases().count()), (TaskState::Queued, 0));
    assert_eq!(run.views().queue("default", "default", run.now).depth, 20);
    let why = run.views().explain(id).and_then(|why| why.waits).expect("a reason");
    assert!(why.starts_with("it waits for 20 more of its entries, such as child `c0`"), "{why}");
    let assignment = crate::tests::fixture::assignment(id, run.worker, Default::default());
    assert_eq!(run.try_assign(assignment), Err(AssignError::NotWaiting(TaskState::Queued)));
    for nth in (0..20).rev() {
        let child = run.child(id, &format!("c{nth}"));
        let (_, token) = run.lease(child);
        let events = run.apply(complete(child, token, &nth.to_string())).events;
        assert_eq!(states(&events).contains(&(id, TaskState::Queued)), nth == 0);
    }
    assert!(run.entry(id, "c19").seq < run.entry(id, "c0").seq);
    let lease = run.lease(id);
    assert!(!run.write(JournalWrite { token: lease.1, ..write }).suspended, "the wait is met");
    assert_eq!(run.ledger.tree(id, 5).map(|it| (it.tasks.len(), it.truncated)), Some((5, true)));
}

#[test]
fn wait_for_some_counts_what_has_already_settled() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.apply(signal(id, "a", "early"));
    let mut write = awaits(lease, ["a", "b", "c"].map(|name| expect(name, None)));
    write.suspend.as_mut().expect("a wait").need = Some(2);
    assert_eq!(run.write(write).entries[0].value, Some(text("early")));
    run.apply(signal(id, "other", ""));
    assert!(run.is_suspended(id));
    run.apply(signal(id, "c", ""));
    assert!(!run.is_suspended(id));
}

#[test]
fn parent_keeps_the_result_and_the_blob_of_a_purged_child() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.write(awaits(lease, [spawn("c", TaskSpec { retention_ms: 0, ..task(&["work"]) }, false)]));
    let (child, digest) = (run.child(id, "c"), Digest::of(b"x"));
    let (token, result) = (run.lease(child).1, Payload::Blob { digest, size: 1 });
    run.apply(ShardCommand::CompleteOrDefer(child, token, result.clone()));
    run.sweep_after(1);
    assert!(run.ledger.was_purged(child) && run.ledger.refers_to(&digest));
    assert_eq!(run.entry(id, "c").value, Some(result));
    run.finish(id, Some("done"));
    run.sweep_after(TaskSpec::default().retention_ms);
    assert_eq!(run.ledger.shard.journals(), &Default::default());
    assert!(!run.ledger.refers_to(&digest));
}

#[test]
fn child_that_times_out_and_is_purged_in_one_sweep_still_wakes_its_parent() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    let timeouts = Timeouts { queue_ms: Some(5), ..Timeouts::default() };
    run.write(awaits(
        lease,
        [spawn("c", TaskSpec { retention_ms: 0, timeouts, ..task(&[]) }, false)],
    ));
    run.sweep_after(5);
    assert!(run.ledger.was_purged(run.child(id, "c")) && !run.is_suspended(id));
    assert!(run.entry(id, "c").error.is_some_and(|error| error.contains("queue timeout")));
}

#[test]
fn timers_fire_on_time_and_a_signal_and_its_timeout_never_both_win() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.write(awaits(
        lease,
        [sleep("nap", 100), expect("late", Some(50)), expect("soon", Some(50))],
    ));
    assert_eq!(run.ledger.next_due(), Some(run.now + Duration::from_millis(50)));
    for _repeat in 0..2 {
        assert_eq!(run.outcome(signal(id, "soon", "yes")), Outcome::Done);
    }
    assert!(run.refusal(signal(id, "soon", "no")).to_string().contains("another value"));
    assert!(run.refusal(signal(id, "nap", "")).to_string().contains("is a sleep"));
    run.sweep_after(99);
    assert!(run.entry(id, "late").timed_out && !run.entry(id, "soon").timed_out);
    assert!(run.refusal(signal(id, "late", "")).to_string().contains("timed out"));
    assert!(run.is_suspended(id));
    run.sweep_after(1);
    run.finish(id, Some("done"));
    assert!(run.refusal(signal(id, "new", "")).to_string().contains("already ended"));
    assert_eq!(run.outcome(signal(id, "soon", "yes")), Outcome::Done);
}

#[test]
fn bad_write_changes_nothing() {
    let mut run = Run::new();
    let lease = run.begin();
    run.write(adds(lease, [step("old", "")]));
    let keyed = TaskSpec { idempotency_key: Some("k".into()), ..task(&[]) };
    for (entry, error) in [
        (step("", ""), "must not be empty"),
        (step(&"n".repeat(257), ""), "the limit is 256"),
        (step("$cancel", ""), "reserved"),
        (step("big", &"x".repeat(65_537)), "the limit is 65536"),
        (step("good", ""), "used twice"),
        (sleep("old", 1), "is a step"),
        (sleep("long", TIMER_MS_MAX + 1), "10 years"),
        (spawn("keyed", keyed, false), "idempotency key"),
        (spawn("bad", TaskSpec { priority: 10, ..task(&[]) }, false), "priority"),
    ] {
        let refusal = run.refused(adds(lease, [child("good"), entry]));
        assert!(refusal.contains(error), "{refusal}");
    }
    for (on, need, error) in [
        (vec![], None, "0 names"),
        (vec!["absent"], None, "no entry `absent`"),
        (vec!["old", "old"], Some(2), "`need` is 2"),
        (vec!["old"], Some(0), "`need` is 0"),
    ] {
        let suspend = Some(Wait { on: on.into_iter().map(str::to_owned).collect(), need });
        let refusal = run.refused(JournalWrite { suspend, ..adds(lease, [child("good")]) });
        assert!(refusal.contains(error), "{refusal}");
    }
}

#[test]
fn journal_and_depth_end_at_their_limits() {
    let mut run = Run::new();
    let mut lease = run.begin();
    for _depth in 0..DEPTH_MAX {
        run.apply(ShardCommand::WriteJournal(adds(lease, [child("c")])));
        lease = run.lease(run.child(lease.0, "c"));
    }
    assert!(run.refused(adds(lease, [child("c")])).contains("128 ancestors"));
    // The fixture would hash the whole state after each of these writes.
    let (names, mut index): (Vec<_>, _) = ((0..JOURNAL_ENTRIES_MAX).collect(), run.ledger.index());
    for names in names.chunks(WRITE_ENTRIES_MAX) {
        let write = adds(lease, names.iter().map(|name| step(&name.to_string(), "")));
        let entry = Command::from(ShardCommand::WriteJournal(write)).encode(run.now);
        index = Index(index.0 + 1);
        run.ledger.apply(index, &entry).expect("a valid entry");
    }
    run.skip_to(index);
    assert!(run.refused(adds(lease, [step("more", "")])).contains("exceed 50000 entries"));
    assert!(run.refusal(signal(lease.0, "more", "")).to_string().contains("exceed 50000"));
    let page = run.write(adds(lease, [step("0", "again")]));
    assert_eq!((page.entries.len(), page.more), (1000, true));
}

#[test]
fn shard_that_is_full_of_parents_admits_their_children() {
    let mut run = Run::new();
    run.apply(ShardCommand::SetLimits(TaskLimits { open_max: 2, ..TaskLimits::DEFAULT }));
    let (first, second) = (run.begin(), run.begin());
    assert!(matches!(run.submit_with_nonce(task(&[]), 99), Err(RequestError::Busy { .. })));
    run.write(adds(first, [child("a"), child("b")]));
    assert!(run.refused(adds(second, [child("a")])).contains("the queue is full"));
    run.write(adds(second, [step("a", "")]));
}

#[test]
fn large_journals_never_block_a_shard_or_evict_plain_tasks() {
    let limits = crate::limits::Limits {
        open_bytes_max: 700,
        finished_bytes_max: 1000,
        ..Default::default()
    };
    let mut world = World::with(&quorate_types::Faults::none(), limits);
    let mut run = Run { worker: world.with_agent(&["work"]), world };
    let all = [run.begin(), run.begin(), run.begin()];
    let [_plain, first, second] = all;
    let write =
        |lease, name| ShardCommand::WriteJournal(adds(lease, [step(name, &"x".repeat(1000))]));
    for lease in [first, second] {
        let outcome = run.outcome(write(lease, "a"));
        assert!(matches!(outcome, Outcome::JournalWritten(_)), "{outcome:?}");
    }
    let refusal = run.refusal(write(second, "b"));
    assert!(matches!(refusal, RequestError::Full { .. }), "{refusal}");
    let exempt = run.outcome(ShardCommand::WriteBeyondLimit(adds(second, [step("b", "")])));
    assert!(matches!(exempt, Outcome::JournalWritten(_)), "{exempt:?}");
    for (id, token) in all {
        run.wait(Duration::from_millis(1)).apply(complete(id, token, ""));
    }
    run.apply(ShardCommand::Sweep);
    assert_eq!(all.map(|(id, _token)| run.ledger.was_purged(id)), [false, true, false]);
}

#[test]
fn journals_are_evicted_from_the_namespace_that_has_the_most() {
    let limits = crate::limits::Limits { finished_bytes_max: 3000, ..Default::default() };
    let mut world = World::with(&quorate_types::Faults::none(), limits);
    let mut run = Run { worker: world.with_agent(&["work"]), world };
    let all = ["quiet", "busy", "busy"].map(|namespace| {
        let spec = crate::tests::fixture::task(&["work"]);
        let id = run.submit(quorate_types::TaskSpec { namespace: namespace.into(), ..spec });
        let lease = run.lease(id);
        run.apply(ShardCommand::WriteJournal(adds(lease, [step("a", &"x".repeat(1000))])));
        run.wait(Duration::from_millis(1)).apply(complete(id, lease.1, ""));
        id
    });
    run.apply(ShardCommand::Sweep);
    run.restart();
    assert_eq!(all.map(|id| run.ledger.was_purged(id)), [false, true, false]);
}

#[test]
fn one_huge_journal_evicts_no_other_namespace() {
    let limits = crate::limits::Limits { finished_bytes_max: 3000, ..Default::default() };
    let mut world = World::with(&quorate_types::Faults::none(), limits);
    let mut run = Run { worker: world.with_agent(&["work"]), world };
    let mut finish = |namespace: &str, bytes| {
        let spec = crate::tests::fixture::task(&["work"]);
        let id = run.submit(quorate_types::TaskSpec { namespace: namespace.into(), ..spec });
        let lease = run.lease(id);
        run.apply(ShardCommand::WriteJournal(adds(lease, [step("a", &"x".repeat(bytes))])));
        run.wait(Duration::from_millis(1)).apply(complete(id, lease.1, ""));
        run.apply(ShardCommand::Sweep);
        assert!(run.ledger.next_due() > Some(run.now));
        Vec::from_iter(run.ledger.task_ids().map(|id| id.0))
    };
    finish("quiet", 10);
    assert_eq!([finish("huge", 9000), finish("huge", 9000)], [[0, 1], [0, 2]]);
}
