//! Names the records that refer to blobs, for an operator who must assess the loss of one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;

use quorate_types::queue::ScopedName;
use quorate_types::service::StreamId;
use quorate_types::{Digest, Payload};

use crate::kv::blob_refs::digests;
use crate::ledger::Ledger;
use crate::mentions::mentions;
use crate::shard::outbox::OutboxRecord;
use crate::shard::sessions::SessionRecord;
use crate::shard::streams::StreamRecord;

/// The first referrer found for each wanted blob.
struct Referrers<'a> {
    wanted: &'a BTreeSet<Digest>,
    found: BTreeMap<Digest, String>,
}

impl Referrers<'_> {
    fn add(&mut self, blob: Digest, referrer: Arguments<'_>) {
        if self.wanted.contains(&blob) {
            self.found.entry(blob).or_insert_with(|| referrer.to_string());
        }
    }

    fn add_payload(&mut self, payload: Option<&Payload>, referrer: Arguments<'_>) {
        match payload {
            Some(Payload::Blob { digest, .. }) => self.add(*digest, referrer),
            Some(Payload::Inline(value)) => {
                for digest in mentions(value) {
                    self.add(digest, format_args!("an attachment in {referrer}"));
                }
            }
            None => {}
        }
    }
}

impl Ledger {
    /// Describes one record that refers to each of these blobs, if this group has any. This visits
    /// every record, so it is only for offline tools.
    pub fn blob_referrers(&self, blobs: &BTreeSet<Digest>) -> BTreeMap<Digest, String> {
        let mut referrers = Referrers { wanted: blobs, found: BTreeMap::new() };
        if blobs.is_empty() {
            return referrers.found;
        }

        self.find_in_sessions(&mut referrers);
        self.find_in_tasks(&mut referrers);
        self.find_in_plugins(&mut referrers);
        for (namespace, space) in &self.shard.kv.spaces {
            for (key, entry) in &space.keys {
                for blob in digests(&entry.record.value) {
                    referrers.add(blob, format_args!("key `{key}` in namespace `{namespace}`"));
                }
            }
        }
        referrers.found
    }

    fn find_in_sessions(&self, referrers: &mut Referrers<'_>) {
        for record in self.shard.sessions().records() {
            match record {
                SessionRecord::Value(id, key, value) => {
                    referrers
                        .add_payload(Some(&value), format_args!("key `{key}` of session `{id}`"));
                }
                SessionRecord::Session(session) => {
                    for stub in &session.cold {
                        let id = &session.id;
                        referrers.add(stub.place.pack, format_args!("the state of session `{id}`"));
                    }
                }
                SessionRecord::KeyStub(stub) => {
                    let id = &stub.span.session;
                    referrers.add(stub.place.pack, format_args!("the state of session `{id}`"));
                }
                SessionRecord::UsesDisk => {}
            }
        }
        for record in self.shard.streams().records() {
            if let StreamRecord::Run(run) = record
                && let (StreamId::Session(id), Some(stub)) = (&run.stream, run.stub())
            {
                referrers.add(stub.place.pack, format_args!("events of session `{id}`"));
            }
        }
        for record in self.shard.outbox().records() {
            if let OutboxRecord::Message(to, _number, turn) = record {
                referrers
                    .add_payload(Some(&turn.spec.input), format_args!("a turn for shard {to}"));
            }
        }
    }

    fn find_in_tasks(&self, referrers: &mut Referrers<'_>) {
        for (id, task) in self.shard.tasks().records() {
            referrers.add_payload(Some(&task.spec.input), format_args!("the input of task {id}"));
            referrers.add_payload(task.result(), format_args!("the result of task {id}"));
            for entry in self.shard.journals().entries(*id, 0) {
                let name = &entry.content.name;
                let value = entry.content.value.as_ref();
                referrers.add_payload(value, format_args!("journal entry `{name}` of task {id}"));
                if let Some(cold) = &entry.cold {
                    referrers.add(cold.place.pack, format_args!("the journal of task {id}"));
                }
            }
            if !task.state().is_final() {
                for blob in &task.progress().blobs {
                    referrers.add(*blob, format_args!("an attested result of task {id}"));
                }
            }
        }

        for (ScopedName { namespace, name }, schedule) in self.shard.schedules().records() {
            let input = Some(&schedule.spec.task.input);
            referrers
                .add_payload(input, format_args!("schedule `{name}` in namespace `{namespace}`"));
        }

        for pack in self.shard.archive().packs().values() {
            let namespace = &pack.namespace;
            referrers.add(pack.digest, format_args!("archived tasks of namespace `{namespace}`"));
        }
        // Every other reference that the index counts is in a pack, which is not in memory.
        for blob in self.shard.blobs().counts().keys() {
            referrers.add(*blob, format_args!("an archived task"));
        }
    }

    fn find_in_plugins(&self, referrers: &mut Referrers<'_>) {
        for deployment in self.system.tables().deployments.iter() {
            let id = &deployment.id;
            referrers.add(deployment.digest, format_args!("deployment {id}"));
            for (path, mount) in &deployment.spec.mounts {
                referrers.add(mount.digest, format_args!("the mount `{path}` of deployment {id}"));
            }
            for blob in &deployment.kept {
                referrers.add(*blob, format_args!("a kept version of deployment {id}"));
            }
            if let Some((blob, _version)) = deployment.previous {
                referrers.add(blob, format_args!("the previous version of deployment {id}"));
            }
        }

        for (slot, policy) in self.system.slots().policies() {
            referrers.add(policy.digest, format_args!("the policy of slot `{slot}`"));
        }
        for (slot, history) in self.system.slots().rollouts() {
            let offered = history.rollout.as_ref().map(|rollout| rollout.policy.digest);
            let before = history.before.as_ref().map(|before| before.digest);
            for blob in offered.into_iter().chain(before) {
                referrers.add(blob, format_args!("a version of the policy of slot `{slot}`"));
            }
        }

        for release in self.system.tables().registry.releases() {
            let name = &release.name;
            referrers.add(release.digest, format_args!("plugin {name}@{}", release.version));
        }
    }
}
