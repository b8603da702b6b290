//! The blobs that a group's records refer to.
//!
//! The reference of a task, a schedule, a pack or a plugin is always to a blob. A digest in a value
//! may be only a checksum, until it is recorded: by the key's own shard, or else as an attachment.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use imbl::OrdMap;

use quorate_types::Digest;
use quorate_types::plugin::AGENT_SLOT_PREFIX;

use crate::kv::blob_refs::added_keys;
use crate::ledger::Ledger;
use crate::shard::cold::ColdPacks;

impl Ledger {
    /// The blobs that this group needs. A blob may be listed more than once.
    pub fn blobs(&self) -> impl Iterator<Item = Digest> {
        let of_tasks = self.reference_maps().flat_map(OrdMap::keys).copied();
        of_tasks.chain(self.shard.kv.blob_refs.recorded()).chain(self.plugin_blobs())
    }

    /// Returns whether [`Self::blobs`] lists the blob.
    pub fn needs_blob(&self, blob: &Digest) -> bool {
        self.reference_maps().any(|map| map.contains_key(blob))
            || self.shard.kv.blob_refs.is_recorded(blob)
            || self.plugin_blobs().any(|digest| digest == *blob)
    }

    /// The digests that appear in this group's keys. Any of them that is a blob must be retained.
    pub fn kv_blob_refs(&self) -> impl Iterator<Item = Digest> {
        self.shard.kv.blob_refs.all()
    }

    /// Returns whether a value mentions the digest, and it is not recorded as a blob.
    pub fn is_unrecorded(&self, digest: &Digest) -> bool {
        let values = &self.shard.kv.blob_refs;
        values.contains(digest) && !values.is_recorded(digest)
    }

    /// Returns whether any record of this group refers to the blob. This misses the mentions in
    /// large values and in packs, which only an [`AttachmentIndex`](crate::AttachmentIndex) knows.
    pub fn refers_to(&self, blob: &Digest) -> bool {
        self.shard.kv.blob_refs.contains(blob)
            || self.has_inline_mention(blob)
            || self.needs_blob(blob)
    }

    /// Returns whether [`Self::inline_mentions`] lists the digest.
    pub fn has_inline_mention(&self, digest: &Digest) -> bool {
        self.mention_counts().iter().any(|counts| counts.contains_key(digest))
    }

    /// The attachments that this group records as blobs. Their mentions may be in other groups, and
    /// may have ended.
    pub fn attachments(&self) -> impl Iterator<Item = Digest> {
        self.shard.attachments().records()
    }

    /// Those of [`Self::attachments`] that are in a range.
    pub fn attachments_in(&self, range: RangeInclusive<Digest>) -> impl Iterator<Item = Digest> {
        self.shard.attachments().within(range)
    }

    /// The digests in inline values, apart from [`Self::kv_blob_refs`]. One may be listed more than once.
    pub fn inline_mentions(&self) -> impl Iterator<Item = Digest> {
        self.mention_counts().into_iter().flat_map(OrdMap::keys).copied()
    }

    /// The blobs whose content can mention attachments: large values, packs, the blobs of keys, and
    /// the components of agents. A blob may be listed more than once.
    pub fn containers(&self) -> impl Iterator<Item = Digest> {
        self.container_maps().flat_map(OrdMap::keys).copied().chain(self.agent_components())
    }

    pub(crate) const fn mention_counts(&self) -> [&OrdMap<Digest, u64>; 3] {
        [
            self.shard.blobs().mentions(),
            self.shard.streams().mentions(),
            self.shard.kv.blob_refs.touched(),
        ]
    }

    /// The blobs of tasks, schedules and sessions, with the packs of both kinds.
    fn reference_maps(&self) -> impl Iterator<Item = &OrdMap<Digest, u64>> {
        let kinds = if self.shard.faults().injected().used_pack_freed { 0 } else { usize::MAX };
        let packs = self.cold_packs().into_iter().take(kinds).map(ColdPacks::live);
        [self.shard.blobs().counts()].into_iter().chain(packs)
    }

    pub(crate) fn container_maps(&self) -> impl Iterator<Item = &OrdMap<Digest, u64>> {
        self.reference_maps().chain([self.shard.kv.blob_refs.records()])
    }

    /// The digests in a range that this group refers to, or records as attachments. A digest may
    /// be listed more than once.
    pub fn references_in(&self, range: &RangeInclusive<Digest>) -> impl Iterator<Item = Digest> {
        let counted = self.reference_maps().flat_map(|map| map.range(range.clone()));
        let of_tasks = counted.map(|(blob, _count)| *blob);
        let of_values = self.shard.kv.blob_refs.within(range.clone());
        let of_plugins = self.plugin_blobs().filter(|blob| range.contains(blob));
        of_tasks.chain(of_values).chain(of_plugins).chain(self.attachments_in(range.clone()))
    }

    /// The digests that this group refers to and an earlier state of it did not, and those whose
    /// record has changed. The cost depends on the changes, not on the number of blobs.
    pub fn references_since(&self, earlier: &Self) -> BTreeSet<Digest> {
        let mut added: BTreeSet<Digest> = self.plugin_blobs().collect();
        for known in earlier.plugin_blobs() {
            added.remove(&known);
        }

        for (before, after) in earlier.reference_maps().zip(self.reference_maps()) {
            added.extend(added_keys(before, after));
        }
        added.extend(self.shard.kv.blob_refs.changed_since(&earlier.shard.kv.blob_refs));
        added.extend(self.shard.attachments().changed_since(earlier.shard.attachments()));
        added
    }

    /// The values and the packs that an earlier state of this group referred to, and this one does
    /// not. The cost depends on the changes.
    pub fn released_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Digest> {
        let maps = self.reference_maps().zip(earlier.reference_maps());
        maps.flat_map(|(after, before)| added_keys(after, before))
    }

    /// The components that may be a worker's manifest, whose attachments are its layers. A blob may
    /// be listed more than once.
    pub fn agent_components(&self) -> impl Iterator<Item = Digest> {
        let in_slots =
            self.slot_components().filter(|(slot, _)| slot.starts_with(AGENT_SLOT_PREFIX));
        in_slots.map(|(_slot, digest)| digest).chain(self.held_components())
    }

    /// The components of slots, releases and deployments, and the mounts of deployments.
    fn plugin_blobs(&self) -> impl Iterator<Item = Digest> {
        let deployments = self.system.tables().deployments.iter();
        let mounts = deployments.flat_map(|it| it.spec.mounts.values().map(|mount| mount.digest));

        let in_slots = self.slot_components().map(|(_slot, digest)| digest);
        in_slots.chain(self.held_components()).chain(mounts)
    }

    /// The components that are active, in a rollout or kept for rollback, each with its slot.
    fn slot_components(&self) -> impl Iterator<Item = (&str, Digest)> {
        let rollouts = self.system.slots().rollouts().values().flat_map(|history| {
            let offered = history.rollout.as_ref().map(|rollout| rollout.policy.digest);
            let before = history.before.as_ref().map(|before| before.digest);
            offered.into_iter().chain(before).map(|digest| (history.slot.as_str(), digest))
        });
        let active = self.system.slots().policies().values();

        // The native default has no component.
        let all = active.map(|policy| (policy.slot.as_str(), policy.digest)).chain(rollouts);
        all.filter(|(_slot, digest)| *digest != Digest::default())
    }

    /// The components that are released or deployed, with the previous and the kept versions.
    fn held_components(&self) -> impl Iterator<Item = Digest> {
        let tables = self.system.tables();
        let deployed = tables.deployments.iter().flat_map(|deployment| {
            let previous = deployment.previous.map(|(digest, _version)| digest);
            previous.into_iter().chain([deployment.digest]).chain(deployment.kept.iter().copied())
        });

        let all = tables.registry.releases().map(|release| release.digest).chain(deployed);
        all.filter(|digest| *digest != Digest::default())
    }
}
