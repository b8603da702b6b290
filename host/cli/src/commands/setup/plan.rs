//! Compares a file with a cluster, and orders and describes the changes.

use quorate_types::deployment::DeploymentSpec;
use quorate_types::plugin::Version;
use quorate_types::policy_slot::{AppliedPolicy, PolicyScope};
use quorate_types::quota::StoredAmounts;
use quorate_types::{Digest, PolicyEpoch};
use serde::Serialize;

use super::builtins::Builtins;
use super::file::{Artifact, Desired, Entry, keys_of};
use super::live::Live;
use super::{Blobs, Definition, Id};

/// The changes that are sent at once, each on a connection of its own. The cluster then commits them
/// together.
const BATCH_MAX: usize = 64;

pub(super) struct Change {
    pub(super) id: Id,
    pub(super) before: Option<Definition>,
    pub(super) after: Option<Definition>,
    /// The rollout to abort, if `before` is a policy on trial and `after` is the active one.
    pub(super) withdraws: Option<PolicyEpoch>,
}

#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which they are made.
    pub(super) changes: Vec<Change>,
    pub(super) unchanged: usize,
    /// The differences that will remain.
    pub(super) notes: Vec<String>,
}

/// The order of changes. Caps are loosened first and tightened last, so that a namespace that is
/// above its caps can be reproduced.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Trust,
    Quotas,
    /// A cluster refuses a signed version once a newer one has been in use.
    Components(Option<Version>),
    /// A renamed schedule must not fire under both names.
    OldSchedules,
    Schedules,
    /// A renamed deployment serves until its successor runs.
    Removals,
    Caps,
}

impl Plan {
    pub(super) fn new(desired: &Desired, live: &Live, prune: bool) -> Self {
        let mut plan = Self::default();
        for (id, entry) in &desired.entries {
            plan.compare(id, entry, live);
        }
        if prune {
            plan.prune(desired, live);
        }

        plan.changes.sort_by_cached_key(|change| change.phase(&desired.blobs));
        plan
    }

    /// The changes in order, in groups that may be made at the same time.
    pub(super) fn batches<'a>(&'a self, blobs: &'a Blobs) -> impl Iterator<Item = &'a [Change]> {
        let is_independent = |change: &Change| matches!(change.id, Id::Quota(_) | Id::Schedule(_));
        let can_overlap = move |one: &Change, next: &Change| {
            is_independent(one) && is_independent(next) && one.phase(blobs) == next.phase(blobs)
        };
        self.changes.chunk_by(can_overlap).flat_map(|group| group.chunks(BATCH_MAX))
    }

    fn compare(&mut self, id: &Id, entry: &Entry, live: &Live) {
        let builtins = &live.builtins;
        let before = live.definitions.get(id);
        let mut after = entry.definition.clone();

        if let Definition::Policy(slot, wanted) = &after
            && let Some(candidate) = live.candidates.get(slot)
        {
            if is_same_policy(&candidate.policy, wanted, builtins) {
                self.notes.push(format!("{id} has `{}` on trial", candidate.policy.name));
                self.unchanged += 1;
                return;
            }
            // Left alone, the trial would end by replacing the policy that the file asks for.
            if matches!(before, Some(Definition::Policy(_, active)) if is_same_policy(active, wanted, builtins))
            {
                self.changes.push(Change {
                    id: id.clone(),
                    before: Some(Definition::Policy(slot.clone(), candidate.policy.clone())),
                    after: before.cloned(),
                    withdraws: Some(candidate.epoch),
                });
                return;
            }
        }

        // An operator or an autoscaler owns the count that the file omits.
        if let (Some(Definition::Deployment(.., old)), Definition::Deployment(.., new)) =
            (before, &mut after)
            && entry.keeps_replicas
        {
            new.replicas = old.replicas;
        }

        match (before, &mut after) {
            (Some(Definition::Policy(_, old)), Definition::Policy(_, new))
                if is_same_policy(old, new, builtins) =>
            {
                new.clone_from(old)
            }
            // A node keeps running an earlier build of a built-in agent, but does not deploy it again.
            (
                Some(Definition::Deployment(_, in_use, old)),
                Definition::Deployment(_, wanted, new),
            ) if builtins.satisfies(*in_use, *wanted) && is_same_apart_from_replicas(old, new) => {
                *wanted = *in_use;
            }
            // An unrelated change of the file must not end an operator's pause.
            (Some(Definition::Schedule(old)), Definition::Schedule(new))
                if old.paused && entry.keeps_pause =>
            {
                new.paused = true;
                self.notes.push(format!("{id} stays paused; to resume it, set `paused = false`"));
            }
            _ => {}
        }

        if after.component() != entry.definition.component()
            && let Some(name) = after.component().and_then(|digest| builtins.name(digest))
        {
            self.notes.push(format!("{id} keeps running another build of the built-in `{name}`"));
        }

        if before == Some(&after) {
            if let Id::Deployment(name) = id
                && let Some(reason) = live.waiting.get(name)
            {
                self.notes.push(format!("{id} is unchanged, but waiting: {reason}"));
            }
            self.unchanged += 1;
        } else {
            self.changes.push(Change {
                id: id.clone(),
                before: before.cloned(),
                after: Some(after),
                withdraws: None,
            });
        }
    }

    fn prune(&mut self, desired: &Desired, live: &Live) {
        let mut existing = live.definitions.clone();
        for (slot, candidate) in live.candidates.clone() {
            existing
                .entry(Id::Policy(slot.clone()))
                .or_insert(Definition::Policy(slot, candidate.policy));
        }
        existing.retain(|id, _definition| !desired.entries.contains_key(id));

        for (id, before) in existing {
            let reason_to_stay = match &id {
                Id::Publisher(_) => "only `quorate plugin distrust` removes a publisher",
                Id::Policy(slot) if slot.scope == PolicyScope::default() => {
                    "a slot without a scope cannot be removed"
                }
                Id::Policy(_) if id.namespace().is_none() && !desired.prune_shared_policies => {
                    "it has no namespace, and the file does not set `prune_shared_policies`"
                }
                Id::Quota(_) if live.registry.is_none() && before.limits_namespace() => {
                    "a quota on a whole namespace needs a token for all namespaces"
                }
                Id::Policy(_) | Id::Deployment(_) | Id::Quota(_) | Id::Schedule(_) => {
                    assert!(
                        id.namespace().is_none_or(|it| desired.namespaces.contains(it)),
                        "{id}"
                    );
                    self.changes.push(Change {
                        id,
                        before: Some(before),
                        after: None,
                        withdraws: None,
                    });
                    continue;
                }
            };
            self.notes.push(format!("{id} is not pruned: {reason_to_stay}"));
        }
    }
}

/// Ignores the build of a built-in policy, and the spacing and the order of keys in a configuration.
fn is_same_policy(in_use: &AppliedPolicy, wanted: &AppliedPolicy, builtins: &Builtins) -> bool {
    let normalized = |policy: &AppliedPolicy| {
        let mut policy = policy.clone();
        policy.digest = Digest::default();
        let text = std::mem::take(&mut policy.config);
        (policy, serde_json::from_str::<serde_json::Value>(&text).map_err(|_not_json| text))
    };
    builtins.satisfies(in_use.digest, wanted.digest) && normalized(in_use) == normalized(wanted)
}

fn is_same_apart_from_replicas(old: &DeploymentSpec, new: &DeploymentSpec) -> bool {
    let mut scaled = old.clone();
    scaled.replicas = new.replicas;
    scaled == *new
}

pub(super) fn caps(definition: Option<&Definition>) -> StoredAmounts {
    if let Some(Definition::Quota(_id, quota)) = definition {
        quota.stored
    } else {
        StoredAmounts::default()
    }
}

impl Change {
    fn phase(&self, blobs: &Blobs) -> Phase {
        let new_caps = caps(self.after.as_ref());
        let is_raised =
            |old: Option<u64>, new: Option<u64>| old.filter(|old| new.is_none_or(|new| new > *old));
        if !caps(self.before.as_ref()).zip(new_caps, is_raised).is_empty() {
            return Phase::Quotas;
        }

        match (&self.id, &self.after) {
            (Id::Publisher(_), _) => Phase::Trust,
            (Id::Schedule(_), None) => Phase::OldSchedules,
            (Id::Schedule(_), Some(_)) => Phase::Schedules,
            (_, None) => Phase::Removals,
            (Id::Quota(_), Some(_)) if new_caps.is_empty() => Phase::Quotas,
            (Id::Quota(_), Some(_)) => Phase::Caps,
            (Id::Deployment(_) | Id::Policy(_), Some(after)) => {
                let component = after.component().and_then(|digest| blobs.get(&digest));
                let manifest = component.and_then(|it| quorate_signing::verify_plugin(it).ok()?);
                Phase::Components(manifest.map(|manifest| manifest.version))
            }
        }
    }

    pub(super) fn diff(&self, builtins: &Builtins) -> anyhow::Result<Diff> {
        let old = self.shown_keys(self.before.as_ref(), builtins)?;
        let new = self.shown_keys(self.after.as_ref(), builtins)?;

        let mut keys: Vec<KeyDiff> = old
            .into_iter()
            .map(|(key, value)| KeyDiff { key, before: Some(value), after: None })
            .collect();
        for (key, value) in new {
            match keys.iter_mut().find(|known| known.key == key) {
                Some(known) => known.after = Some(value),
                None => keys.push(KeyDiff { key, before: None, after: Some(value) }),
            }
        }
        keys.retain(|key| key.before != key.after);

        Ok(Diff {
            action: match (&self.before, &self.after) {
                (None, _) => Action::Create,
                (Some(_), Some(_)) => Action::Update,
                (Some(_), None) => Action::Remove,
            },
            kind: self.id.kind(),
            namespace: self.id.namespace().map(str::to_owned),
            name: self.id.name(),
            keys,
            title: self.id.to_string(),
        })
    }

    /// The keys of an entry, with digests for its files, and without those that identify it.
    fn shown_keys(
        &self,
        definition: Option<&Definition>,
        builtins: &Builtins,
    ) -> anyhow::Result<Vec<(String, String)>> {
        let Some(definition) = definition else { return Ok(Vec::new()) };
        let mut by_digest = |_kind: Artifact, _name: &str, digest: Digest| {
            Ok(builtins
                .name(digest)
                .map_or_else(|| format!("sha256:{}", digest.short()), str::to_owned))
        };
        let identity: &[&str] = match self.id {
            Id::Publisher(_) => &["key"],
            Id::Policy(_) => &["slot", "namespace", "capability"],
            Id::Deployment(_) | Id::Quota(_) | Id::Schedule(_) => &["name", "namespace"],
        };

        let mut keys = keys_of(definition, &Blobs::new(), &mut by_digest)?;
        keys.retain(|(key, _value)| !identity.contains(&key.as_str()));
        Ok(keys)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    Remove,
}

#[derive(Serialize)]
pub(super) struct Diff {
    pub(super) action: Action,
    kind: &'static str,
    namespace: Option<String>,
    name: String,
    keys: Vec<KeyDiff>,
    #[serde(skip)]
    title: String,
}

/// The values are in TOML, and absent where the key has its default.
#[derive(Serialize)]
struct KeyDiff {
    key: String,
    before: Option<String>,
    after: Option<String>,
}

impl Diff {
    pub(super) fn lines(&self) -> Vec<String> {
        let verb = match self.action {
            Action::Create => "create",
            Action::Update => "update",
            Action::Remove => "remove",
        };

        let mut lines = vec![format!("{verb} {}", self.title)];
        for KeyDiff { key, before, after } in &self.keys {
            for (sign, value) in [('-', before), ('+', after)] {
                let Some(value) = value else { continue };
                lines.extend(
                    format!("{key} = {value}").lines().map(|line| format!("{sign}   {line}")),
                );
            }
        }
        lines
    }
}
