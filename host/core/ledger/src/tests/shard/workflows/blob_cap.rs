//! Random histories under a cap on blobs, against a list of all references.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::recovery::TaskSelector;
use quorate_types::workflow::{EntryContent, NewEntry, Signal};
use quorate_types::{Digest, Payload, Submission, TaskId, TaskSpec, TaskState};

use super::{Run, adds};
use crate::tests::fixture::task;
use crate::{Outcome, ShardCommand};

const CAP: u64 = 12;

/// Each size has one blob.
fn blob(size: u64) -> Payload {
    Payload::Blob { digest: Digest::of(&size.to_be_bytes()), size }
}

/// Refers to a blob in one of four ways. Returns the task that has the reference, unless refused.
fn refer(run: &mut Run, way: u8, value: Payload, nonce: u64) -> Option<TaskId> {
    let lease @ (id, token) = run.begin();
    let command = match way {
        0 => {
            let spec = TaskSpec { input: value, ..task(&["work"]) };
            let submit = ShardCommand::submit(vec![Submission::new(spec, (9, 9, nonce))]);
            let Outcome::Submitted(mut each) = run.outcome(submit) else { panic!("no answer") };
            return each.remove(0).ok().map(|submitted| submitted.id);
        }
        1 => {
            let step = EntryContent::Step { result: Ok(value), took_ms: 0 };
            ShardCommand::WriteJournal(adds(lease, [NewEntry::new("step".into(), step)]))
        }
        2 => ShardCommand::Signal(Signal { task: id, name: "go".into(), value }),
        _ => ShardCommand::CompleteOrDefer(id, token, value),
    };

    let is_refused = matches!(run.outcome(command), Outcome::Rejected(_));
    let is_dead = run.ledger.shard.task(id).is_some_and(|it| it.state() == TaskState::DeadLetter);
    assert_eq!(is_dead, is_refused && way == 3, "only a refused result ends its task");
    (!is_refused).then_some(id)
}

fn total<'a>(sizes: impl Iterator<Item = &'a u64>) -> u64 {
    BTreeSet::from_iter(sizes).into_iter().sum()
}

#[test]
fn worker_that_keeps_draining_exceeds_the_cap_by_only_a_margin() {
    let mut run = Run::new();
    run.set_quota(|quota| quota.stored.blob_bytes = Some(CAP));
    let lease = run.begin();

    let is_recorded = |nth: &u64| {
        let step = EntryContent::Step { result: Ok(blob(BLOB_BYTES_MAX - nth)), took_ms: 0 };
        let write = adds(lease, [NewEntry::new(format!("step-{nth}"), step)]);
        !matches!(run.outcome(ShardCommand::WriteWhileLeaving(write)), Outcome::Rejected(_))
    };
    assert_eq!((0..100).take_while(is_recorded).count(), 16);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn only_a_reference_beyond_the_cap_is_refused(
        steps in proptest::collection::vec((0..5_u8, 1..8_u64), 1..20),
    ) {
        let mut run = Run::new();
        run.set_quota(|quota| quota.stored.blob_bytes = Some(CAP));
        run.submit(TaskSpec { namespace: "other".into(), input: blob(99), ..task(&[]) });

        let mut sizes = BTreeMap::new();
        for (nonce, (way, size)) in (0..).zip(steps) {
            if way < 4 {
                let fits = total(sizes.values().chain([&size])) <= CAP;
                let referrer = refer(&mut run, way, blob(size), nonce);
                prop_assert_eq!(referrer.is_some(), fits);
                sizes.extend(referrer.map(|id| (id, size)));
            } else if let Some((id, _size)) = sizes.pop_first() {
                run.apply(ShardCommand::Cancel(id));
                run.apply(ShardCommand::RemoveTasks(TaskSelector::Id(id)));
            }

            run.archive();
            prop_assert_eq!(run.ledger.stored("default").blob_bytes, Some(total(sizes.values())));
        }
    }
}
