//! Policies that serve only a namespace or a capability, and the choice among them.
//!
//! A scoped slot that has no policy of its own *inherits* that of the narrowest scope around it.
//! So its first version is tried against the policy that served the work before, and a rollback of
//! that version returns the work to the wider scope.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::policy_slot::PolicyScope;
use quorate_types::routing::hash_key;
use quorate_types::{AgentSpec, Digest, PolicyEpoch, Requirements};

use crate::policy_loader::PolicyRef;
use crate::versions::Versions;

/// A short name for a scope. The default is the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScopeId(u64);

impl ScopeId {
    /// The scope of all work.
    pub const CLUSTER: Self = Self(0);

    /// The id of a scope.
    pub fn of(scope: &PolicyScope) -> Self {
        if *scope == PolicyScope::default() {
            return Self::CLUSTER;
        }
        Self(hash_key(&format!("{:?}", (&scope.namespace, &scope.capability))))
    }
}

/// The versions that serve one scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopedVersions {
    /// The scope.
    pub scope: PolicyScope,
    /// The scope's id.
    pub id: ScopeId,
    /// The versions, with the inherited policy in place of a missing one.
    pub versions: Versions,
    /// The inherited policy's epoch, and the epoch by which this slot's history knows it.
    pub inherited: Option<(PolicyEpoch, PolicyEpoch)>,
    /// Set until the first version is activated: the scope whose work it is tried on.
    trial_in: Option<ScopeId>,
}

/// The scopes of one kind of policy, by precedence. Clones share them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scopes(Arc<[ScopedVersions]>);

fn is_inherited(policy: &PolicyRef) -> bool {
    policy.digest == Digest::default() && !policy.is_withdrawn
}

impl Scopes {
    /// Resolves the scoped slots, in which a version without a component stands for the inherited
    /// policy. `cluster` is the active policy of the whole cluster.
    pub fn new(cluster: &PolicyRef, slots: &BTreeMap<&PolicyScope, &Versions>) -> Self {
        let resolve = |(&scope, &own): (&&PolicyScope, &&Versions)| {
            let mut around = slots.iter().filter(|(other, _versions)| other.encloses(scope));
            let parent = around.find(|(_other, versions)| !is_inherited(&versions.active));
            let (parent_id, parent) = parent.map_or((ScopeId::CLUSTER, cluster), |(other, it)| {
                (ScopeId::of(other), &it.active)
            });

            let mut versions = own.clone();
            let mut inherited = None;
            let secondary = versions.secondary.as_mut().map(|secondary| &mut secondary.policy);
            for policy in secondary.into_iter().chain([&mut versions.active]) {
                if is_inherited(policy) {
                    inherited = Some((parent.epoch, policy.epoch));
                    policy.clone_from(parent);
                }
            }

            let trial_in = is_inherited(&own.active).then_some(parent_id);
            let id = ScopeId::of(scope);
            (trial_in.is_none() || own.secondary.is_some()).then(|| ScopedVersions {
                scope: scope.clone(),
                id,
                versions,
                inherited,
                trial_in,
            })
        };
        Self(slots.iter().filter_map(resolve).collect())
    }

    /// Iterates over the scopes, by precedence.
    pub fn iter(&self) -> impl Iterator<Item = &ScopedVersions> + Clone {
        self.0.iter()
    }

    /// The scopes that have an active policy of their own, with its epoch.
    pub fn active(&self) -> impl Iterator<Item = (&PolicyScope, PolicyEpoch)> {
        let own = self.iter().filter(|one| one.trial_in.is_none());
        own.map(|one| (&one.scope, one.versions.active.epoch))
    }

    /// The scope that serves this work, or `None` if that is the whole cluster.
    pub fn resolve(&self, wanted: &Requirements) -> Option<&ScopedVersions> {
        let mut covering = self.iter().filter(|one| one.scope.covers(wanted));
        let owner = covering.clone().find(|one| one.trial_in.is_none());
        let owner_id = owner.map_or(ScopeId::CLUSTER, |owner| owner.id);

        // A trial must not take work from any policy but the one that it is compared with.
        covering.find(|one| one.trial_in.is_none_or(|parent| parent == owner_id))
    }

    /// The scopes that serve an agent's work. A scope may repeat.
    pub fn serving(&self, agent: &AgentSpec) -> impl Iterator<Item = ScopeId> {
        let names = agent.capabilities.names().chunks(1);
        let scoped = names.filter(|_name| !self.0.is_empty());
        let ids = scoped.map(|name| self.id_for(&Requirements::new(&agent.namespace, name)));
        ids.chain(self.0.is_empty().then_some(ScopeId::CLUSTER))
    }

    /// The id of the scope that serves this work.
    pub fn id_for(&self, wanted: &Requirements) -> ScopeId {
        self.resolve(wanted).map_or(ScopeId::CLUSTER, |found| found.id)
    }
}

/// One value for the whole cluster, and one for each scope.
#[derive(Debug, Default)]
pub struct PerScope<T> {
    /// The value for work that no scope serves.
    pub cluster: T,
    scoped: BTreeMap<ScopeId, T>,
}

impl<T> PerScope<T> {
    /// Starts without scopes.
    pub const fn new(cluster: T) -> Self {
        Self { cluster, scoped: BTreeMap::new() }
    }

    /// A scope's value, unless the scope has ended.
    pub fn get(&self, id: ScopeId) -> Option<&T> {
        if id == ScopeId::CLUSTER { Some(&self.cluster) } else { self.scoped.get(&id) }
    }

    /// Like [`Self::get`].
    pub fn get_mut(&mut self, id: ScopeId) -> Option<&mut T> {
        if id == ScopeId::CLUSTER { Some(&mut self.cluster) } else { self.scoped.get_mut(&id) }
    }

    /// A scope's value, or the cluster's if the scope has ended.
    pub fn get_or_cluster(&mut self, id: ScopeId) -> &mut T {
        self.scoped.get_mut(&id).unwrap_or(&mut self.cluster)
    }

    /// Iterates over all values, the cluster's first.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        std::iter::once(&self.cluster).chain(self.scoped.values())
    }

    /// Like [`Self::values`].
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        std::iter::once(&mut self.cluster).chain(self.scoped.values_mut())
    }

    /// Follows a change of the scopes. `update` gets each scope with its value so far. Returns the
    /// values of the scopes that have ended.
    pub fn sync(
        &mut self,
        scopes: &Scopes,
        mut update: impl FnMut(&ScopedVersions, Option<T>) -> T,
    ) -> impl Iterator<Item = T> {
        let mut before = std::mem::take(&mut self.scoped);
        for scope in scopes.iter() {
            self.scoped.insert(scope.id, update(scope, before.remove(&scope.id)));
        }
        before.into_values()
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::policy_slot::PolicySlotName;

    use super::*;
    use crate::versions::SecondaryVersion;

    fn policy(epoch: u8) -> PolicyRef {
        let digest = Digest([epoch; 32]);
        PolicyRef { digest, epoch: PolicyEpoch(epoch.into()), ..PolicyRef::default() }
    }

    fn trial(epoch: u8) -> Versions {
        let secondary = Some(SecondaryVersion { policy: policy(epoch), share: 0..0 });
        Versions { active: policy(0), secondary }
    }

    fn scopes(slots: &[(&str, Versions)]) -> Scopes {
        let scope =
            |name| PolicySlotName::parse(&format!("balancer/{name}")).expect("a slot").scope;
        let slots: Vec<_> = slots.iter().map(|(name, versions)| (scope(name), versions)).collect();
        Scopes::new(&policy(1), &slots.iter().map(|(scope, versions)| (scope, *versions)).collect())
    }

    /// The epochs of the versions that serve the work.
    fn epochs(scopes: &Scopes, namespace: &str, capabilities: &[&str]) -> Vec<u64> {
        let capabilities: Vec<String> = capabilities.iter().map(|it| (*it).to_owned()).collect();
        let found = scopes.resolve(&Requirements::new(namespace, &capabilities));
        found.iter().flat_map(|it| it.versions.all()).map(|policy| policy.epoch.0).collect()
    }

    #[test]
    fn narrowest_scope_wins() {
        let scopes = scopes(&[
            ("namespace=a", policy(2).into()),
            ("capability=llm", policy(3).into()),
            ("capability=gpu", policy(4).into()),
            ("namespace=a/capability=llm", policy(5).into()),
            ("namespace=b/capability=llm", policy(0).into()),
        ]);
        assert_eq!(epochs(&scopes, "a", &["mail"]), [2]);
        assert_eq!(epochs(&scopes, "a", &["gpu"]), [4]);
        assert_eq!(epochs(&scopes, "a", &["gpu", "llm"]), [5]);
        assert_eq!(epochs(&scopes, "b", &["llm"]), [3], "an empty slot inherits");
        assert_eq!(epochs(&scopes, "b", &["llm", "gpu"]), [4], "the first name wins");
        assert_eq!(epochs(&scopes, "b", &["mail"]), [0_u64; 0]);
    }

    #[test]
    fn shadow_changes_the_active_policy_of_no_work() {
        let scopes = scopes(&[
            ("namespace=a", policy(2).into()),
            ("capability=llm", trial(3)),
            ("namespace=a/capability=mail", trial(4)),
        ]);
        assert_eq!(epochs(&scopes, "b", &["llm"]), [1, 3]);
        assert_eq!(epochs(&scopes, "a", &["llm"]), [2]);
        assert_eq!(epochs(&scopes, "a", &["mail"]), [2, 4]);
        assert_eq!(scopes.active().count(), 1);
    }
}
