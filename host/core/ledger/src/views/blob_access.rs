//! The namespaces that may read a blob.
//!
//! A namespace *holds* a blob that is one of its values, components or mounts. Its own callers can
//! make it hold only a blob that they may read already. It also reads the blobs that its values
//! mention, unless it is barred from them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_types::policy_slot::PolicySlotName;
use quorate_types::service::StreamId;
use quorate_types::{Digest, GroupId};

use super::{AttachmentIndex, Views};
use crate::ledger::Ledger;
use crate::shard::journals::Record;
use crate::shard::sessions::SessionRecord;
use crate::shard::streams::StreamRecord;

impl Views {
    /// The shard that records the rights to a blob.
    pub fn group_of_blob(&self, blob: Digest) -> GroupId {
        self.layout.group_of_key(&[&blob.0])
    }

    /// Whether a caller with these namespaces has uploaded the blob, or one of them holds it. A
    /// state that lags is good enough for this answer, because no bar can overrule it.
    pub fn has_blob(&self, namespaces: &BTreeSet<String>, blob: Digest) -> bool {
        let is_included = |owner: &Vec<String>| owner.iter().all(|it| namespaces.contains(it));
        self.blob_owners(blob).iter().any(is_included)
            || self.holders(blob).any(|holder| namespaces.contains(holder))
            || self.system().offers_component(namespaces, blob)
    }

    /// Whether an upload of the blob was made for a namespace.
    pub fn is_blob_owned(&self, blob: Digest) -> bool {
        !self.blob_owners(blob).is_empty()
    }

    /// The namespaces that read the blob because their values mention it, with repetitions.
    ///
    /// A bar commits before its mention, but maybe in another group. So `bars` must be a state
    /// that has every write which was acknowledged before this one was taken.
    pub fn blob_mentioners<'a>(
        &'a self,
        blob: Digest,
        index: &'a AttachmentIndex,
        bars: &'a Self,
    ) -> impl Iterator<Item = String> {
        let inline = self.shards().flat_map(move |ledger| {
            let of_tasks = ledger.shard.blobs().mentioners(blob);
            let of_events = ledger.shard.streams().mentioners(blob);
            of_tasks.chain(of_events).chain(ledger.shard.kv.blob_refs.mentioners(blob))
        });
        let contained = index.containers_of(blob).flat_map(move |it| self.containing(it, bars));

        let all = inline.map(str::to_owned).chain(contained);
        all.filter(move |namespace| !bars.is_barred(blob, namespace))
    }

    /// The plugins of the registry that mention the blob.
    pub fn releases_mentioning(&self, blob: Digest, index: &AttachmentIndex) -> Vec<Digest> {
        index.containers_of(blob).filter(|container| self.system().is_release(*container)).collect()
    }

    /// The namespaces whose content is in a container.
    fn containing<'a>(&'a self, container: Digest, bars: &'a Self) -> impl Iterator<Item = String> {
        let of_keys = self.shards().flat_map(move |it| it.shard.kv.blob_refs.mentioners(container));
        let of_keys = of_keys.filter(move |namespace| !bars.is_barred(container, namespace));
        let of_packs = self.shards().filter_map(move |ledger| ledger.pack_namespace(container));
        self.holders(container).chain(of_keys).map(str::to_owned).chain(of_packs)
    }

    fn holders(&self, blob: Digest) -> impl Iterator<Item = &str> {
        let in_memory = self.shards().flat_map(move |it| it.shard.blobs().holders(blob));
        let archived = self.shards().flat_map(move |it| it.shard.archive().holders(blob));
        let deployed = self.system().system.tables().deployments.iter().filter(move |it| {
            it.digest == blob
                || it.previous.is_some_and(|(digest, _version)| digest == blob)
                || it.kept.contains(&blob)
                || it.spec.mounts.values().any(|mount| mount.digest == blob)
        });
        in_memory.chain(deployed.map(|it| it.id.namespace.as_str())).chain(archived)
    }

    fn blob_owners(&self, blob: Digest) -> &[Vec<String>] {
        let ledger = self.group(self.group_of_blob(blob));
        ledger.map_or(&[][..], |ledger| ledger.shard.blob_rights().owners(blob))
    }

    fn is_barred(&self, blob: Digest, namespace: &str) -> bool {
        let ledger = self.group(self.group_of_blob(blob));
        ledger.is_some_and(|ledger| ledger.shard.blob_rights().is_barred(blob, namespace))
    }
}

impl Ledger {
    /// The blobs in a range whose rights may be forgotten, if the blobs are gone.
    pub fn old_blob_rights(&self, range: RangeInclusive<Digest>) -> BTreeSet<Digest> {
        self.shard.blob_rights().old(self.time, range)
    }

    /// Whether the blob is a plugin of the registry, which every namespace may deploy, or a policy
    /// of one of these namespaces.
    fn offers_component(&self, namespaces: &BTreeSet<String>, blob: Digest) -> bool {
        let slots = self.system.slots();
        let active = slots.policies().values().filter(|it| it.digest == blob).map(|it| &it.slot);
        let others = slots.rollouts().values().filter(|history| {
            history.rollout.as_ref().is_some_and(|rollout| rollout.policy.digest == blob)
                || history.before.as_ref().is_some_and(|before| before.digest == blob)
        });

        let all = active.chain(others.map(|history| &history.slot));
        let mut scopes = all.filter_map(|slot| PolicySlotName::parse(slot)?.scope.namespace);
        scopes.any(|namespace| namespaces.contains(&namespace)) || self.is_release(blob)
    }

    fn is_release(&self, blob: Digest) -> bool {
        self.system.tables().registry.releases().any(|release| release.digest == blob)
    }

    /// The namespace of a pack. For a pack of sessions, this searches for one of its stubs.
    fn pack_namespace(&self, pack: Digest) -> Option<String> {
        let [state, events, steps] = self.cold_packs().map(|it| it.live().contains_key(&pack));
        if state {
            return self.shard.sessions().records().find_map(|record| {
                let (id, is_inside) = match &record {
                    SessionRecord::Session(it) => {
                        (&it.id, it.cold.iter().any(|stub| stub.place.pack == pack))
                    }
                    SessionRecord::KeyStub(it) => (&it.span.session, it.place.pack == pack),
                    SessionRecord::Value(..) | SessionRecord::UsesDisk => return None,
                };
                is_inside.then(|| id.namespace().to_owned())
            });
        }
        if events {
            return self.shard.streams().records().find_map(|record| {
                let StreamRecord::Run(run) = record else { return None };
                let StreamId::Session(session) = &run.stream else { return None };
                (run.stub()?.place.pack == pack).then(|| session.namespace().to_owned())
            });
        }
        if steps {
            return self.shard.journals().records().find_map(|record| {
                let Record::Entry(entry) = record else { return None };
                entry.cold.as_ref().filter(|cold| cold.place.pack == pack)?;
                Some(self.shard.task(entry.owner)?.spec.namespace.clone())
            });
        }

        let mut of_tasks = self.shard.archive().packs().values();
        of_tasks.find(|it| it.digest == pack).map(|it| it.namespace.clone())
    }
}
