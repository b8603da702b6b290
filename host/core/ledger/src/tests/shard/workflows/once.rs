//! Steps that may run only once: their doubt, and the commands that end it.

use quorate_types::TaskState;
use quorate_types::workflow::note;

use super::*;
use crate::tests::fixture::assignment;
use crate::{AssignError, Assignment};

const START: &str = "$once/pay";

impl Run {
    /// A run that has recorded `quote`, and has paused after the start of `pay`.
    fn doubtful(&mut self) -> TaskId {
        let lease @ (id, _token) = self.begin_default();
        self.write(adds(lease, [step("quote", "30")]));
        self.write(adds(lease, [step(START, "1")]));
        assert_eq!(self.view(id).in_doubt, [""; 0], "the step is still running");

        self.pause(lease);
        id
    }

    fn supply(&mut self, id: TaskId, step: &str, result: &str) -> Outcome {
        let command = self.ledger.result_command(id, step.into(), result.to_owned().into());
        let outcome = self.outcome(command);
        self.restart();
        outcome
    }
}

#[test]
fn only_a_retry_that_names_the_step_resumes_the_run() {
    let mut run = Run::new();
    let id = run.doubtful();
    assert_eq!(run.view(id).in_doubt, ["pay"]);
    assert!(run.view(id).until_retry);

    for retry in [ShardCommand::RetryTasks, ShardCommand::RetryPaused] {
        let refusal = run.refusal(retry(TaskSelector::Id(id))).to_string();
        assert!(refusal.contains(&format!("retry {id} --from pay --result JSON")), "{refusal}");
    }

    run.retry_from(id, "pay");
    assert_eq!(run.state(id), TaskState::Queued);
    assert!(!run.has_entry(id, START) && run.has_entry(id, "quote"));
}

#[test]
fn supplied_result_is_recorded_and_the_start_stays() {
    let mut run = Run::new();
    let id = run.doubtful();

    let Outcome::Rejected(refusal) = run.supply(id, "ship", "7") else { panic!("accepted") };
    assert!(refusal.to_string().contains("has not tried a step `ship`"), "{refusal}");
    assert_eq!(run.view(id).in_doubt, ["pay"]);

    assert!(matches!(run.supply(id, "pay", "7"), Outcome::TasksChanged(_)));
    assert_eq!(run.state(id), TaskState::Queued);
    assert_eq!(run.entry(id, "pay").value, Some(text("7")));
    assert!(run.has_entry(id, START) && run.has_entry(id, note::REWOUND));
}

#[test]
fn retry_from_an_earlier_step_keeps_the_start_and_lets_the_run_reach_it_again() {
    for has_result in [false, true] {
        let mut run = Run::new();
        let id = run.doubtful();
        if has_result {
            run.supply(id, "pay", "7");
            let lease = run.lease_default(id, "v1");
            run.pause(lease);
        }

        run.retry_from(id, "quote");
        assert!(run.has_entry(id, START) && !run.has_entry(id, "pay"));

        let lease = run.lease_default(id, "v1");
        run.pause(lease);
        assert_eq!(run.view(id).in_doubt, [""; 0]);
        assert!(matches!(run.supply(id, "pay", "7"), Outcome::Rejected(_)));

        run.retry(id);
        let lease = run.lease_default(id, "v1");
        run.write(adds(lease, [step("quote", "31"), step("$failed/1/pay", "started before")]));
        run.pause(lease);
        assert_eq!(run.view(id).in_doubt, ["pay"]);
    }
}

#[test]
fn step_with_an_outcome_keeps_one_note_and_is_not_in_doubt() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(adds(lease, [step(START, "1")]));
    run.write(adds(lease, [step("pay", "7")]));
    assert_eq!(run.ledger.shard.journals().size(id).notes, 1);

    run.apply(fail(id, lease.1, false));
    assert_eq!(run.state(id), TaskState::DeadLetter);
    assert_eq!(run.view(id).in_doubt, [""; 0]);
}

#[test]
fn second_note_of_a_start_leaves_the_first() {
    let mut run = Run::new();
    let lease @ (id, _token) = run.begin_default();
    run.write(adds(lease, [step(START, "1")]));
    run.write(adds(lease, [step(START, "2")]));
    assert_eq!(run.entry(id, START).value, Some(text("1")));
}

#[test]
fn last_attempt_of_a_run_that_never_pauses_pauses_it_in_doubt() {
    let mut run = Run::new();
    let mut spec = task(&["work"]);
    spec.retry.attempts_max = 1;
    let id = run.submit(spec);
    let never_pauses =
        Assignment { checks_replay: true, ..assignment(id, run.worker, Default::default()) };
    let token = run.try_assign(never_pauses).expect("a lease");

    run.write(adds((id, token), [step(START, "1")]));
    run.apply(fail(id, token, true));

    let view = run.view(id);
    assert!(view.paused.is_some() && view.until_retry, "{view:?}");
    assert_eq!(view.in_doubt, ["pay"]);
}

#[test]
fn worker_that_does_not_check_its_replays_never_gets_the_run() {
    let mut run = Run::new();
    let id = run.doubtful();
    run.supply(id, "pay", "7");
    run.deploy_default("new", "v2");

    let wanted = run.ledger.shard.task(id).expect("a task").wanted();
    let names: Vec<_> = run.ledger.agents_for(wanted).map(|agent| &agent.spec.name).collect();
    assert_eq!(names, ["new"]);

    let unchecked = assignment(id, run.worker, Default::default());
    assert_eq!(run.try_assign(unchecked), Err(AssignError::Unchecked));

    let lease = run.begin();
    assert!(run.refused(adds(lease, [step(START, "1")])).contains("registers `failing`"));
}

#[test]
fn early_signal_with_the_name_of_the_step_gives_way_to_its_result() {
    let mut run = Run::new();
    let id = run.doubtful();
    run.apply(signal(id, "pay", "now"));

    assert!(matches!(run.supply(id, "pay", "7"), Outcome::TasksChanged(_)));
    assert_eq!(run.entry(id, "pay").value, Some(text("7")));
    assert_eq!(run.entry(id, "$unread/pay").value, Some(text("now")));
}

#[test]
fn retry_of_an_ancestor_spawns_no_child_again_that_may_have_paid() {
    let mut run = Run::new();
    let lease @ (root, _token) = run.begin_default();
    run.write(adds(lease, [step("quote", "30")]));
    run.write(awaits(lease, [child("order")]));
    let order = run.child(root, "order");
    let lease = run.lease_default(order, "v1");
    run.write(awaits(lease, [child("payment")]));
    let payment = run.child(order, "payment");
    let lease = run.lease_default(payment, "v1");
    run.write(adds(lease, [step(START, "1"), step("pay", "7")]));
    run.apply(complete(payment, lease.1, "paid"));

    // A run that has compensated cannot be retried.
    run.apply(ShardCommand::CancelAndCompensate(TaskSelector::Id(order)));
    let lease = run.lease_default(order, "v1");
    run.write(adds(lease, [step("$interrupted", "\"mail\""), step("release", "1")]));
    run.apply(fail(order, lease.1, false));
    let lease = run.lease_default(root, "v1");
    run.pause(lease);

    run.retry(root);
    assert!(run.entry(root, "order").error.is_some());

    let lease = run.lease_default(root, "v1");
    run.pause(lease);
    let refusal = run.refusal(ShardCommand::RetryFrom(root, "quote".into())).to_string();
    assert!(refusal.contains(&format!("retry {root} --from order")), "{refusal}");
    run.retry_from(root, "order");
    assert!(!run.has_entry(root, "order"));
}

#[test]
fn late_retry_from_a_step_that_has_got_its_result_does_not_start_it() {
    let mut run = Run::new();
    let id = run.doubtful();
    run.supply(id, "pay", "7");
    let lease = run.lease_default(id, "v1");
    run.pause(lease);

    run.retry_from(id, "pay");
    assert!(run.has_entry(id, START) && !run.has_entry(id, "pay"));

    let lease = run.lease_default(id, "v1");
    run.write(adds(lease, [step("$failed/1/pay", "started before")]));
    run.pause(lease);
    run.retry_from(id, "pay");
    assert!(!run.has_entry(id, START));
}
