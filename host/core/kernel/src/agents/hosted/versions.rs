//! The component version that each hosted agent runs.
//!
//! An agent's slot is `agent:NAME`, after its plugin. A version that the log puts there is compiled
//! first. New work then starts on it, while work in flight finishes on the version it started on.
//! If the new version drops a capability, work already assigned for it runs on an earlier version.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_types::plugin::agent_slot;
use quorate_types::{CapabilitySet, Digest, Time};

use crate::context::Ctx;
use crate::io::{KernelConfig, PREPARED_CACHE_SIZE, PreparationError};
use crate::message::ToPlugins;

/// The delay after a failed fetch, which doubles with each failure.
const FETCH_BACKOFF: Duration = Duration::from_secs(1);
const FETCH_BACKOFF_MAX: Duration = Duration::from_secs(64);
/// Fewer than the runtime caches, so these are still there. Any other is prepared again first.
const PREPARED_MAX: usize = PREPARED_CACHE_SIZE / 2;

/// Versions by agent index. The all-zero digest is the component in the config file. Replicas have
/// no slot here, because their deployment names their version.
#[derive(Debug, Default)]
pub(crate) struct AgentVersions {
    slots: Vec<String>,
    current: BTreeMap<usize, Digest>,
    /// The capabilities of current versions that came from the log.
    capabilities: BTreeMap<usize, CapabilitySet>,
    /// Earlier versions with capabilities that the current one lacks, oldest first.
    earlier: BTreeMap<usize, Vec<(Digest, CapabilitySet)>>,
    /// Compiled components by slot and digest, oldest first.
    prepared: VecDeque<((String, Digest), CapabilitySet)>,
    /// Components being fetched: the time of the next attempt, and the backoff.
    fetching: BTreeMap<Digest, (Time, Duration)>,
}

impl AgentVersions {
    pub(super) fn new(config: &KernelConfig) -> Self {
        let slots = config.agents.iter().map(|agent| agent_slot(&agent.plugin)).collect();
        Self { slots, ..Self::default() }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.fetching.values().map(|(retry_at, _backoff)| *retry_at).min()
    }

    pub(super) fn current(&self, index: usize) -> Digest {
        self.current.get(&index).copied().unwrap_or_default()
    }

    pub(super) fn desired(&self, cx: &Ctx<'_>, index: usize) -> Digest {
        let (Some(slot), Some(local)) = (self.slots.get(index), cx.config.agents.get(index)) else {
            return self.current(index);
        };
        let applied = cx.view.policy(slot).map_or_else(Digest::default, |policy| policy.digest);
        let Some(version) = local.release.filter(|_version| applied == Digest::default()) else {
            return applied;
        };
        // An agent keeps running if its release is removed from the registry.
        let release = cx.view.system().release(&local.plugin, version);
        release.map_or_else(|| self.current(index), |release| release.digest)
    }

    /// Each agent's slot, and whether the agent runs the version that the log has there.
    pub(crate) fn slot_status(&self, cx: &Ctx<'_>) -> Vec<(String, bool)> {
        let is_current = |index| self.desired(cx, index) == self.current(index);
        self.slots.iter().cloned().zip((0..).map(is_current)).collect()
    }

    /// The current and earlier versions of the agents in a slot.
    pub(crate) fn in_use(&self, slot: &str) -> impl Iterator<Item = Digest> {
        let agents = self.slots.iter().enumerate().filter(move |(_, other)| *other == slot);
        agents.flat_map(|(index, _slot)| self.of(index))
    }

    /// The current and earlier versions of one agent.
    pub(in crate::agents) fn of(&self, index: usize) -> impl Iterator<Item = Digest> {
        let earlier = self.earlier.get(&index).into_iter().flatten();
        earlier.map(|(digest, _)| *digest).chain([self.current(index)])
    }

    pub(super) fn capabilities(&self, config: &KernelConfig, index: usize) -> CapabilitySet {
        let local = config.agents.get(index);
        let is_fixed = local.is_some_and(|local| local.fixed_capabilities);
        let declared = self.capabilities.get(&index).filter(|_| !is_fixed);
        declared.or(local.map(|local| &local.capabilities)).cloned().unwrap_or_default()
    }

    /// The newest version of an agent that has a capability.
    pub(crate) fn for_capability(
        &self,
        config: &KernelConfig,
        index: usize,
        name: Option<&String>,
    ) -> Digest {
        let (Some(earlier), Some(name)) = (self.earlier.get(&index), name) else {
            return self.current(index);
        };
        let has = |capabilities: &CapabilitySet| capabilities.names().contains(name);
        let found = earlier.iter().rfind(|(_digest, capabilities)| has(capabilities));
        let found = found.filter(|_| !has(&self.capabilities(config, index)));
        found.map_or_else(|| self.current(index), |(digest, _)| *digest)
    }

    pub(in crate::agents) fn add_prepared(
        &mut self,
        key: (String, Digest),
        capabilities: CapabilitySet,
    ) {
        self.fetching.remove(&key.1);
        self.prepared.retain(|(other, _)| *other != key);
        self.prepared.push_back((key, capabilities));
        if self.prepared.len() > PREPARED_MAX {
            self.prepared.pop_front();
        }
    }

    /// Makes `version` current and returns the previous capabilities, if it is prepared.
    pub(super) fn switch(
        &mut self,
        config: &KernelConfig,
        index: usize,
        version: Digest,
    ) -> Option<CapabilitySet> {
        if version == Digest::default() {
            return Some(self.set(config, index, version, CapabilitySet::default()));
        }
        let key = (self.slots.get(index)?.clone(), version);
        let (_key, capabilities) = self.prepared.iter().find(|(other, _)| *other == key)?;
        Some(self.set(config, index, version, capabilities.clone()))
    }

    /// Makes a version with these capabilities current, and returns the previous capabilities.
    pub(super) fn set(
        &mut self,
        config: &KernelConfig,
        index: usize,
        version: Digest,
        capabilities: CapabilitySet,
    ) -> CapabilitySet {
        let previous = (self.current(index), self.capabilities(config, index));
        if version == Digest::default() {
            self.capabilities.remove(&index);
        } else {
            self.capabilities.insert(index, capabilities);
        }
        self.current.insert(index, version);
        let current = self.capabilities(config, index);
        let earlier = self.earlier.entry(index).or_default();
        earlier.push(previous.clone());
        earlier
            .retain(|(digest, capabilities)| *digest != version && !current.covers(capabilities));
        earlier.drain(..earlier.len().saturating_sub(PREPARED_MAX));
        previous.1
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.current.remove(&index);
        self.capabilities.remove(&index);
        self.earlier.remove(&index);
    }

    /// Starts to fetch a version, unless a fetch is in flight or backing off.
    pub(super) fn fetch(&mut self, cx: &mut Ctx<'_>, index: usize, version: Digest) {
        let (retry_at, _) = self.fetching.entry(version).or_insert((Time::ZERO, FETCH_BACKOFF));
        if *retry_at <= cx.now.mono {
            // Retry eventually even if the result never arrives.
            *retry_at = cx.now.mono + FETCH_BACKOFF_MAX;
            let slot = self.slots.get(index).cloned().unwrap_or_default();
            cx.post(ToPlugins::FetchAgent(slot, version));
        }
    }

    pub(in crate::agents) fn on_fetch_failed(
        &mut self,
        cx: &Ctx<'_>,
        version: Digest,
        error: &PreparationError,
    ) {
        let backoff = self.fetching.get(&version).map_or(FETCH_BACKOFF, |(_at, backoff)| *backoff);
        tracing::warn!(version = %version.short(), %error, ?backoff, "cannot load an agent version; retrying");
        self.fetching.insert(version, (cx.now.mono + backoff, FETCH_BACKOFF_MAX.min(2 * backoff)));
    }

    pub(super) fn cancel_obsolete_fetches(&mut self, cx: &Ctx<'_>) {
        if !self.fetching.is_empty() {
            let desired: BTreeSet<_> =
                (0..self.slots.len()).map(|at| self.desired(cx, at)).collect();
            self.fetching.retain(|digest, _| desired.contains(digest));
        }
    }
}
