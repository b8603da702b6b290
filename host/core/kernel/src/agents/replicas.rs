//! The replicas that the ledger places on this node.
//!
//! The node loads a deployment's component once for all its replicas, and reports the result to the
//! log. Each replica is then a hosted agent with an index that is never reused, and follows the
//! same lifecycle as an agent from the config file. A component that fails to load is tried again
//! on this node after a back-off. A replica that runs keeps its version meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{Deployment, PlacementInputs, REPLICA_STOPPED};
use quorate_types::deployment::{DeploymentRequest, DeploymentSpec, LoadStatus, NodeReport};
use quorate_types::plugin::{SignatureStatus, agent_slot};
use quorate_types::text::clipped;
use quorate_types::{CapabilitySet, Incarnation, Index, Request, Time};

use super::{Agents, deployments};
use crate::context::Ctx;
use crate::hosting::{DeploymentLoad, Hosting};
use crate::io::{
    Effect, KernelConfig, LocalAgent, Preparation, PreparationError, PreparedComponent, Ticket,
};
use crate::message::ToCluster;

/// Components being loaded, each of which is held in memory. Other deployments wait their turn.
const LOADS_MAX: usize = 4;
/// The delay after a failed load, which doubles with each failure.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(64);
/// A report that the log does not have after this long is sent again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Less than the ledger keeps, so that the stored report equals the sent one.
const REASON_BYTES_MAX: usize = 500;
/// The time that a stopping replica stays for work that was already on its way.
const STOP_DELAY: Duration = Duration::from_millis(250);
/// The interval at which a stopping replica is checked for work.
const STOP_INTERVAL: Duration = Duration::from_millis(50);

/// A revision of a deployment that the plugin host has ready.
#[derive(Clone, Debug)]
struct Loaded {
    record: Arc<Deployment>,
    capabilities: CapabilitySet,
}

impl Loaded {
    fn agent(&self, number: u32) -> LocalAgent {
        let Deployment { id, plugin, spec, .. } = &*self.record;
        LocalAgent {
            name: id.replica(number),
            namespace: id.namespace.clone(),
            capabilities: spec.capabilities.as_ref().unwrap_or(&self.capabilities).clone(),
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
    /// The log index of each replica's placement, and its agent index, by its number.
    replicas: BTreeMap<u32, (Index, usize)>,
}

#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// By the log index at which the deployment was created.
    shares: BTreeMap<Index, Share>,
    agents: BTreeMap<usize, LocalAgent>,
    added: usize,
    loading: BTreeMap<Ticket, Arc<Deployment>>,
    /// Replicas that get no new work, and the time from which each may stop.
    stopping: BTreeMap<usize, Time>,
    stop_at: Option<Time>,
    /// The state that the replicas were last compared with.
    seen: Option<PlacementInputs>,
    sync_at: Option<Time>,
}

impl Replicas {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.sync_at.into_iter().chain(self.stop_at).min()
    }

    pub(super) fn is_stopping(&self, index: usize) -> bool {
        self.stopping.contains_key(&index)
    }

    fn sync_by(&mut self, at: Time) {
        self.sync_at = Some(self.sync_at.map_or(at, |other| other.min(at)));
    }
}

impl Agents {
    /// The settings of an agent from the config file, or of a replica.
    pub(super) fn local<'a>(
        &'a self,
        config: &'a KernelConfig,
        index: usize,
    ) -> Option<&'a LocalAgent> {
        config.agents.get(index).or_else(|| self.replicas.agents.get(&index))
    }

    /// The slot of each deployed plugin, and whether this node has loaded the latest revision.
    pub(crate) fn deployed_slots(&self, cx: &Ctx<'_>) -> Vec<(String, bool)> {
        let slots = cx.view.system().deployments().filter_map(|record| {
            let loaded = self.replicas.shares.get(&record.created)?.loaded.as_ref();
            let is_current = loaded.is_some_and(|it| it.record.revision == record.revision);
            Some((agent_slot(&record.plugin), is_current))
        });
        slots.collect()
    }

    pub(super) fn tick_replicas(&mut self, cx: &mut Ctx<'_>) {
        let (system, now) = (cx.view.system(), cx.now.mono);
        let is_due = self.replicas.sync_at.take_if(|at| *at <= now).is_some();
        // Placements from before this node's registration are replayed history.
        let is_applied = |own: &Incarnation| {
            system.node(cx.config.node).is_some_and(|node| node.incarnation == *own)
        };
        if let Some(incarnation) = self.node_incarnation.filter(is_applied)
            && (is_due || self.replicas.seen.as_ref().is_none_or(|seen| !seen.are_current(system)))
        {
            self.replicas.seen = Some(system.placement_inputs());
            self.sync_replicas(cx, incarnation);
        }
        if self.replicas.stop_at.take_if(|at| *at <= now).is_some() {
            self.stop_idle_replicas(cx);
        }
    }

    fn sync_replicas(&mut self, cx: &mut Ctx<'_>, incarnation: Incarnation) {
        let own = cx.config.node;
        let mut before = std::mem::take(&mut self.replicas.shares);
        for record in cx.view.system().deployments() {
            if record.replicas.values().any(|replica| replica.node == own) {
                let mut share = before.remove(&record.created).unwrap_or_default();
                self.load(cx, &share, record);
                self.follow_placement(cx, &mut share, record);
                self.report_load(cx, &mut share, record, incarnation);
                self.replicas.shares.insert(record.created, share);
            }
        }
        for (key, share) in before {
            share.replicas.into_values().for_each(|(_, index)| self.remove_replica(cx, index));
            // A load in flight would store its component after the unload.
            if self.replicas.loading.values().all(|record| record.created != key) {
                cx.emit(Effect::Host(Hosting::Unload(key)));
            }
        }
    }

    /// Starts to load the deployment's latest revision, unless that is done or must wait.
    fn load(&mut self, cx: &mut Ctx<'_>, share: &Share, record: &Arc<Deployment>) {
        match share.status.as_ref().filter(|(revision, _status)| *revision == record.revision) {
            Some((_, LoadStatus::Loaded | LoadStatus::Refused(_))) => return,
            Some((_, LoadStatus::Failed(_))) if share.retry_at > cx.now.mono => {
                return self.replicas.sync_by(share.retry_at);
            }
            Some((_, LoadStatus::Failed(_))) | None => {}
        }
        let loading = &mut self.replicas.loading;
        if loading.len() >= LOADS_MAX || loading.values().any(|it| it.created == record.created) {
            return;
        }
        let running = share.replicas.values().flat_map(|(_, index)| self.versions.of(*index));
        let loaded = share.loaded.as_ref().map(|loaded| loaded.record.digest);
        let in_use: BTreeSet<_> = running.chain(loaded).collect();
        let (key, id, spec) = (Some(record.created), record.id.clone(), record.spec.clone());
        let preparation = Preparation {
            slot: agent_slot(&record.plugin),
            in_use,
            ..deployments::preparation(cx, record.digest, DeploymentLoad { key, id, spec })
        };
        let ticket = cx.emit_ticketed(|ticket| Effect::Prepare(ticket, preparation));
        loading.insert(ticket, Arc::clone(record));
    }

    fn follow_placement(&mut self, cx: &mut Ctx<'_>, share: &mut Share, record: &Deployment) {
        let is_gone = |number: &u32, (placed, _index): &mut (Index, usize)| {
            record.replicas.get(number).is_none_or(|replica| replica.placed != *placed)
        };
        for (_number, (_placed, index)) in share.replicas.extract_if(.., is_gone) {
            self.remove_replica(cx, index);
        }
        let (Some(loaded), own, now) = (&share.loaded, cx.config.node, cx.now.mono) else { return };
        for (&number, replica) in record.replicas.iter().filter(|(_, it)| it.node == own) {
            match (share.replicas.get(&number), replica.stopping) {
                (None, None) => {
                    let index = self.add_replica(cx, loaded, number);
                    share.replicas.insert(number, (replica.placed, index));
                }
                (Some((_placed, index)), Some(_)) if self.replicas.agents.contains_key(index) => {
                    self.replicas.stopping.entry(*index).or_insert(now + STOP_DELAY);
                    self.replicas.stop_at.get_or_insert(now + STOP_DELAY);
                }
                (None, Some(_)) | (Some(_), _) => {}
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
        self.replicas.sync_by(share.report_at);
    }

    pub(super) fn on_loaded(
        &mut self,
        cx: &mut Ctx<'_>,
        ticket: Ticket,
        result: Result<PreparedComponent, PreparationError>,
    ) {
        let Some(record) = self.replicas.loading.remove(&ticket) else { return };
        self.replicas.sync_by(cx.now.mono);
        let Some(mut share) = self.replicas.shares.remove(&record.created) else {
            return cx.emit(Effect::Host(Hosting::Unload(record.created)));
        };
        if share.status.as_ref().is_none_or(|(revision, _status)| *revision != record.revision) {
            share.backoff = Duration::ZERO;
        }
        let (deployment, clip) = (&record.id.name, |reason| clipped(reason, REASON_BYTES_MAX));
        let status = match result {
            Ok(PreparedComponent { capabilities, .. }) => {
                self.switch(cx, &mut share, Loaded { record: Arc::clone(&record), capabilities });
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
        self.replicas.shares.insert(record.created, share);
    }

    /// Moves a deployment's replicas to a revision that has been loaded.
    fn switch(&mut self, cx: &mut Ctx<'_>, share: &mut Share, loaded: Loaded) {
        let Some(before) = share.loaded.replace(loaded.clone()) else { return };
        let (old, new) = (&before.record.spec, &loaded.record.spec);
        let hosted = |spec: &DeploymentSpec| {
            (spec.slots, spec.fresh, spec.grants.clone(), spec.http.clone())
        };
        let logged =
            |spec: &DeploymentSpec| (spec.slots, spec.standby_for.clone(), spec.swarms.clone());
        for (&number, &(_placed, index)) in &share.replicas {
            let stays = !self.replicas.is_stopping(index);
            let local = self.replicas.agents.get_mut(&index).filter(|_local| stays);
            let Some(local) = local else { continue };
            *local = loaded.agent(number);
            let capabilities = local.capabilities.clone();
            let previous = self.versions.set(cx.config, index, loaded.record.digest, capabilities);
            if hosted(old) != hosted(new) {
                cx.emit(loaded.hosting(index, number));
            }
            self.hosted.set_slots(index, new.slots);
            // The new revision may fix the crashes, so a suspension ends.
            let was_suspended = self.lifecycle.resume(index);
            if logged(old) != logged(new) || was_suspended {
                self.hosted.unregister(index);
                self.register(cx, index);
            } else if let Some((agent, _incarnation)) = self.hosted.registration(index) {
                self.report_capabilities(cx, index, &previous);
                cx.post(ToCluster::PublishWeight(agent, new.weight));
            }
        }
    }

    fn add_replica(&mut self, cx: &mut Ctx<'_>, loaded: &Loaded, number: u32) -> usize {
        let (index, local) = (cx.config.agents.len() + self.replicas.added, loaded.agent(number));
        self.replicas.added += 1;
        cx.emit(loaded.hosting(index, number));
        self.hosted.add(index, local.slots);
        self.lifecycle.add(index);
        self.versions.set(cx.config, index, loaded.record.digest, local.capabilities.clone());
        self.replicas.agents.insert(index, local);
        self.register(cx, index);
        index
    }

    /// Forgets a replica. Its calls finish, and its tasks end with their leases.
    fn remove_replica(&mut self, cx: &mut Ctx<'_>, index: usize) {
        if self.replicas.agents.remove(&index).is_some() {
            self.replicas.stopping.remove(&index);
            self.hosted.remove(index);
            self.lifecycle.remove(index);
            self.versions.remove(index);
            cx.emit(Effect::Host(Hosting::Remove(index)));
        }
    }

    /// Removes all replicas when the node is fenced. Those that stay placed here are added again.
    pub(super) fn reset_replicas(&mut self, cx: &mut Ctx<'_>) {
        for index in self.replicas.agents.keys().copied().collect::<Vec<_>>() {
            self.remove_replica(cx, index);
        }
        self.replicas.shares.values_mut().for_each(|share| share.replicas.clear());
        self.replicas.seen = None;
    }

    fn stop_idle_replicas(&mut self, cx: &mut Ctx<'_>) {
        let (stopping, now) = (self.replicas.stopping.iter(), cx.now.mono);
        let idle = stopping.filter(|(index, from)| **from <= now && self.hosted.is_idle(**index));
        for index in idle.map(|(index, _from)| *index).collect::<Vec<_>>() {
            // If the stop has overtaken a new registration, the log still has the previous one.
            let previous = || {
                let local = self.replicas.agents.get(&index)?;
                let record = cx.view.system().agent_named(&local.namespace, &local.name)?;
                let is_live = record.spec.node == cx.config.node && record.retired.is_none();
                is_live.then_some((record.id, record.incarnation))
            };
            if let Some((agent, incarnation)) = self.hosted.registration(index).or_else(previous) {
                let reason = REPLICA_STOPPED.to_owned();
                cx.report(Request::Retire { agent, incarnation, reason });
            }
            self.remove_replica(cx, index);
        }
        self.replicas.stop_at = (!self.replicas.stopping.is_empty()).then(|| now + STOP_INTERVAL);
    }
}
