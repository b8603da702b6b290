//! The reference counts of the blobs that tasks, journals, schedules and packs refer to. They are
//! derived from those records.

use imbl::OrdMap;

use quorate_types::{Digest, Payload};

use super::task::Task;
use super::transition::Transition;
use crate::maps::count_down;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Blobs {
    counts: OrdMap<Digest, u64>,
}

pub(super) const fn blob_of(payload: &Payload) -> Option<Digest> {
    if let Payload::Blob { digest, .. } = payload { Some(*digest) } else { None }
}

/// The blobs of a task that change with its state: its result, or else the attested ones.
fn outputs(task: &Task) -> impl Iterator<Item = Digest> {
    let attested = if task.state().is_final() { &[][..] } else { &task.progress().blobs };
    task.result().and_then(blob_of).into_iter().chain(attested.iter().copied())
}

impl Blobs {
    pub(crate) const fn counts(&self) -> &OrdMap<Digest, u64> {
        &self.counts
    }

    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        if let Some(task) = transition.added() {
            self.add_ref(&task.spec.input);
        } else if let Some(task) = transition.purged() {
            self.drop_ref(&task.spec.input);
        }

        if let Some(task) = transition.after {
            outputs(task).for_each(|blob| self.count(blob, true));
        }
        if let Some(task) = transition.before {
            outputs(task).for_each(|blob| self.count(blob, false));
        }
    }

    pub(super) fn add_ref(&mut self, payload: &Payload) {
        if let Some(blob) = blob_of(payload) {
            self.count(blob, true);
        }
    }

    pub(super) fn drop_ref(&mut self, payload: &Payload) {
        if let Some(blob) = blob_of(payload) {
            self.count(blob, false);
        }
    }

    /// Adds a reference, or removes one.
    pub(super) fn count(&mut self, blob: Digest, present: bool) {
        if present {
            *self.counts.entry(blob).or_default() += 1;
        } else {
            count_down(&mut self.counts, &blob);
        }
    }
}
