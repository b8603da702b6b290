//! Stops, and the outcomes of graceful cancels.

use quorate_types::TaskState;
use quorate_types::run::{CancelOutcome, STOP_GRACE_MS};
use quorate_types::worker::Deferral;
use quorate_types::workflow::ENTRY_INTERRUPTED;

use super::saves::save;
use super::sessions::{session, turn};
use super::*;

impl Run {
    /// Returns whether there was a turn to stop.
    fn stop(&mut self, id: TaskId) -> bool {
        let outcome = self.outcome(ShardCommand::StopTurn(session("a"), id, true));
        let Outcome::TasksChanged(stopped) = outcome else { panic!("{outcome:?}") };
        self.restart();
        stopped.tasks == [id]
    }

    fn cancel_gracefully(&mut self, id: TaskId) {
        self.apply(ShardCommand::CancelTasks(TaskSelector::Id(id), 5_000));
    }

    fn cancel_outcome(&self, id: TaskId) -> Option<CancelOutcome> {
        self.view(id).cancel.expect("a cancel").outcome
    }

    fn defer_for_an_hour(&mut self, (task, token): Lease) {
        let deferral = Deferral { task, token, delay_ms: 3_600_000, reason: String::new() };
        self.apply(ShardCommand::Defer(deferral));
    }
}

fn interrupted() -> NewEntry {
    step(ENTRY_INTERRUPTED, "\"wait\"")
}

#[test]
fn stop_waits_for_a_running_step_also_of_a_child_and_then_grants_the_whole_grace_period() {
    let mut run = Run::new();
    let id = run.submit(turn("a"));
    let parent = run.lease_at(id, "v1");
    run.write(adds(parent, [child("billing")]));
    let child = run.child(id, "billing");
    let paying = run.lease_at(child, "v1");
    run.write(adds(paying, [step("$running/pay", "true")]));

    assert!(run.stop(id));
    assert_eq!(run.entry(child, "$cancel").value, Some(text("stop")));
    run.write(adds(parent, [interrupted()]));
    run.apply(fail(id, parent.1, false));
    assert_eq!(run.cancel_outcome(id), Some(CancelOutcome::Compensated));

    for _period in 0..3 {
        run.sweep_after(STOP_GRACE_MS + 1);
    }
    run.sweep_after(STOP_GRACE_MS - 1_000);
    run.write(adds(paying, [step("pay", "receipt"), interrupted()]));
    run.sweep_after(STOP_GRACE_MS - 1_000);
    assert_eq!(run.state(child), TaskState::Leased);

    run.sweep_after(1_000);
    assert_eq!(run.cancel_outcome(child), Some(CancelOutcome::OutOfTime));
    assert!(run.task(child).error.is_some_and(|error| error.contains("grace period")));
}

#[test]
fn stopped_turn_that_cannot_replay_ends_at_once_with_its_saves_and_for_good() {
    let mut run = Run::new();
    let [first, second, third] = [(); 3].map(|()| run.submit(turn("a")));
    let lease = run.lease_at(first, "v1");
    run.write(adds(lease, [save("0/1", Some(text("paid")))]));
    run.pause(lease);

    assert!(run.stop(second));
    assert_eq!(run.state(second), TaskState::Cancelled, "a turn that waits in line is withdrawn");
    assert!(run.stop(first));
    let (_id, token) = run.lease_at(first, "v1");
    run.apply(fail(first, token, true));

    assert_eq!(run.cancel_outcome(first), Some(CancelOutcome::Failed));
    assert_eq!(run.value("a"), Some(text("paid")));
    assert!(run.refused_retry(first).contains("was stopped"));

    assert!(!run.stop(first));
    assert_eq!(run.view(third).cancel, None, "a stop for an ended turn reached the next one");
    let foreign = run.submit(turn("b"));
    run.refusal(ShardCommand::StopTurn(session("a"), foreign, true));
}

#[test]
fn turn_that_is_stopped_before_its_start_runs_with_the_stop_in_its_journal() {
    let mut run = Run::new();
    let id = run.submit(turn("a"));
    assert!(run.stop(id));

    let (_id, token) = run.lease_at(id, "v1");
    assert_eq!(run.entry(id, "$cancel").value, Some(text("stop")));
    run.apply(complete(id, token, ""));
    assert_eq!(run.cancel_outcome(id), Some(CancelOutcome::Completed));
}

#[test]
fn turn_that_is_stopped_before_its_start_waits_ten_minutes_for_a_worker() {
    let mut run = Run::new();
    let late = run.submit(turn("a"));
    assert!(run.stop(late));
    for _period in 0..3 {
        run.sweep_after(STOP_GRACE_MS);
    }

    run.sweep_after(STOP_GRACE_MS - 1_000);
    run.lease_at(late, "v1");
    run.sweep_after(1_000);
    assert_eq!(run.state(late), TaskState::Leased);
    run.sweep_after(STOP_GRACE_MS);
    assert_eq!(run.cancel_outcome(late), Some(CancelOutcome::OutOfTime));

    let unserved = run.submit(turn("a"));
    assert!(run.stop(unserved));
    run.sweep_after(600_000);
    assert_eq!(run.cancel_outcome(unserved), Some(CancelOutcome::OutOfTime));
}

#[test]
fn graceful_cancel_ends_a_delay_that_began_before_it_or_without_knowing_of_it() {
    let mut run = Run::new();
    let [before, unaware] = [(); 2].map(|()| run.begin());
    for lease in [before, unaware] {
        run.write(adds(lease, [step("book", "")]));
    }

    run.defer_for_an_hour(before);
    run.cancel_gracefully(before.0);
    run.cancel_gracefully(unaware.0);
    run.defer_for_an_hour(unaware);

    for (id, _token) in [before, unaware] {
        assert_eq!(run.cancel_outcome(id), None);
        run.lease(id);
    }
}

#[test]
fn graceful_cancel_keeps_a_task_in_its_queue_if_its_delay_is_already_over() {
    let mut run = Run::new();
    let lease = run.begin();
    run.write(adds(lease, [step("book", "")]));
    run.defer_for_an_hour(lease);
    run.sweep_after(3_600_000);

    run.cancel_gracefully(lease.0);
    assert_eq!(run.ledger.ready_queues(run.now).count(), 1);
    run.restart();
}

#[test]
fn outcome_tells_a_failed_compensation_from_an_aborted_one() {
    let mut run = Run::new();
    let [failing, aborted] = [(); 2].map(|()| run.begin());
    for lease in [failing, aborted] {
        run.cancel_gracefully(lease.0);
        run.write(adds(lease, [interrupted()]));
    }

    run.write(adds(failing, [step("$failed/1/release", "declined")]));
    run.apply(fail(failing.0, failing.1, false));
    run.apply(ShardCommand::Cancel(aborted.0));

    assert_eq!(run.cancel_outcome(failing.0), Some(CancelOutcome::Failed));
    assert_eq!(run.cancel_outcome(aborted.0), Some(CancelOutcome::Aborted));
}

#[test]
fn retry_undoes_a_cancel_with_its_notes_and_its_waits() {
    let mut run = Run::new();
    let lease = run.begin();
    let id = lease.0;
    run.write(adds(lease, [expect("paid", None)]));
    run.cancel_gracefully(id);

    let notes = [step("$aborted/model", "[]"), step("$doubt/model", "true")];
    run.write(adds(lease, notes.into_iter().chain([interrupted(), expect("refunded", None)])));
    run.sweep_after(5_000);
    run.retry(id);

    let entries = run.ledger.journal(id, 0).unwrap().entries;
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| &entry.name)), ["paid"]);
    assert_eq!(run.view(id).cancel, None);
}
