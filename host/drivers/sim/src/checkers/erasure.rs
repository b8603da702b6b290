//! Checks that data which was deleted before a complete compaction is in no file of any member.
//!
//! Such data contains a marker of random letters, which even a compressed pack stores literally.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_ledger::Views;
use quorate_storage::BLOBS_DIR;
use quorate_types::compaction::NodeCompaction;
use quorate_types::rng::Rng;
use quorate_types::{EventKind, TaskId};

use crate::invariant::{Invariant, Verdict};

/// The label of the tasks that their owners remove.
pub(crate) const REMOVABLE: &str = "removable";
const MARKER_BYTES: usize = 16;

pub(crate) fn new_marker(rng: &mut Rng) -> String {
    let letter = |_nth| char::from(b'A' + u8::try_from(rng.below(26)).unwrap_or(0));
    (0..MARKER_BYTES).map(letter).collect()
}

#[derive(Default)]
pub(crate) struct Erasure {
    /// The time at which the deletion of each marker was acknowledged.
    deleted: BTreeMap<Vec<u8>, Duration>,
    removable: BTreeSet<TaskId>,
}

impl Erasure {
    pub(crate) fn observe(&mut self, event: &EventKind) {
        if let EventKind::Task { task, labels, .. } = event
            && labels.contains_key(REMOVABLE)
        {
            self.removable.insert(*task);
        }
    }

    /// The number of removable tasks that a state no longer has.
    pub(crate) fn removed_tasks(&self, views: &Views) -> u64 {
        let is_gone = |task: TaskId| views.task(task).is_none() && !views.is_archived(task);
        self.removable.iter().map(|task| u64::from(is_gone(*task))).sum()
    }

    pub(crate) fn deleted(&mut self, marker: &str, now: Duration) {
        self.deleted.insert(marker.into(), now);
    }

    pub(crate) fn written_again(&mut self, marker: &str) {
        self.deleted.remove(marker.as_bytes());
    }

    pub(crate) fn deleted_before(&self, time: Duration) -> u64 {
        self.deleted.values().map(|deleted| u64::from(*deleted < time)).sum()
    }

    /// Checks a node's files. A blob may stay if the node has reported it as a kept upload, and its
    /// digest is among those that some server has `marked` as uploads.
    pub(crate) fn check(
        &self,
        started: Duration,
        result: &NodeCompaction,
        files: &[(String, Bytes)],
        marked: &BTreeSet<&str>,
    ) -> Verdict {
        let mut kept = 0;
        for (path, content) in files {
            let Some(marker) = self.find_marker(started, content) else { continue };
            let blob = path.strip_prefix(BLOBS_DIR).and_then(|rest| rest.rsplit_once('/'));
            match blob {
                // A power loss can bring back a blob's temporary name, which the start removes.
                Some(("/tmp", _number)) => {}
                Some((_, digest)) if marked.contains(digest) && kept < result.uploads_kept => {
                    kept += 1;
                }
                Some(_) | None => {
                    return Invariant::Erasure.violated(format!(
                        "{} has the deleted {} in {path} after a compaction from {started:?}",
                        result.node,
                        marker.escape_ascii(),
                    ));
                }
            }
        }
        Ok(())
    }

    fn find_marker<'a>(&self, started: Duration, content: &'a [u8]) -> Option<&'a [u8]> {
        let words = content.split(|byte| !byte.is_ascii_uppercase());
        let mut candidates = words.flat_map(|word| word.windows(MARKER_BYTES));
        candidates.find(|marker| self.deleted.get(*marker).is_some_and(|at| *at < started))
    }
}
