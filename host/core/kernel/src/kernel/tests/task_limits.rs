//! The configured limits on unfinished tasks.

use quorate_ledger::{FEATURE_LEVEL_TASK_LIMITS, TaskLimits};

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
fn leader_logs_its_task_limits_once_the_feature_level_allows() {
    let mut env = Harness::with_layout(ShardLayout::ONE, &[], &[NODE]);
    let limits = TaskLimits { open_max: 5, ..TaskLimits::DEFAULT };
    env.kernel.state.config.task_limits = Some(limits);
    env.lead(true);
    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_TASK_LIMITS - 1));
    assert_eq!(accepted(&mut env, 6), 6, "older replicas would not know the limit");

    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_TASK_LIMITS));
    assert_eq!(env.ledger().task_limits(), limits);
    assert_eq!(accepted(&mut env, 1), 0);
    let index = env.index(GroupId::SYSTEM);
    env.advance(Duration::from_secs(2));
    assert_eq!(env.index(GroupId::SYSTEM), index, "the limits are logged once");

    env.lead(false);
    env.kernel.state.config.task_limits = Some(TaskLimits { open_max: 8, ..limits });
    env.advance(Duration::from_secs(1));
    assert_eq!(env.ledger().task_limits(), limits, "a follower's config has no effect");
    env.lead(true);
    assert_eq!(accepted(&mut env, 3), 2);
}
