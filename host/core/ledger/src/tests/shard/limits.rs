//! The limits on unfinished tasks that the log sets.

use quorate_types::{RequestError, TaskSpec};

use crate::tests::fixture::{World, task, text};
use crate::{Outcome, ShardCommand, TaskLimits};

fn is_refused(world: &mut World, nonce: u64) -> bool {
    let spec = TaskSpec { input: text("four"), ..task(&[]) };
    matches!(world.submit_with_nonce(spec, nonce), Err(RequestError::Busy { .. }))
}

#[test]
fn logged_limits_bind_and_survive_a_snapshot() {
    let mut world = World::with_node();
    assert_eq!(world.ledger.task_limits().open_max, 100_000, "the limit of older feature levels");
    let (before, few) = (world.ledger.shard.sum(), TaskLimits { open_max: 2, open_bytes_max: 99 });
    assert_eq!(world.outcome(ShardCommand::SetLimits(few)), Outcome::Done);
    assert_ne!(world.ledger.shard.sum(), before);
    world.restart();
    assert_eq!([1, 2, 3].map(|nonce| is_refused(&mut world, nonce)), [false, false, true]);

    world.apply(ShardCommand::SetLimits(TaskLimits { open_max: 99, open_bytes_max: 12 }));
    assert_eq!([4, 5].map(|nonce| is_refused(&mut world, nonce)), [false, true]);
    world.apply(ShardCommand::SetLimits(few));
    assert_eq!(world.ledger.task_ids().count(), 3, "a lower limit drops no task");
    assert!(!is_refused(&mut world, 4), "a repeated submission still gets its task");
}
