//! The rewriting of packs without their removed tasks, and the uses of uploads by tasks.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_types::service::{Erasure, PackRewrite};
use quorate_types::workflow::{EntryContent, NewEntry, Signal};
use quorate_types::{Digest, Index, Payload, TaskId, TaskSpec};

use super::{Run, adds, awaits, child};
use crate::tests::fixture::task;
use crate::{AttachmentIndex, Command, Outcome, PackError, ShardCommand, TaskRead};

/// The numbers of the blobs in a task's input, step, signal and result.
type Blobs = [u8; 4];

fn digest(number: u8) -> Digest {
    Digest::of(&[number])
}

impl Run {
    fn complete_with(&mut self, blobs: Blobs) -> TaskId {
        let [input, step, value, result] =
            blobs.map(|it| Payload::Blob { digest: digest(it), size: 1 });
        let id = self.submit(TaskSpec { input, ..task(&["work"]) });
        let lease @ (_id, token) = self.lease(id);

        let step = EntryContent::Step { result: Ok(step), took_ms: 0 };
        self.apply(ShardCommand::WriteJournal(adds(lease, [NewEntry::new("step".into(), step)])));
        self.apply(ShardCommand::Signal(Signal { task: id, name: "go".into(), value }));
        self.apply(ShardCommand::CompleteOrDefer(id, token, result));
        id
    }

    fn remove_archived(&mut self, id: TaskId) {
        self.apply(ShardCommand::RemoveListed { tasks: vec![id], state: None, next: None });
    }

    /// Stores a new file for the first pack, if it needs one.
    fn plan_rewrite(&mut self) -> Option<PackRewrite> {
        let pack = self.ledger.listed_packs().into_iter().next()?;
        let (content, rewrite) = pack.rewrite(&self.packs[&pack.digest()]).expect("a pack")?;
        self.packs.insert(Digest::of(&content), content);
        Some(rewrite)
    }

    fn apply_rewrite(&mut self, rewrite: PackRewrite) {
        assert_eq!(self.outcome(Command::Erase(Erasure::Pack(rewrite))), Outcome::Done);
        self.restart();
    }
}

#[test]
fn each_reference_of_a_task_uses_its_upload() {
    let mut run = Run::new();
    run.complete_with([1, 2, 3, 4]);
    for command in run.pack() {
        run.apply(command);
    }

    let used: BTreeSet<_> = run.ledger.blob_uses(Index(0)).map(|used| used.blob).collect();
    assert_eq!(used, (1..=4).map(digest).chain(run.ledger.packs()).collect());
}

#[test]
fn copy_of_a_result_in_the_parent_uses_no_upload() {
    let mut run = Run::new();
    let lease @ (parent, _token) = run.begin();
    run.write(awaits(lease, [child("child")]));
    let (task, token) = run.lease(run.child(parent, "child"));

    let result = Payload::Blob { digest: digest(1), size: 1 };
    run.apply(ShardCommand::CompleteOrDefer(task, token, result.clone()));
    assert_eq!(run.entry(parent, "child").value, Some(result));
    assert_eq!(run.ledger.blob_uses(Index(0)).count(), 1);
}

#[test]
fn index_keeps_an_attachment_until_its_last_container_goes() {
    let [attachment, checksum] = [8, 9].map(digest);
    let mut run = Run::new();
    let tasks = [1, 2].map(|blob| run.complete_with([blob; 4]));

    let mut index = AttachmentIndex::new(run.views().layout());
    index.follow(&run.views());
    while let Some(container) = index.next_unread(None) {
        index.insert(container, [attachment, checksum].into());
    }
    assert!(index.refers_to(&checksum));
    index.prune(&[attachment].into());
    assert!(!index.is_in_container(&checksum));

    let kept = tasks.map(|task| {
        run.remove_archived(task);
        index.follow(&run.views());
        index.refers_to(&attachment)
    });
    assert_eq!(kept, [true, false]);
}

#[test]
fn attachment_that_is_uploaded_after_a_pruning_is_kept() {
    let [late, unrelated] = [8, 9].map(digest);
    let mut run = Run::new();
    run.complete_with([1; 4]);
    let mut index = AttachmentIndex::new(run.views().layout());
    index.follow(&run.views());
    let read_and_prune = |index: &mut AttachmentIndex| {
        index.insert(index.next_unread(None).expect("a container"), [late].into());
        index.prune(&BTreeSet::new());
    };

    read_and_prune(&mut index);
    assert!(index.refers_to(&late) && index.is_in_doubt(&late));
    assert!(!index.refers_to(&unrelated));

    index.read_again(BTreeSet::from([late]).into());
    read_and_prune(&mut index);
    assert!(index.refers_to(&late) && !index.is_in_doubt(&late));
}

#[test]
fn rewritten_file_lacks_the_removed_task() {
    let mut run = Run::new();
    let tasks = [1, 2, 3].map(|blob| run.complete_with([blob; 4]));
    run.archive();
    let original = run.ledger.listed_packs().remove(0);
    assert_eq!(run.plan_rewrite(), None);

    run.remove_archived(tasks[1]);
    let rewrite = run.plan_rewrite().expect("a removed task");
    assert_eq!(original.rewrite(&run.packs[&rewrite.new]), Err(PackError::Lacks(tasks[1])));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: crate::tests::sample(32, 1000),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Concurrent compactions apply their rewrites late, repeatedly and in any order.
    #[test]
    fn rewrites_keep_exactly_the_blobs_of_surviving_tasks(
        blobs in proptest::collection::vec(proptest::array::uniform4(0..16_u8), 2..7),
        steps in proptest::collection::vec((any::<bool>(), 0..60_usize), 1..10),
    ) {
        let mut run = Run::new();
        let mut tasks: Vec<_> = blobs.into_iter().map(|it| (run.complete_with(it), it)).collect();
        let before = run.views();
        run.archive();

        let mut planned = Vec::new();
        for (removes, draw) in steps {
            if removes && !tasks.is_empty() {
                run.remove_archived(tasks.remove(draw % tasks.len()).0);
                planned.extend(run.plan_rewrite());
            } else if !planned.is_empty() {
                run.apply_rewrite(planned[draw % planned.len()].clone());
            }
        }
        if let Some(rewrite) = run.plan_rewrite() {
            run.apply_rewrite(rewrite);
        }
        prop_assert_eq!(run.plan_rewrite(), None);

        let needed = tasks.iter().flat_map(|(_id, blobs)| blobs.map(digest));
        let needed: BTreeSet<_> = needed.chain(run.ledger.packs()).collect();
        prop_assert_eq!(BTreeSet::from_iter(run.ledger.blobs()), needed);
        for (id, _blobs) in tasks {
            prop_assert_eq!(run.views_for(TaskRead::Task(id)).task(id), before.task(id));
        }
    }
}
