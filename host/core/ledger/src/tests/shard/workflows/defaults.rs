//! Runs whose handler sets no option: when they pause, and which version gets them.

use quorate_types::TaskState;
use quorate_types::agent::Registration;
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange};
use quorate_types::run::{PAUSE_AFTER_MS, Pause};
use quorate_types::workflow::{TYPES_BYTES_MAX, note};

use super::sessions::turn;
use super::*;
use crate::tests::fixture::{assignment, worker};
use crate::{Assignment, SystemCommand};

impl Run {
    /// Leases a task to one of our libraries, whose handler has no option.
    pub(super) fn lease_default(&mut self, id: TaskId, version: &str) -> Lease {
        let assignment = Assignment {
            version: Some(version.into()),
            pauses_once_begun: true,
            checks_replay: true,
            ..assignment(id, self.worker, Default::default())
        };
        let token = self.try_assign(assignment).expect("a lease");
        self.restart();
        (id, token)
    }

    pub(super) fn begin_default(&mut self) -> Lease {
        let id = self.submit(task(&["work"]));
        self.lease_default(id, "v1")
    }

    pub(super) fn has_entry(&self, id: TaskId, name: &str) -> bool {
        self.ledger.shard.journals().entry(id, name).is_some()
    }

    /// Fails attempts, half a minute apart, until the task pauses or ends. Returns their number.
    pub(super) fn keep_failing(&mut self, (id, mut token): Lease) -> u64 {
        for attempts in 1..=PAUSE_AFTER_MS / 30_000 + 2 {
            self.apply(fail(id, token, true));
            if self.view(id).paused.is_some() || self.state(id).is_final() {
                return attempts;
            }
            self.sweep_after(30_000);
            (_, token) = self.lease_default(id, "v1");
        }
        panic!("{id} neither pauses nor ends");
    }

    pub(super) fn deploy_default(&mut self, name: &str, version: &str) {
        let mut registration = Registration::from(worker(name));
        registration.profile.version = Some(version.into());
        registration.profile.failing = Some([].into());
        self.wait(Duration::from_secs(1)).apply(SystemCommand::Register(registration));
        self.wait(Duration::from_secs(1)).restart();
    }

    /// The version that the leader would give the task's next attempt to.
    fn next_version(&self, id: TaskId) -> Option<&str> {
        let task = self.ledger.shard.task(id).expect("a task");
        self.ledger.held_tie(task.wanted(), |_agent| true)
    }

    pub(super) fn retry_from(&mut self, id: TaskId, name: &str) {
        let outcome = self.outcome(ShardCommand::RetryFrom(id, name.into()));
        assert!(matches!(outcome, Outcome::TasksChanged(_)), "{outcome:?}");
        self.restart();
    }
}

#[test]
fn plain_task_keeps_its_three_attempts() {
    let mut run = Run::new();
    let lease = run.begin_default();
    run.write(adds(lease, [step("$events/0", "[]")]));

    assert_eq!(run.keep_failing(lease), 3);
    assert_eq!(run.state(lease.0), TaskState::DeadLetter);
}

#[test]
fn run_pauses_once_it_has_begun_a_step_a_child_or_a_wait() {
    let beginnings = [
        step("pay", "paid"),
        step("$running/pay", "true"),
        step("$failed/1/pay", "503"),
        child("ship"),
        expect("approval", None),
    ];
    for beginning in beginnings {
        let mut run = Run::new();
        let lease = run.begin_default();
        run.write(adds(lease, [beginning.clone()]));

        assert!(run.keep_failing(lease) > 20, "{beginning:?}");
        assert!(run.view(lease.0).paused.is_some(), "{beginning:?}");
    }
}

#[test]
fn turn_pauses_without_a_step() {
    let mut run = Run::new();
    let id = run.submit(turn("a"));
    let lease = run.lease_default(id, "v1");

    run.keep_failing(lease);
    assert!(run.view(id).paused.is_some());
}

#[test]
fn run_of_an_earlier_worker_is_marked_once_and_then_pauses() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin();
    run.write(adds(lease, [step("pay", "paid")]));
    run.write(awaits(lease, [sleep("nap", 1_000)]));
    run.sweep_after(1_000);

    let lease = run.lease_default(id, "v1");
    let mark = run.entry(id, note::UPGRADED);
    assert!(run.entry(id, "nap").created < mark.created);

    run.keep_failing(lease);
    assert!(run.view(id).paused.is_some());
    assert_eq!(run.entry(id, note::UPGRADED), mark);

    let new = run.begin_default();
    run.write(awaits(new, [sleep("nap", 1_000)]));
    run.sweep_after(1_000);
    run.lease_default(new.0, "v1");
    assert!(!run.has_entry(new.0, note::UPGRADED));
}

#[test]
fn run_that_paused_after_an_effect_waits_for_an_operator() {
    let mut run = Run::new();
    let id = run.submit(turn("a"));
    let (task, token) = run.lease_default(id, "v1");
    let reason = "its result cannot be stored".to_owned();
    run.apply(ShardCommand::Pause(Pause { task, token, reason, until_retry: true }));

    run.deploy_default("new", "v2");
    run.submit(turn("a"));
    assert_eq!(run.ledger.resumptions(&run.ledger, &|_agent| true, 10), []);
    let all = TaskSelector::Matching {
        namespace: "default".into(),
        state: None,
        queue: None,
        from: None,
        labels: Vec::new(),
        capabilities: Vec::new(),
    };
    let outcome = run.outcome(ShardCommand::RetryPaused(all));
    assert!(matches!(outcome, Outcome::TasksChanged(changed) if changed.skipped == 1));
    assert!(run.view(id).until_retry);

    run.retry(id);
    let lease = run.lease_default(id, "v1");
    run.pause(lease);
    assert_eq!(run.ledger.resumptions(&run.ledger, &|_agent| true, 10).len(), 1);
}

#[test]
fn failing_run_tries_a_later_version_and_returns_if_that_diverges() {
    let mut run = Run::new();
    run.deploy_default("older", "v0");
    run.deploy_default("own", "v1");
    let lease @ (id, token) = run.begin_default();
    run.write(adds(lease, [step("pay", "paid")]));
    run.apply(fail(id, token, true));
    assert_eq!(run.next_version(id), Some("v1"), "an earlier version has no fix");

    run.deploy_default("new", "v2");
    run.deploy_default("restarted", "v1");
    assert_eq!(run.next_version(id), Some("v2"));

    run.sweep_after(30_000);
    let lease = run.lease_default(id, "v2");
    run.pause(lease);
    assert_eq!((run.view(id).paused, run.next_version(id)), (None, Some("v1")));

    let lease = run.lease_default(id, "v1");
    run.write(awaits(lease, [expect("approval", None)]));
    assert_eq!(run.next_version(id), Some("v1"), "a run that works stays");
}

#[test]
fn diverging_run_pauses_when_its_own_version_is_gone() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin_default();
    run.write(adds(lease, [step("pay", "paid")]));
    run.apply(fail(id, token, true));
    run.sweep_after(30_000);

    for _attempt in 0..2 {
        let lease = run.lease_default(id, "v2");
        run.pause(lease);
    }
    assert!(run.view(id).paused.is_some());
}

#[test]
fn tried_step_stays_in_the_journal_until_a_retry_from_it() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(adds(lease, [step("$failed/1/quote", "503"), step("quote", "30")]));
    run.write(adds(lease, [step("$failed/1/pay", "timed out")]));
    run.pause(lease);

    run.retry(id);
    let lease = run.lease_default(id, "v2");
    run.pause(lease);
    assert!(run.has_entry(id, "$tried/pay"));

    run.retry_from(id, "pay");
    assert!(!run.has_entry(id, "$tried/pay"));
    assert_eq!(run.entry(id, note::REWOUND).value, Some(text("pay")));

    let lease = run.lease_default(id, "v2");
    run.pause(lease);
    run.retry_from(id, "quote");
    assert!(!run.has_entry(id, "$tried/quote"));
}

#[test]
fn retry_from_a_received_signal_lets_new_code_skip_it() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(awaits(lease, [expect("approval", None)]));
    run.wait(Duration::from_secs(1)).apply(signal(id, "approval", "no"));
    let lease = run.lease_default(id, "v2");
    run.pause(lease);

    run.retry_from(id, "approval");
    let kept = run.entry(id, "approval");
    assert!(kept.is_early_signal() && kept.value == Some(text("no")), "{kept:?}");
}

#[test]
fn step_keeps_its_types_up_to_their_limit() {
    let mut run = Run::new();
    let lease = run.begin_default();
    let typed = |name, types: &str| NewEntry { types: Some(types.into()), ..step(name, "10.50") };

    run.write(adds(lease, [typed("price", "decimal")]));
    assert_eq!(run.entry(lease.0, "price").types.as_deref(), Some("decimal"));

    let refusal = run.refused(adds(lease, [typed("large", &"x".repeat(TYPES_BYTES_MAX + 1))]));
    assert!(refusal.contains("`types`"), "{refusal}");
}

#[test]
fn runs_that_a_deploy_resumes_obey_their_quota() {
    let mut run = Run::new();
    let ids = [(); 3].map(|()| {
        let lease = run.begin_default();
        run.write(adds(lease, [step("pay", "paid")]));
        run.pause(lease);
        lease.0
    });
    let quota = Quota { running: Some(1), ..Quota::default() };
    let id = ScopedName { namespace: "default".into(), name: "one".into() };
    let change = QuotaChange { id, quota: Some(quota), is_confined: false };
    run.apply(ShardCommand::ChangeQuota(Box::new(change), 1));

    run.deploy_default("new", "v2");
    let resumed = run.ledger.resumptions(&run.ledger, &|agent| !agent.spec.hosted, 10);
    assert_eq!(resumed.len(), 3);
    run.apply(ShardCommand::Resume(resumed));

    let worker = run.worker;
    let leased = ids.map(|id| run.try_assign(assignment(id, worker, Default::default())).is_ok());
    assert_eq!(leased, [true, false, false]);
}
