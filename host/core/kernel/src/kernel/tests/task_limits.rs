//! The configured limits on unfinished tasks.

use quorate_ledger::{ShardCommand, TaskLimits};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::service::WorkflowRequest;
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};

use super::*;

/// Submits this many tasks in one request, and returns how many were accepted.
fn accepted(env: &mut Harness, count: u64) -> usize {
    let batch = (0..count).map(|nth| Submission::new(task("work"), (2, env.last_id, nth)));
    let each = env.ask(op::submit(batch.collect()));
    let is_busy = |error: &RequestError| matches!(error, RequestError::Busy { .. });
    assert!(each.iter().filter_map(|result| result.as_ref().err()).all(is_busy));
    each.iter().flatten().count()
}

#[test]
fn leader_logs_its_task_limits() {
    let mut env = Harness::with_layout(ShardLayout::ONE, &[], &[NODE]);
    let limits = TaskLimits { open_max: 5, ..TaskLimits::DEFAULT };
    env.kernel.state.config.task_limits = Some(limits);
    env.lead(true);
    assert_eq!(env.ledger().task_limits(), limits);
    assert_eq!(accepted(&mut env, 6), 5);
    let index = env.index(GroupId::SYSTEM);
    env.advance(Duration::from_secs(2));
    assert_eq!(env.index(GroupId::SYSTEM), index, "the limits are logged once");

    env.lead(false);
    env.kernel.state.config.task_limits = Some(TaskLimits { open_max: 8, ..limits });
    env.advance(Duration::from_secs(1));
    assert_eq!(env.ledger().task_limits(), limits, "a follower's config has no effect");
    env.lead(true);
    assert_eq!(accepted(&mut env, 4), 3);
}

#[test]
fn leader_keeps_dead_letters_from_the_raise_on() {
    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE]);
    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS - 1));
    env.lead(true);
    env.advance(SECOND);
    assert!(!env.ledger().keeps_dead_letters());

    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS));
    env.advance(SECOND);
    assert!(env.ledger().keeps_dead_letters());
}

/// Records a step of 1,000 bytes, and returns whether there was space for it.
fn records(env: &mut Harness, lease: &LeaseView, name: &str) -> bool {
    let step = EntryContent::Step { result: Ok(Payload::Inline(vec![0; 1000].into())), took_ms: 0 };
    let id = env.request(Request::Workflow(WorkflowRequest::Write(JournalWrite {
        task: lease.task,
        token: lease.token,
        after: 0,
        entries: vec![NewEntry::new(name.to_owned(), step)],
        handled: Vec::new(),
        events: Vec::new(),
        suspend: None,
    })));
    match env.response(id).expect("an answer") {
        Ok(_written) => true,
        Err(RequestError::Full { .. }) => false,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn runs_whose_journals_fill_the_memory_end_one_after_another() {
    let mut env = Harness::with_agents(&[]);
    let leases = ["a", "b", "c"].map(|capability| {
        let worker = env.register_as(capability, &[capability], None);
        env.submit(capability);
        let poll = env.take(worker, 1_000);
        env.leases(poll).remove(0).lease
    });
    assert!(leases.iter().all(|lease| records(&mut env, lease, "first")));
    env.apply(ShardCommand::SetLimits(TaskLimits { open_bytes_max: 100, ..TaskLimits::DEFAULT }));

    for (nth, lease) in leases.iter().enumerate() {
        assert!(records(&mut env, lease, "second"));
        assert!(leases[nth + 1..].iter().all(|other| !records(&mut env, other, "second")));
        assert!(records(&mut env, lease, "third"));
        env.reply(Request::Complete(lease.task, lease.token, Payload::default()));
    }
}
