//! The reference counts of the blobs that tasks, journals, schedules and packs refer to. They are
//! derived from those records, and so are the size of each namespace's blobs and the digests that
//! inline values mention.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::{Digest, Payload, TaskId};

use super::task::Task;
use super::tasks::Tasks;
use super::transition::Transition;
use crate::blob_uses::{BlobUses, UseKind};
use crate::caps::BlobBytes;
use crate::maps::count_down;
use crate::mentions::{Mentions, mentions};

/// A blob, a namespace and a size. With the size in the key, the sums do not depend on the order
/// of references that disagree about it.
type Use = (Digest, Arc<str>, u64);

fn use_of(namespace: &str, payload: &Payload) -> Option<Use> {
    let Payload::Blob { digest, size } = payload else { return None };
    Some((*digest, namespace.into(), *size))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Blobs {
    counts: OrdMap<Digest, u64>,
    pub(crate) uses: BlobUses,
    /// The digests in inline values, whose limits bound the size.
    mentions: Mentions<Arc<str>>,
    /// Apart from `uses`, so that a flood of checksums cannot displace those.
    pub(crate) mention_uses: BlobUses,
    /// The references that state a size, which those of packs and attestations do not.
    by_namespace: OrdMap<Use, u64>,
    bytes: BlobBytes,
}

pub(super) const fn blob_of(payload: &Payload) -> Option<Digest> {
    if let Payload::Blob { digest, .. } = payload { Some(*digest) } else { None }
}

/// Counts the values in journals, whose namespace only their task knows.
pub(super) struct JournalBlobs<'a> {
    pub(super) blobs: &'a mut Blobs,
    pub(super) tasks: &'a Tasks,
}

impl JournalBlobs<'_> {
    pub(super) fn count(&mut self, owner: TaskId, value: &Payload, present: bool) {
        let tasks = self.tasks;
        let namespace = || tasks.get(owner).map_or("", |task| &task.spec.namespace);
        match value {
            Payload::Blob { .. } => self.blobs.count_payload(namespace(), value, present),
            // Most values mention nothing, which saves the lookup.
            Payload::Inline(bytes) => {
                self.blobs.mentions.count(bytes, present, || namespace().into());
            }
        }
    }
}

impl Blobs {
    pub(crate) const fn counts(&self) -> &OrdMap<Digest, u64> {
        &self.counts
    }

    pub(crate) const fn mentions(&self) -> &OrdMap<Digest, u64> {
        self.mentions.counts()
    }

    /// The namespaces whose inline values mention the digest.
    pub(crate) fn mentioners(&self, digest: Digest) -> impl Iterator<Item = &str> {
        self.mentions.sources(digest).map(|namespace| &**namespace)
    }

    /// The namespaces that have the blob as a value in memory.
    pub(crate) fn holders(&self, blob: Digest) -> impl Iterator<Item = &str> {
        let first: Use = (blob, "".into(), 0);
        let later = self.by_namespace.range(first..).map(|(key, _count)| key);
        later.take_while(move |key| key.0 == blob).map(|key| &*key.1)
    }

    pub(crate) const fn bytes(&self) -> &BlobBytes {
        &self.bytes
    }

    /// The bytes by which a namespace's blobs grow if it gains and loses these references.
    pub(super) fn growth<'a>(
        &self,
        namespace: &str,
        added: impl IntoIterator<Item = &'a Payload>,
        removed: impl IntoIterator<Item = &'a Payload>,
    ) -> u64 {
        let added: BTreeSet<_> = added.into_iter().filter_map(|it| use_of(namespace, it)).collect();
        let mut dropped = BTreeMap::<Use, u64>::new();
        for blob in removed.into_iter().filter_map(|it| use_of(namespace, it)) {
            *dropped.entry(blob).or_default() += 1;
        }
        dropped.retain(|blob, count| {
            self.by_namespace.get(blob) == Some(count) && !added.contains(blob)
        });

        let size = |(_digest, _namespace, size): &Use| *size;
        let new = added.iter().filter(|blob| !self.by_namespace.contains_key(*blob));
        new.map(size).fold(0, u64::saturating_add).saturating_sub(dropped.keys().map(size).sum())
    }

    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        if let Some(task) = transition.added() {
            self.add_ref(&task.spec.namespace, &task.spec.input);
        } else if let Some(task) = transition.purged() {
            self.drop_ref(&task.spec.namespace, &task.spec.input);
        }

        if let Some(task) = transition.after {
            self.count_outputs(task, true);
        }
        if let Some(task) = transition.before {
            self.count_outputs(task, false);
        }
    }

    /// Counts a task's result, or else its attested blobs, which have no size.
    fn count_outputs(&mut self, task: &Task, present: bool) {
        if let Some(result) = task.result() {
            self.count_payload(&task.spec.namespace, result, present);
        } else if !task.state().is_final() {
            task.progress().blobs.iter().for_each(|blob| self.count(*blob, present));
        }
    }

    /// Notes the references in a value that a client has sent.
    pub(super) fn note_use(&mut self, value: &Payload, kind: UseKind) {
        match value {
            Payload::Blob { digest, .. } => self.uses.note(*digest, kind),
            Payload::Inline(bytes) => self.note_mentions(bytes, kind),
        }
    }

    pub(super) fn note_mentions(&mut self, value: &[u8], kind: UseKind) {
        if let Some(kind) = kind.of_mentions() {
            self.mention_uses.note_each(mentions(value), kind);
        }
    }

    pub(super) fn add_ref(&mut self, namespace: &str, payload: &Payload) {
        self.count_payload(namespace, payload, true);
    }

    pub(super) fn drop_ref(&mut self, namespace: &str, payload: &Payload) {
        self.count_payload(namespace, payload, false);
    }

    fn count_payload(&mut self, namespace: &str, payload: &Payload, present: bool) {
        if let Payload::Inline(bytes) = payload {
            self.mentions.count(bytes, present, || namespace.into());
        }

        let Some(blob @ (digest, _, size)) = use_of(namespace, payload) else { return };
        self.count(digest, present);

        let was_used = self.by_namespace.contains_key(&blob);
        if present {
            *self.by_namespace.entry(blob.clone()).or_default() += 1;
        } else {
            count_down(&mut self.by_namespace, &blob);
        }
        if was_used != self.by_namespace.contains_key(&blob) {
            self.bytes.count(namespace, size, present);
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
