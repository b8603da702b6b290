//! Chooses the version on which a replica of a deployment from source runs a task or a call.
//!
//! The shard's leader names a version in each lease, and the run then stays with that name. Its view
//! of the replica may be outdated. So the node runs a task only if it would choose the same version.

use quorate_ledger::Deployment;
use quorate_types::Digest;
use quorate_types::deployment::{DeploymentName, ReplicaVersions, SourceVersion};
use quorate_types::view::LeaseGrant;

use super::HostedAgents;
use crate::context::Ctx;

/// The version for a leased task.
pub(super) enum LeaseVersion {
    /// The agent is an ordinary component.
    Component(Digest),
    Source(Digest),
    /// The lease was granted during a deploy, and must be granted again.
    Outdated,
}

impl HostedAgents {
    fn sources(&self, index: usize) -> &[SourceVersion] {
        self.replicas.get(&index).map_or(&[], |local| &local.profile.sources)
    }

    pub(super) fn is_from_source(&self, index: usize) -> bool {
        !self.sources(index).is_empty()
    }

    /// The newest version of an agent that has a capability.
    pub(super) fn version_for(
        &self,
        cx: &Ctx<'_>,
        index: usize,
        capability: Option<&String>,
    ) -> Digest {
        let capabilities = capability.map_or(&[][..], std::slice::from_ref);
        match SourceVersion::choose(self.sources(index), capabilities, None) {
            Some(version) => version.digest,
            None => self.versions.for_capability(cx.config, index, capability),
        }
    }

    pub(super) fn version_of_lease(
        &self,
        cx: &Ctx<'_>,
        index: usize,
        grant: &LeaseGrant,
    ) -> LeaseVersion {
        let task = grant.lease.task;
        let capabilities = &grant.spec.capabilities;
        let run = cx.view.shard_of(task).map(|shard| shard.run_versions(task)).unwrap_or_default();
        let sources = self.sources(index);
        let Some(chosen) = SourceVersion::choose_for_run(sources, capabilities, run.tie) else {
            return LeaseVersion::Component(self.version_for(cx, index, capabilities.first()));
        };
        // Such a task has no journal, and cannot be deferred.
        if cx.view.is_compared(task) {
            return LeaseVersion::Source(chosen.digest);
        }

        let tie = run.tie.map(|tie| tie.version.as_str());
        let is_named = run.attempt == Some(chosen.name.as_str());
        let is_safe = self.deployment_of(cx, index).is_none_or(|record| {
            // Another node has begun the run on a version that this one is still loading.
            let mut versions = record.kept.iter().chain([&record.digest]);
            let is_behind = self.versions.current(index) != record.digest
                && tie != Some(chosen.name.as_str())
                && versions.any(|digest| tie == Some(digest.short().as_str()));
            !is_behind && record.has_version(chosen.digest)
        });
        if is_named && is_safe {
            LeaseVersion::Source(chosen.digest)
        } else {
            LeaseVersion::Outdated
        }
    }

    fn deployment_of<'a>(&self, cx: &Ctx<'a>, index: usize) -> Option<&'a Deployment> {
        let local = self.replicas.get(&index)?;
        let id = DeploymentName::new(&local.namespace, local.deployment.as_ref()?);
        cx.view.system().deployment(&id).map(|record| &**record)
    }

    /// The report that the log needs, if its record of a replica differs from this node's.
    pub(in crate::agents) fn unreported_versions(
        &self,
        cx: &Ctx<'_>,
        index: usize,
    ) -> Option<ReplicaVersions> {
        let (agent, incarnation) = self.table.registration(index)?;
        let record = cx.view.agent(agent).filter(|record| record.retired.is_none())?;
        let local = self.replicas.get(&index)?;
        if record.incarnation != incarnation || self.has_reported_versions(cx, index) {
            return None;
        }

        // Otherwise the replica stays out of a swarm that it has left.
        let swarms = self.unreported_swarms.contains(&index).then(|| local.swarms.clone());
        let versions = local.profile.sources.clone();
        Some(ReplicaVersions { agent, incarnation, versions, slots: local.slots, swarms })
    }

    /// Whether the log has a replica's registration, with this node's versions and settings for it.
    pub(in crate::agents) fn has_reported_versions(&self, cx: &Ctx<'_>, index: usize) -> bool {
        let Some(local) = self.replicas.get(&index) else { return true };
        let record = self.table.registration(index).and_then(|(agent, _)| cx.view.agent(agent));
        // A registration in flight may carry the settings of an earlier revision.
        let Some(record) = record else { return false };

        let has_settings =
            record.spec.slots == local.slots && !self.unreported_swarms.contains(&index);
        record.profile.sources == local.profile.sources && has_settings
    }

    /// Notes that the log has accepted a report.
    pub(super) fn on_versions_reported(&mut self, report: &ReplicaVersions) {
        let Some(index) = self.table.index_of(report.agent, report.incarnation) else { return };
        if self.replicas.get(&index).map(|local| &local.swarms) == report.swarms.as_ref() {
            self.unreported_swarms.remove(&index);
        }
    }
}
