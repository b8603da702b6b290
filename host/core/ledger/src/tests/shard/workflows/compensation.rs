//! Cancels without a time limit.

use quorate_types::TaskState;
use quorate_types::queue::{ScopedName, TaskSearch};
use quorate_types::run::{
    CancelOutcome, OVERDUE_AFTER_MS, Pause, STOP_GRACE_MS, TENTATIVE_CANCEL_MS,
};
use quorate_types::schedule::{Overlap, ScheduleSpec};
use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED, note};

use super::sessions::{session, turn};
use super::*;
use crate::{ScheduleCommand, ScheduleStep};

const DAY_MS: u64 = 86_400_000;

impl Run {
    fn cancel(&mut self, id: TaskId) {
        let outcome = self.outcome(ShardCommand::CancelAndCompensate(TaskSelector::Id(id)));
        assert!(matches!(outcome, Outcome::TasksChanged(_)), "{outcome:?}");
        self.restart();
    }

    /// Writes as a worker that has read the whole journal.
    fn write_informed(&mut self, write: JournalWrite) -> JournalWritten {
        let after = self.ledger.shard.journals().seq(write.task);
        self.write(JournalWrite { after, ..write })
    }

    /// Cancels a task that has booked a room and waits, and interrupts its handler.
    fn interrupt(&mut self, id: TaskId, lease: fn(&mut Self, TaskId) -> Lease) -> Lease {
        let first = lease(self, id);
        self.write(adds(first, [step("book", "room 12")]));
        self.write(awaits(first, [expect("paid", None)]));
        self.cancel(id);

        let second = lease(self, id);
        self.write_informed(adds(second, [step(ENTRY_INTERRUPTED, "\"paid\"")]));
        second
    }

    /// Cancels an order that was denied, and interrupts its failing refund.
    fn interrupt_refund(&mut self) -> Lease {
        let first @ (id, _token) = self.begin_default();
        self.write(awaits(first, [expect("approval", None)]));
        self.wait(Duration::from_secs(1)).apply(signal(id, "approval", "no"));

        let second = self.lease_default(id, "v1");
        self.write_informed(adds(second, [step("$failed/1/refund", "down")]));
        self.cancel(id);
        let last_wait = step("$last-wait/approval", "true");
        self.write_informed(adds(second, [last_wait, step(ENTRY_INTERRUPTED, "\"refund\"")]));
        second
    }

    fn begin_compensation(&mut self, spec: TaskSpec) -> Lease {
        let id = self.submit(spec);
        self.interrupt(id, |run, id| run.lease_default(id, "v1"))
    }
}

#[test]
fn waiting_run_compensates_however_late_its_worker_comes() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(awaits(lease, [expect("paid", None)]));
    run.cancel(id);
    run.sweep_after(365 * DAY_MS);

    let lease @ (_, token) = run.lease_default(id, "v1");
    run.write_informed(adds(lease, [step(ENTRY_INTERRUPTED, "\"paid\""), step("undo", "")]));
    run.apply(fail(id, token, false));
    assert_eq!(run.state(id), TaskState::Cancelled);
    assert_eq!(run.view(id).cancel.and_then(|it| it.outcome), Some(CancelOutcome::Compensated));
}

#[test]
fn one_search_finds_a_cancelling_run_in_every_state_until_it_ends() {
    let found = |run: &Run, cancelling| {
        let mut search = TaskSearch::default();
        search.query.filter.limit = 10;
        search.cancelling = Some(cancelling);
        let (page, _skipped) = run.views().search(&search).expect("a page");
        page.tasks.iter().map(|task| (task.id, task.state)).collect::<Vec<_>>()
    };
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(awaits(lease, [expect("paid", None)]));
    assert_eq!(found(&run, true), []);

    run.cancel(id);
    assert_eq!(found(&run, true), [(id, TaskState::Queued)]);
    assert_eq!(found(&run, false), []);

    let lease @ (_, token) = run.lease_default(id, "v1");
    assert_eq!(found(&run, true), [(id, TaskState::Leased)]);

    run.write_informed(adds(lease, [step(ENTRY_INTERRUPTED, "\"paid\""), step("undo", "")]));
    run.apply(fail(id, token, false));
    assert_eq!(found(&run, true), []);
    assert_eq!(found(&run, false), [(id, TaskState::Cancelled)]);
}

#[test]
fn cancel_that_finds_no_compensation_interrupts_once_more_at_the_last_wait() {
    let mut run = Run::new();
    let (id, token) = run.interrupt_refund();
    run.apply(fail(id, token, false));
    run.apply(fail(id, token, false));
    run.restart();

    let approval = run.entry(id, "approval");
    assert!(approval.seq > run.entry(id, ENTRY_CANCEL).seq);
    assert_eq!(approval.value, Some(text("no")));
    assert!(!run.has_entry(id, ENTRY_INTERRUPTED) && !run.has_entry(id, "$tried/refund"));

    // A worker that names the same wait again must not keep the run alive.
    run.sweep_after(1);
    let lease @ (_, token) = run.lease_default(id, "v1");
    let last_wait = step("$last-wait/approval", "true");
    run.write_informed(adds(lease, [last_wait, step(ENTRY_INTERRUPTED, "\"approval\"")]));
    run.apply(fail(id, token, false));
    assert_eq!(run.state(id), TaskState::Cancelled);
}

#[test]
fn handler_that_has_reacted_to_its_cancel_is_interrupted_only_once() {
    for reaction in [step("undo", ""), sleep("cool-off", 1), step("$aborted/model", "[]")] {
        let mut run = Run::new();
        let lease @ (id, token) = run.interrupt_refund();
        run.write_informed(adds(lease, [reaction]));
        run.apply(fail(id, token, false));

        assert_eq!(run.state(id), TaskState::Cancelled);
        assert!(run.entry(id, "approval").seq < run.entry(id, ENTRY_CANCEL).seq);
    }
}

#[test]
fn task_that_has_not_begun_a_step_ends_at_once_unless_it_runs() {
    let mut run = Run::new();
    let queued = run.submit(task(&["work"]));
    let (retrying, token) = run.begin_default();
    run.apply(fail(retrying, token, true));

    for id in [queued, retrying] {
        run.cancel(id);
        assert_eq!(run.state(id), TaskState::Cancelled);
    }
}

#[test]
fn running_task_compensates_only_if_it_shows_a_step_in_time() {
    let mut run = Run::new();
    let (plain, _token) = run.begin_default();
    let paying = run.begin_default();
    run.cancel(plain);
    run.cancel(paying.0);
    assert!(run.view(plain).cancel.is_some_and(|cancel| cancel.tentative));

    run.sweep_after(TENTATIVE_CANCEL_MS / 2);
    run.write(adds(paying, [step("$running/pay", "true")]));
    run.sweep_after(TENTATIVE_CANCEL_MS / 2);
    assert_eq!(run.state(plain), TaskState::Cancelled);

    run.sweep_after(DAY_MS);
    assert_eq!(run.state(paying.0), TaskState::Leased);
}

#[test]
fn plain_task_stays_cancelled_however_its_attempt_ends() {
    let ends: [fn(Lease) -> ShardCommand; 3] = [
        |(id, token)| complete(id, token, "done"),
        |(id, token)| fail(id, token, true),
        |(id, token)| ShardCommand::Lose(vec![lost_attempt(id, token, Loss::Worker)]),
    ];
    for end in ends {
        let mut run = Run::new();
        let lease @ (id, _token) = run.begin_default();
        run.cancel(id);
        run.apply(end(lease));
        run.restart();
        assert_eq!(run.state(id), TaskState::Cancelled);

        run.retry(id);
        let (id, token) = run.lease_default(id, "v1");
        run.apply(complete(id, token, "done"));
        assert_eq!(run.state(id), TaskState::Completed);
    }
}

#[test]
fn failing_compensation_pauses_and_only_a_cancel_without_grace_ends_it() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_compensation(task(&["work"]));
    assert!(run.keep_failing(lease) > 20);
    assert!(!run.has_entry(id, note::OVERDUE), "failures do not count as going on");

    run.cancel(id);
    run.sweep_after(DAY_MS);
    assert!(run.view(id).paused.is_some());

    run.apply(ShardCommand::Cancel(id));
    assert_eq!(run.state(id), TaskState::Cancelled);
}

#[test]
fn retry_of_a_compensation_repeats_only_its_own_failed_children() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(awaits(lease, [child("ship")]));
    run.cancel(id);

    let lease = run.lease_default(id, "v1");
    run.write_informed(adds(lease, [step(ENTRY_INTERRUPTED, "\"ship\"")]));
    run.write_informed(adds(lease, [child("refund")]));
    let [ship, refund] = ["ship", "refund"].map(|name| run.child(id, name));
    run.finish(refund, None);
    run.pause(lease);

    run.retry(id);
    assert_eq!([run.state(ship), run.state(refund)], [TaskState::Cancelled, TaskState::Queued]);
}

#[test]
fn children_compensate_when_their_parent_is_cancelled_or_ends() {
    type End = fn(Lease) -> ShardCommand;
    let ends: [(End, bool); 4] = [
        (|(id, _token)| ShardCommand::CancelAndCompensate(TaskSelector::Id(id)), true),
        (|(id, token)| complete(id, token, "another child won"), true),
        (|(id, token)| fail(id, token, false), true),
        (|(id, _token)| ShardCommand::Cancel(id), false),
    ];
    for (end, compensates) in ends {
        let mut run = Run::new();
        let parent = run.begin_default();
        run.write(adds(parent, [child("booked"), child("unstarted")]));
        let [booked, unstarted] = ["booked", "unstarted"].map(|name| run.child(parent.0, name));
        let lease = run.lease_default(booked, "v1");
        run.write(awaits(lease, [expect("paid", None)]));

        run.apply(end(parent));
        run.sweep_after(DAY_MS / 2);
        assert_eq!(run.state(unstarted), TaskState::Cancelled);
        assert_eq!(run.has_entry(booked, ENTRY_CANCEL), compensates);
        assert_eq!(run.state(booked) == TaskState::Queued, compensates);
    }
}

#[test]
fn handler_that_goes_on_for_a_minute_is_overdue_until_a_retry() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_compensation(task(&["work"]));
    run.sweep_after(OVERDUE_AFTER_MS - 1_000);
    run.write_informed(adds(lease, [step("mail/1", "")]));
    assert!(!run.has_entry(id, note::OVERDUE));

    run.sweep_after(1_000);
    let written = run.write_informed(adds(lease, [step("mail/2", "")]));
    assert!(written.entries.iter().any(|entry| entry.name == note::OVERDUE), "{written:?}");
    // A step that ran beside that one is still recorded.
    assert!(!run.write_informed(adds(lease, [step("mail/3", "")])).suspended);

    run.pause(lease);
    run.retry(id);
    run.lease_default(id, "v1");
    assert!(!run.has_entry(id, note::OVERDUE));
}

#[test]
fn skipped_time_counts_towards_the_minute() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_compensation(task(&["work"]));
    run.write_informed(awaits(lease, [expect("approval", None)]));
    run.apply(ShardCommand::SkipTime("default".into(), OVERDUE_AFTER_MS));
    run.apply(signal(id, "approval", "yes"));

    run.lease_default(id, "v1");
    assert!(run.has_entry(id, note::OVERDUE));
}

#[test]
fn cluster_pauses_a_worker_that_ignores_that_it_is_overdue() {
    let mut run = Run::new();
    let id = run.submit(task(&["work"]));
    let lease = run.interrupt(id, Run::lease);
    run.sweep_after(OVERDUE_AFTER_MS);
    assert!(!run.write_informed(adds(lease, [step("mail/1", "")])).suspended);

    assert!(run.write_informed(adds(lease, [step("mail/2", "")])).suspended);
    assert!(run.has_entry(id, "mail/2") && run.view(id).until_retry);
}

#[test]
fn cluster_pauses_a_worker_that_never_notices_its_cancel() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin();
    run.write(adds(lease, [step("mail/0", "")]));
    run.cancel(id);
    assert!(!run.write_informed(adds(lease, [step("mail/1", "")])).suspended);

    run.sweep_after(OVERDUE_AFTER_MS);
    run.write_informed(adds(lease, [step("mail/2", "")]));
    assert!(run.write_informed(adds(lease, [step("mail/3", "")])).suspended);
}

#[test]
fn stop_clears_a_turn_whose_compensation_fails_and_leaves_one_that_works() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_compensation(turn("a"));
    run.apply(ShardCommand::StopTurn(session("a"), id, true));
    run.sweep_after(STOP_GRACE_MS);
    assert_eq!(run.state(id), TaskState::Leased);

    run.keep_failing(lease);
    run.apply(ShardCommand::StopTurn(session("a"), id, true));
    run.sweep_after(STOP_GRACE_MS);
    assert_eq!(run.state(id), TaskState::Cancelled);
}

#[test]
fn stop_does_not_repeat_a_compensation_that_paused_after_an_effect() {
    let mut run = Run::new();
    let (task, token) = run.begin_compensation(turn("a"));
    let reason = "the lock was lost in `undo`".to_owned();
    run.apply(ShardCommand::Pause(Pause { task, token, reason, until_retry: true }));

    run.apply(ShardCommand::StopTurn(session("a"), task, true));
    assert_eq!(run.state(task), TaskState::Cancelled);
}

#[test]
fn paused_compensation_of_a_child_can_be_retried_after_its_parent_has_completed() {
    let mut run = Run::new();
    let parent @ (id, token) = run.begin_default();
    run.write(adds(parent, [child("loser")]));
    let loser = run.child(id, "loser");
    let lease = run.lease_default(loser, "v1");
    run.write(awaits(lease, [expect("paid", None)]));
    run.apply(complete(id, token, "another child won"));

    let lease = run.lease_default(loser, "v1");
    run.pause(lease);
    run.retry(loser);
    assert_eq!(run.state(loser), TaskState::Queued);
}

#[test]
fn next_firing_lets_the_previous_run_compensate() {
    let mut run = Run::new();
    let spec = ScheduleSpec::new("s", "* * * * * *", task(&["work"]));
    let spec = ScheduleSpec { overlap: Overlap::Cancel, ..spec };
    run.apply(ShardCommand::Schedule(ScheduleCommand::Add(Box::new(spec))));
    let fire = |run: &mut Run| {
        let schedule = ScopedName { namespace: "default".into(), name: "s".into() };
        let now = run.wait(Duration::from_secs(1)).now;
        let step = ScheduleStep {
            revision: run.views().schedule(&schedule).expect("a schedule").revision,
            schedule,
            firing: Some((now, "now".to_owned())),
            missed: None,
            next: Some(now + Duration::from_secs(1)),
            closes_period: false,
            applies_overlap: true,
            compensates: true,
        };
        run.apply(ShardCommand::Schedule(ScheduleCommand::Advance(vec![step])));
    };

    fire(&mut run);
    let first = run.ledger.task_ids().next().expect("a firing");
    let lease = run.lease_default(first, "v1");
    run.write(awaits(lease, [expect("paid", None)]));

    fire(&mut run);
    assert_eq!(run.ledger.task_ids().count(), 2);
    assert!(run.state(first) == TaskState::Queued && run.has_entry(first, ENTRY_CANCEL));
}
