//! The replicas that the ledger places on this node.
//!
//! The node loads a deployment's component once for all its replicas, and reports the result to the
//! log. Each replica is then a hosted agent with an index that is never reused, and follows the
//! same lifecycle as an agent from the config file. A component that fails to load is tried again
//! on this node after a back-off. A replica that runs keeps its version meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{Deployment, PlacementInputs};
use quorate_types::deployment::{
    DeploymentRequest, DeploymentSpec, LoadStatus, NodeReport, SourceVersion,
};
use quorate_types::plugin::{SignatureStatus, agent_slot};
use quorate_types::routing::AgentProfile;
use quorate_types::text::clipped;
use quorate_types::{CapabilitySet, Incarnation, Index, Request, Time};

use super::preparation;
use crate::agents::hosted::HostedAgents;
use crate::context::Ctx;
use crate::hosting::{DeploymentLoad, Hosting};
use crate::io::{Effect, LocalAgent, Preparation, PreparationError, PreparedComponent, Ticket};

/// Components being loaded, each of which is held in memory. Other deployments wait their turn.
const LOADS_MAX: usize = 4;
/// The delay after a failed load, which doubles with each failure.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(64);
/// A report that the log does not have after this long is sent again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Less than the ledger keeps, so that the stored report equals the sent one.
const REASON_BYTES_MAX: usize = 500;
/// A revision of a deployment that the plugin host has ready.
#[derive(Clone, Debug)]
struct Loaded {
    record: Arc<Deployment>,
    capabilities: CapabilitySet,
    /// The versions of a deployment from source, newest first.
    sources: Vec<SourceVersion>,
}

impl Loaded {
    /// A handler that the newest version has dropped stays for the runs of an earlier one.
    fn capabilities(&self) -> CapabilitySet {
        let kept = self.sources.iter().flat_map(|version| version.capabilities.names());
        self.capabilities.names().iter().chain(kept).cloned().collect()
    }

    fn agent(&self, number: u32) -> LocalAgent {
        let Deployment { id, plugin, spec, .. } = &*self.record;
        LocalAgent {
            name: id.replica(number),
            namespace: id.namespace.clone(),
            capabilities: spec.capabilities.clone().unwrap_or_else(|| self.capabilities()),
            slots: spec.slots,
            weight: spec.weight,
            plugin: plugin.clone(),
            // The signature was checked when the component was loaded.
            signature: SignatureStatus::NotRequired,
            fixed_capabilities: spec.capabilities.is_some(),
            standby_for: spec.standby_for.clone(),
            swarms: spec.swarms.clone(),
            release: None,
            deployment: Some(id.name.clone()),
            // Routers read the rest of a replica's profile from its deployment.
            profile: AgentProfile::of_sources(self.sources.clone()),
        }
    }

    fn hosting(&self, agent: usize, number: u32) -> Effect {
        let (name, deployment) = (self.record.id.replica(number), self.record.created);
        Effect::Host(Hosting::Add { agent, name, deployment })
    }
}

/// This node's part of one deployment.
#[derive(Debug, Default)]
struct Share {
    loaded: Option<Loaded>,
    /// The revision that was last tried, and the result.
    status: Option<(Index, LoadStatus)>,
    retry_at: Time,
    backoff: Duration,
    report_at: Time,
    /// The time from which the replicas' versions may be reported again.
    versions_report_at: Time,
    /// The log index of each replica's placement, and its agent index, by its number.
    replicas: BTreeMap<u32, (Index, usize)>,
}

impl Share {
    /// Moves the replicas to a revision that has been loaded.
    fn switch(&mut self, cx: &mut Ctx<'_>, hosted: &mut HostedAgents, loaded: Loaded) {
        let Some(before) = self.loaded.replace(loaded.clone()) else { return };
        let settings = |spec: &DeploymentSpec| {
            let variables = (spec.env.clone(), spec.secrets.clone());
            let hosts = (spec.http_rules(), spec.tcp.clone());
            (spec.slots, spec.fresh, spec.grants.clone(), hosts, variables)
        };
        // Only the plugin host sees the values of secrets, and any revision may have changed them.
        let spec = &loaded.record.spec;
        let has_changed = !spec.secrets.is_empty()
            || settings(&before.record.spec) != settings(spec)
            || !spec.has_instance_settings_of(&before.record.spec);
        for (&number, &(_placed, index)) in &self.replicas {
            if hosted.runs_replica(index) {
                if has_changed {
                    cx.emit(loaded.hosting(index, number));
                }
                hosted.update_replica(cx, index, loaded.agent(number), loaded.record.digest);
            }
        }
        self.versions_report_at = Time::ZERO;
    }

    /// Drops the earlier versions that the deployment no longer keeps.
    fn free_versions(&mut self, cx: &mut Ctx<'_>, hosted: &mut HostedAgents, record: &Deployment) {
        let Some(loaded) = &mut self.loaded else { return };
        // The newest stays until another has been loaded.
        let earlier = loaded.sources.len().min(1)..;
        let freed = loaded.sources.extract_if(earlier, |it| !record.has_version(it.digest));
        let freed: Vec<_> = freed.map(|version| version.digest).collect();
        if freed.is_empty() {
            return;
        }

        for (&number, &(_placed, index)) in &self.replicas {
            if hosted.runs_replica(index) {
                hosted.update_replica(cx, index, loaded.agent(number), loaded.record.digest);
            }
        }
        // A load in flight may count on them. It drops whatever it does not need.
        if loaded.record.revision == record.revision {
            cx.emit(Effect::Host(Hosting::Free(record.created, freed)));
        }
        self.versions_report_at = Time::ZERO;
    }

    /// Tells the log which versions the replicas serve. Returns when to check again, unless it knows.
    fn report_versions(&mut self, cx: &mut Ctx<'_>, hosted: &HostedAgents) -> Option<Time> {
        let indexes = || self.replicas.values().map(|(_placed, index)| *index);
        if indexes().all(|index| hosted.has_reported_versions(cx, index)) {
            return None;
        }

        if self.versions_report_at <= cx.now.mono {
            for index in indexes() {
                if let Some(report) = hosted.unreported_versions(cx, index) {
                    cx.report(Request::Deployment(DeploymentRequest::ReportVersions(report)));
                }
            }
            self.versions_report_at = cx.now.mono + REPORT_TIMEOUT;
        }
        Some(self.versions_report_at)
    }
}

#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// By the log index at which the deployment was created.
    shares: BTreeMap<Index, Share>,
    added: usize,
    loading: BTreeMap<Ticket, Arc<Deployment>>,
    /// The state that the replicas were last compared with.
    seen: Option<PlacementInputs>,
    sync_at: Option<Time>,
}

impl Replicas {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.sync_at
    }

    pub(super) fn slot_status(&self, cx: &Ctx<'_>) -> Vec<(String, bool)> {
        let slots = cx.view.system().deployments().filter_map(|record| {
            let loaded = self.shares.get(&record.created)?.loaded.as_ref();
            let is_current = loaded.is_some_and(|it| it.record.revision == record.revision);
            Some((agent_slot(&record.plugin), is_current))
        });
        slots.collect()
    }

    pub(super) fn reset(&mut self) {
        self.shares.values_mut().for_each(|share| share.replicas.clear());
        self.seen = None;
    }

    fn sync_by(&mut self, at: Time) {
        self.sync_at = Some(self.sync_at.map_or(at, |other| other.min(at)));
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>, hosted: &mut HostedAgents) {
        let (system, now) = (cx.view.system(), cx.now.mono);
        let is_due = self.sync_at.take_if(|at| *at <= now).is_some();
        // Placements from before this node's registration are replayed history.
        let is_applied = |own: &Incarnation| {
            system.node(cx.config.node).is_some_and(|node| node.incarnation == *own)
        };
        if let Some(incarnation) = hosted.node_incarnation().filter(is_applied)
            && (is_due || self.seen.as_ref().is_none_or(|seen| !seen.are_current(system)))
        {
            self.seen = Some(system.placement_inputs());
            self.sync(cx, hosted, incarnation);
        }
    }

    fn sync(&mut self, cx: &mut Ctx<'_>, hosted: &mut HostedAgents, incarnation: Incarnation) {
        let own = cx.config.node;
        let mut before = std::mem::take(&mut self.shares);
        for record in cx.view.system().deployments() {
            if record.replicas.values().any(|replica| replica.node == own) {
                let mut share = before.remove(&record.created).unwrap_or_default();
                self.load(cx, hosted, &share, record);
                self.follow_placement(cx, hosted, &mut share, record);
                share.free_versions(cx, hosted, record);
                if let Some(at) = share.report_versions(cx, hosted) {
                    self.sync_by(at);
                }
                self.report_load(cx, &mut share, record, incarnation);
                self.shares.insert(record.created, share);
            }
        }
        for (key, share) in before {
            share.replicas.into_values().for_each(|(_, index)| hosted.remove_replica(cx, index));
            // A load in flight would store its component after the unload.
            if self.loading.values().all(|record| record.created != key) {
                cx.emit(Effect::Host(Hosting::Unload(key)));
            }
        }
    }

    /// Starts to load the deployment's latest revision, unless that is done or must wait.
    fn load(
        &mut self,
        cx: &mut Ctx<'_>,
        hosted: &HostedAgents,
        share: &Share,
        record: &Arc<Deployment>,
    ) {
        match share.status.as_ref().filter(|(revision, _status)| *revision == record.revision) {
            Some((_, LoadStatus::Loaded | LoadStatus::Refused(_))) => return,
            Some((_, LoadStatus::Failed(_))) if share.retry_at > cx.now.mono => {
                return self.sync_by(share.retry_at);
            }
            Some((_, LoadStatus::Failed(_))) | None => {}
        }
        let loading = &mut self.loading;
        if loading.len() >= LOADS_MAX || loading.values().any(|it| it.created == record.created) {
            return;
        }
        let running = share.replicas.values().flat_map(|(_, index)| hosted.versions().of(*index));
        let loaded = share.loaded.iter().flat_map(|loaded| {
            loaded.sources.iter().map(|version| version.digest).chain([loaded.record.digest])
        });
        let in_use: BTreeSet<_> = running.chain(loaded).collect();
        let preparation = Preparation {
            slot: agent_slot(&record.plugin),
            in_use,
            ..preparation(cx, record.digest, DeploymentLoad::of(record, Some(record.created)))
        };
        let ticket = cx.emit_ticketed(|ticket| Effect::Prepare(ticket, preparation));
        loading.insert(ticket, Arc::clone(record));
    }

    fn follow_placement(
        &mut self,
        cx: &mut Ctx<'_>,
        hosted: &mut HostedAgents,
        share: &mut Share,
        record: &Deployment,
    ) {
        let is_gone = |number: &u32, (placed, _index): &mut (Index, usize)| {
            record.replicas.get(number).is_none_or(|replica| replica.placed != *placed)
        };
        for (_number, (_placed, index)) in share.replicas.extract_if(.., is_gone) {
            hosted.remove_replica(cx, index);
        }
        let (Some(loaded), own) = (&share.loaded, cx.config.node) else { return };
        for (&number, replica) in record.replicas.iter().filter(|(_, it)| it.node == own) {
            match (share.replicas.get(&number), replica.stopping) {
                (None, None) => {
                    let index = cx.config.agents.len() + self.added;
                    self.added += 1;
                    cx.emit(loaded.hosting(index, number));
                    hosted.add_replica(cx, index, loaded.agent(number), loaded.record.digest);
                    share.replicas.insert(number, (replica.placed, index));
                }
                (Some((_placed, index)), Some(_)) => hosted.stop_replica(cx, *index),
                (None, Some(_)) | (Some(_), None) => {}
            }
        }
    }

    fn report_load(
        &mut self,
        cx: &mut Ctx<'_>,
        share: &mut Share,
        record: &Deployment,
        incarnation: Incarnation,
    ) {
        let (node, revision) = (cx.config.node, record.revision);
        let Some((_, status)) = share.status.as_ref().filter(|(tried, _)| *tried == revision)
        else {
            return;
        };
        if cx.view.system().load_status(record, node) == Some(status) {
            return;
        }
        if share.report_at <= cx.now.mono {
            share.report_at = cx.now.mono + REPORT_TIMEOUT;
            let report = NodeReport { node, incarnation, revision, status: status.clone() };
            cx.report(Request::Deployment(DeploymentRequest::Report(record.id.clone(), report)));
        }
        self.sync_by(share.report_at);
    }

    pub(super) fn on_loaded(
        &mut self,
        cx: &mut Ctx<'_>,
        hosted: &mut HostedAgents,
        ticket: Ticket,
        result: Result<PreparedComponent, PreparationError>,
    ) {
        let Some(record) = self.loading.remove(&ticket) else { return };
        self.sync_by(cx.now.mono);
        let Some(mut share) = self.shares.remove(&record.created) else {
            return cx.emit(Effect::Host(Hosting::Unload(record.created)));
        };
        if share.status.as_ref().is_none_or(|(revision, _status)| *revision != record.revision) {
            share.backoff = Duration::ZERO;
        }
        let (deployment, clip) = (&record.id.name, |reason| clipped(reason, REASON_BYTES_MAX));
        let status = match result {
            Ok(PreparedComponent { capabilities, sources, .. }) => {
                let record = Arc::clone(&record);
                share.switch(cx, hosted, Loaded { record, capabilities, sources });
                LoadStatus::Loaded
            }
            Err(PreparationError::Denied(reason)) => {
                tracing::error!(deployment, reason, "not hosting an untrusted deployment");
                cx.report_denial(&format!("deployment {deployment}"), reason.clone());
                LoadStatus::Refused(clip(reason))
            }
            Err(PreparationError::Misconfigured(reason)) => {
                tracing::warn!(deployment, reason, "this node's config excludes a deployment");
                LoadStatus::Refused(clip(reason))
            }
            Err(PreparationError::Absent(reason) | PreparationError::NotReady(reason)) => {
                let backoff = (2 * share.backoff).clamp(BACKOFF, BACKOFF_MAX);
                tracing::warn!(deployment, reason, ?backoff, "cannot load a deployment; retrying");
                (share.backoff, share.retry_at) = (backoff, cx.now.mono + backoff);
                LoadStatus::Failed(clip(format!("backing off: {reason}")))
            }
        };
        (share.status, share.report_at) = (Some((record.revision, status)), Time::ZERO);
        self.shares.insert(record.created, share);
    }
}
