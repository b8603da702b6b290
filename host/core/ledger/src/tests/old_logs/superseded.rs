//! The ways in which superseded commands differ from those that replaced them.

use std::time::Duration;

use quorate_types::recovery::TaskSelector;
use quorate_types::workflow::{GraphTask, JournalWrite};
use quorate_types::{Faults, Submission, TaskSpec, TaskState};

use crate::limits::Limits;
use crate::tests::batches::mixed_submissions;
use crate::tests::fixture::{World, fail, policy, task};
use crate::tests::shard::clock::{DAY, HOUR, wait_after_correction, wait_after_two_steps};
use crate::tests::shard::workflows::{Run, adds, child, signal, step};
use crate::tests::system::council::pin;
use crate::{Command, Outcome, ShardCommand, SystemCommand, TaskBatch};

#[test]
fn direct_activation_obeys_a_pin_and_is_audited() {
    let mut world = World::at_level(8);
    assert_eq!(world.outcome(pin("one")), Outcome::Done);

    world.denied(SystemCommand::ActivatePolicyV1(policy("two")));
    assert_eq!(world.ledger.audit(1)[0].act, "activate policy");
}

#[test]
fn submissions_have_the_same_effect_with_and_without_a_template() {
    let mut plain = World::at_level(25);
    let mut shared = World::at_level(25);
    let all = mixed_submissions();

    // The second round repeats tasks of the first, at a later time and between new ones.
    for round in [all.iter().step_by(2).cloned().collect(), all] {
        let expected = plain.apply(ShardCommand::SubmitTasksV1(round.clone()));
        assert!(!expected.events.is_empty());
        assert_eq!(shared.apply(ShardCommand::SubmitTasksV2(TaskBatch::group(round))), expected);
        assert_eq!(shared.ledger.snapshot(), plain.ledger.snapshot());

        for world in [&mut plain, &mut shared] {
            world.wait(Duration::from_millis(1));
        }
    }
}

#[test]
fn submission_passes_for_a_repetition_of_the_graph_with_its_key() {
    let mut world = World::at_level(25);
    let spec = TaskSpec { idempotency_key: Some("key".into()), ..task(&["work"]) };
    let submission = Submission::new(spec, (1, 1, 1));
    let only = GraphTask { name: "a".into(), after: Vec::new(), submission: submission.clone() };
    let outcome = world.outcome(ShardCommand::SubmitGraph(vec![only]));
    let Outcome::GraphSubmitted(graph) = outcome else { panic!("{outcome:?}") };

    for command in [
        ShardCommand::SubmitTasksV1(vec![submission.clone()]),
        ShardCommand::SubmitTasksV2(TaskBatch::group(vec![submission])),
    ] {
        let outcome = world.outcome(command);
        let Outcome::Submitted(each) = outcome else { panic!("{outcome:?}") };
        assert_eq!(each[0].as_ref().map(|again| again.id), Ok(graph.tasks["a"]));
    }
}

#[test]
fn submission_v1_does_not_mark_its_delay() {
    let submit = |submission| ShardCommand::SubmitTasksV1(vec![submission]);
    assert_eq!(wait_after_correction([0, 0, 0], true, submit), DAY + HOUR);
}

#[test]
fn clock_that_returns_in_two_steps_lengthens_a_delay() {
    assert_eq!(wait_after_two_steps(Command::SetClockV1), Some(DAY + HOUR / 2));
}

#[test]
fn sweep_evicts_the_earliest_tasks_and_does_not_count_them() {
    let mut world = World::with(&Faults::none(), Limits { finished_max: 2, ..Limits::default() });
    let all = ["quiet", "busy", "busy"].map(|namespace| {
        let id = world.submit(TaskSpec { namespace: namespace.into(), ..task(&[]) });
        world.wait(Duration::from_secs(1)).apply(ShardCommand::Cancel(id));
        id
    });

    world.apply(ShardCommand::SweepV1);
    assert_eq!(all.map(|id| world.ledger.was_purged(id)), [true, false, false]);
    assert!(world.ledger.shard.tasks().evictions().is_none());
}

#[test]
fn write_refuses_the_notes_of_later_levels() {
    let mut run = Run::new();
    let lease = run.begin();
    let patch = adds(lease, [step("$patch/0/mail", "true")]);
    let doubt = adds(lease, [step("$doubt/pay", "true")]);

    for command in
        [ShardCommand::WriteJournalV1(patch.clone()), ShardCommand::WriteJournalV2(doubt)]
    {
        let refusal = run.refusal(command).to_string();
        assert!(refusal.contains("reserved"), "{refusal}");
    }
    assert!(matches!(run.outcome(ShardCommand::WriteJournalV2(patch)), Outcome::JournalWritten(_)));
}

#[test]
fn early_signal_does_not_give_way_to_write_v1() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.apply(signal(id, "refund", "outside"));

    let refusal = run.refusal(ShardCommand::WriteJournalV1(adds(lease, [step("refund", "done")])));
    assert!(refusal.to_string().contains("is a signal"), "{refusal}");
}

#[test]
fn child_of_write_v1_survives_a_cancel_that_its_writer_missed() {
    let state_after = |write: fn(JournalWrite) -> ShardCommand| {
        let mut run = Run::new();
        let lease @ (id, _) = run.begin();
        run.apply(ShardCommand::CancelTasksV1(TaskSelector::Id(id), 1000));
        run.apply(write(adds(lease, [child("ship")])));
        run.state(run.child(id, "ship"))
    };

    assert_eq!(state_after(ShardCommand::WriteJournalV1), TaskState::Queued);
    assert_eq!(state_after(ShardCommand::WriteJournalV2), TaskState::Cancelled);
}

#[test]
fn cancel_does_not_wake_a_task_that_waits_for_its_next_attempt() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin();
    run.write(adds(lease, [step("charge", "")]));
    run.apply(fail(id, token, true));

    run.apply(ShardCommand::CancelTasksV1(TaskSelector::Id(id), 1000));
    assert_eq!(run.state(id), TaskState::Retrying);
}
