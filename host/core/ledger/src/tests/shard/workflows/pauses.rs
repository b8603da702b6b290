//! Runs that pause on failure, and the versions that they stay with.

use quorate_types::TaskState;
use quorate_types::agent::Registration;
use quorate_types::recovery::{Loss, NextAttempt, RecoveryPlan};
use quorate_types::run::{PAUSE_AFTER_MS, Pause, RunView};
use quorate_types::session::SessionStatus;

use super::sessions::{session, turn};
use super::*;
use crate::tests::fixture::{assignment, worker};
use crate::{Assignment, LostAttempt, Resumption, SystemCommand};

/// A version whose handler does not pause on failure.
const WITHOUT_OPTION: &str = "v0";

impl Run {
    /// Leases a task to a handler that pauses on failure.
    pub(super) fn lease_at(&mut self, id: TaskId, version: &str) -> Lease {
        let plain = assignment(id, self.worker, Default::default());
        let assignment = Assignment { version: Some(version.into()), pauses: true, ..plain };
        (id, self.try_assign(assignment).expect("a lease"))
    }

    pub(super) fn pause(&mut self, (task, token): Lease) {
        let pause = ShardCommand::Pause(Pause {
            task,
            token,
            reason: "diverged".into(),
            until_retry: false,
        });
        assert_eq!(self.outcome(pause), Outcome::Done);
        self.restart();
    }

    pub(super) fn view(&self, id: TaskId) -> RunView {
        *self.views().task_with_workflow(id).expect("a task").run.unwrap_or_default()
    }

    fn is_paused(&self, id: TaskId) -> bool {
        self.view(id).paused.is_some()
    }

    fn deploy(&mut self, version: &str) {
        let mut registration = Registration::from(worker(version));
        registration.profile.version = Some(version.into());
        if version != WITHOUT_OPTION {
            registration.profile.pausing.insert("work".into());
        }
        self.wait(Duration::from_secs(1)).apply(SystemCommand::Register(registration));
        self.wait(Duration::from_secs(1)).restart();
    }

    /// Applies the leader's resumptions among the deployed workers, and returns their versions.
    fn resume(&mut self) -> Vec<String> {
        let runs = self.ledger.resumptions(&self.ledger, &|agent| !agent.spec.hosted, 10);
        let versions = runs.iter().filter_map(|run| run.version.clone()).collect();
        self.apply(ShardCommand::Resume(runs));
        versions
    }
}

#[test]
fn failing_run_pauses_after_ten_minutes_of_skipped_time_and_shows_its_step() {
    let mut run = Run::new();
    let id = run.submit(task(&["work"]));

    let mut skipped_ms = 0;
    let mut attempts = 0;
    while !run.is_paused(id) {
        assert!(skipped_ms < PAUSE_AFTER_MS + 30_000, "not paused after {skipped_ms} ms");
        let lease = run.lease_at(id, "v1");
        // A repeated write must not count twice.
        run.write(adds(lease, [step("$failed/2/model", "503")]));
        run.write(adds(lease, [step("$failed/2/model", "503")]));
        run.apply(fail(id, lease.1, true));
        attempts += 1;

        if !run.is_paused(id) {
            let outcome = run.outcome(ShardCommand::SkipTime("default".into(), 60_000));
            let Outcome::TimeSkipped(ms) = outcome else { panic!("{outcome:?}") };
            skipped_ms += ms;
        }
    }

    assert!(skipped_ms > PAUSE_AFTER_MS - 1_000, "paused after {skipped_ms} ms");
    assert_eq!(run.state(id), TaskState::Retrying);
    let failing = run.view(id).failing.expect("a step");
    assert_eq!((&*failing.step, failing.tries, &*failing.error), ("model", 2 * attempts, "503"));
    assert_eq!(run.ledger.journal(id, 0).unwrap().entries, []);
    assert_eq!(run.views().stuck_work(run.ledger.time(), u64::MAX).paused_runs[0].count, 1);
    assert_eq!(run.views().queue("default", "default", run.ledger.time()).depth, 0);

    run.retry(id);
    let lease = run.lease_at(id, "v1");
    run.write(adds(lease, [step("model", "hi")]));
    assert_eq!(run.view(id).failing, None);
}

#[test]
fn only_a_permanent_error_or_chosen_attempts_end_the_run() {
    let mut run = Run::new();
    let [permanent, given_up, lost] = [(); 3].map(|()| run.submit(task(&["work"])));
    let mut limited = Submission::new(task(&["work"]), (9, 9, 9));
    limited.counts_lost = true;
    limited.spec.retry.attempts_max = 1;
    let limited = run.try_submit(limited).unwrap().id;

    for (id, retry) in [(permanent, false), (limited, true)] {
        let (_id, token) = run.lease_at(id, "v1");
        run.apply(fail(id, token, retry));
        assert_eq!(run.state(id), TaskState::DeadLetter);
    }

    let (task, token) = run.lease_at(given_up, "v1");
    let plan = RecoveryPlan {
        policy: "fixed".into(),
        epoch: Default::default(),
        fallback: false,
        actions: Vec::new(),
        next: NextAttempt::GiveUp,
        avoid: false,
    };
    run.apply(ShardCommand::FailPlanned { task, token, error: "503".into(), retry: true, plan });
    assert!(run.is_paused(given_up));

    while !run.is_paused(lost) {
        let (task, token) = run.lease_at(lost, "v1");
        let reason = "silent".to_owned();
        let loss = Loss::Worker;
        let attempt = LostAttempt {
            task,
            token,
            loss,
            reason,
            shared: false,
            spares_suspect: true,
            plan: None,
        };
        run.apply(ShardCommand::Lose(vec![attempt]));
        run.sweep_after(30_000);
    }

    let all = TaskSelector::Matching {
        namespace: "default".into(),
        state: None,
        queue: None,
        from: None,
        labels: Vec::new(),
        capabilities: Vec::new(),
    };
    let outcome = run.outcome(ShardCommand::RetryPaused(all));
    assert!(
        matches!(&outcome, Outcome::TasksChanged(it) if it.tasks == [given_up, lost]),
        "{outcome:?}"
    );
}

#[test]
fn run_stays_with_its_version_until_it_pauses_and_each_other_version_tries_it_once() {
    let mut run = Run::new();
    run.deploy("v1");
    run.deploy("v2");
    let id = run.submit(task(&["work"]));

    let lease = run.lease_at(id, "v1");
    assert_eq!(run.ledger.runs_of_version("default", "v1"), 0, "it has recorded nothing");
    run.write(adds(lease, [step("pay", "")]));
    assert_eq!(run.ledger.runs_of_version("default", "v1"), 1);

    run.pause(lease);
    assert_eq!(run.ledger.runs_of_version("default", "v1"), 0);
    assert_eq!(run.resume(), ["v2"]);
    assert_eq!(run.ledger.runs_of_version("default", "v2"), 1);

    let lease = run.lease_at(id, "v2");
    run.pause(lease);
    assert_eq!(run.resume(), [""; 0]);
    run.apply(ShardCommand::Resume(vec![Resumption { task: id, attempts: 1, version: None }]));
    assert!(run.is_paused(id), "a late decision ended a later pause");

    run.deploy("v2");
    assert_eq!(run.resume(), [""; 0], "the failing version has restarted");
    run.deploy("v1");
    assert_eq!(run.resume(), ["v1"], "a rollback");
}

#[test]
fn paused_turn_keeps_its_place_takes_signals_and_resumes_with_a_message() {
    let mut run = Run::new();
    let first = run.submit(turn("a"));
    let lease = run.lease_at(first, "v1");
    run.write(adds(lease, [expect("approve", None)]));
    run.pause(lease);
    run.pause(lease);

    assert_eq!(run.outcome(signal(first, "approve", "no")), Outcome::Done);
    run.submit(turn("other"));
    assert!(run.is_paused(first));

    run.submit(turn("a"));
    run.sweep_after(0);
    assert_eq!(run.current("a"), Some(first));
    run.lease_at(first, "v1");
}

#[test]
fn parent_that_pauses_learns_whether_its_child_failed_permanently() {
    let mut run = Run::new();
    let parent = run.submit(task(&["work"]));
    let lease = run.lease_at(parent, "v1");
    run.write(adds(lease, [child("declined"), child("cancelled")]));

    let [declined, cancelled] = ["declined", "cancelled"].map(|name| run.child(parent, name));
    run.finish(declined, None);
    run.apply(ShardCommand::Cancel(cancelled));

    assert_eq!(run.entry(parent, "declined").value, Some(text("permanent")));
    assert_eq!(run.entry(parent, "cancelled").value, None);
}

#[test]
fn worker_without_the_option_neither_resumes_a_run_nor_makes_it_a_dead_letter() {
    let mut run = Run::new();
    run.deploy(WITHOUT_OPTION);
    let id = run.submit(task(&["work"]));
    let lease = run.lease_at(id, "v1");
    run.pause(lease);
    assert_eq!(run.resume(), [""; 0]);

    run.retry(id);
    for _attempt in 0..5 {
        let (_id, token) = run.lease(id);
        run.apply(fail(id, token, true));
        run.sweep_after(30_000);
    }
    assert_eq!(run.state(id), TaskState::Retrying);
}

#[test]
fn only_an_operators_retry_runs_a_cancelled_child_again() {
    let mut run = Run::new();
    let id = run.submit(turn("a"));
    let lease = run.lease_at(id, "v1");
    run.write(adds(lease, [child("pay")]));
    let pay = run.child(id, "pay");
    run.apply(ShardCommand::Cancel(pay));
    run.pause(lease);

    run.submit(turn("a"));
    let lease = run.lease_at(id, "v1");
    run.pause(lease);
    let version = Some("v2".to_owned());
    run.apply(ShardCommand::Resume(vec![Resumption { task: id, attempts: 2, version }]));
    let lease = run.lease_at(id, "v2");
    run.pause(lease);
    assert_eq!(run.state(pay), TaskState::Cancelled);

    run.retry(id);
    assert_eq!(run.state(pay), TaskState::Queued);
}

#[test]
fn paused_child_shows_in_its_session_and_resumes_with_a_message() {
    let mut run = Run::new();
    let id = run.submit(turn("a"));
    let lease = run.lease_at(id, "v1");
    run.write(awaits(lease, [child("expert")]));
    let expert = run.child(id, "expert");
    let lease = run.lease_at(expert, "v1");
    run.pause(lease);

    let status = |run: &Run| run.ledger.listed_session(&session("a")).unwrap().status;
    assert_eq!(status(&run), Some(SessionStatus::Paused));

    run.submit(turn("a"));
    assert_eq!(
        (run.state(expert), status(&run)),
        (TaskState::Queued, Some(SessionStatus::Waiting))
    );
    run.restart();
}
