//! The table of hosted agents: each one's registration, work in flight and load statistics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::{AgentId, Incarnation, LoadSample, Time};

use crate::agents::calls::{Budget, RunTime};

#[derive(Debug, Default)]
struct HostedAgent {
    slots: u32,
    registration: Option<(AgentId, Incarnation)>,
    calls: u32,
    tasks: u32,
    latency_us: u64,
    success_ppm: u32,
    call_time: RunTime,
    published: Option<LoadSample>,
}

impl HostedAgent {
    /// Updates the moving averages, in which a new sample weighs 1/8.
    fn record(&mut self, took: Duration, ok: bool) {
        let took = quorate_types::time::micros(took);
        self.latency_us = if self.latency_us == 0 {
            took
        } else {
            self.latency_us - self.latency_us / 8 + took / 8
        };
        self.success_ppm = self.success_ppm - self.success_ppm / 8 + if ok { 125_000 } else { 0 };
    }

    fn load(&self) -> LoadSample {
        let in_flight = self.tasks + self.calls;
        LoadSample {
            in_flight,
            load: 10 * in_flight / self.slots.max(1),
            latency_us: self.latency_us,
            success_ppm: self.success_ppm.min(1_000_000),
        }
    }
}

/// Hosted agents by their index: those of `KernelConfig::agents`, and then replicas.
#[derive(Debug, Default)]
pub(super) struct AgentTable {
    table: BTreeMap<usize, HostedAgent>,
    by_agent: BTreeMap<AgentId, usize>,
    /// Agents whose load may differ from the published sample.
    changed: BTreeSet<usize>,
}

impl AgentTable {
    pub(super) fn add(&mut self, index: usize, slots: u32) {
        let idle = HostedAgent { slots, success_ppm: 1_000_000, ..HostedAgent::default() };
        self.table.insert(index, idle);
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.unregister(index);
        self.table.remove(&index);
    }

    pub(super) fn set_slots(&mut self, index: usize, slots: u32) {
        self.update(index, |hosted| hosted.slots = slots);
    }

    pub(super) fn is_idle(&self, index: usize) -> bool {
        self.table.get(&index).is_none_or(|hosted| hosted.calls + hosted.tasks == 0)
    }

    pub(super) fn register(&mut self, index: usize, agent: AgentId, incarnation: Incarnation) {
        let Some(hosted) = self.table.get_mut(&index) else { return };
        hosted.registration = Some((agent, incarnation));
        hosted.published = None;
        self.by_agent.insert(agent, index);
        self.changed.insert(index);
    }

    pub(super) fn unregister_all(&mut self) {
        self.by_agent.clear();
        self.table.values_mut().for_each(|hosted| hosted.registration = None);
    }

    pub(super) fn unregister(&mut self, index: usize) -> Option<(AgentId, Incarnation)> {
        let ended = self.table.get_mut(&index)?.registration.take()?;
        self.by_agent.remove(&ended.0);
        Some(ended)
    }

    pub(super) fn registration(&self, index: usize) -> Option<(AgentId, Incarnation)> {
        self.table.get(&index)?.registration
    }

    pub(super) fn is_registered(&self, index: usize) -> bool {
        self.registration(index).is_some()
    }

    pub(super) fn registered(&self) -> Vec<(usize, (AgentId, Incarnation))> {
        let all = self.table.iter();
        all.filter_map(|(index, hosted)| Some((*index, hosted.registration?))).collect()
    }

    /// The index of an agent that is registered, in any incarnation.
    pub(super) fn find(&self, agent: AgentId) -> Option<usize> {
        self.by_agent.get(&agent).copied()
    }

    pub(super) fn index_of(&self, agent: AgentId, incarnation: Incarnation) -> Option<usize> {
        let index = self.find(agent)?;
        (self.registration(index) == Some((agent, incarnation))).then_some(index)
    }

    pub(super) fn with_tasks(&self) -> Vec<(AgentId, Incarnation)> {
        let busy = self.table.values().filter(|hosted| hosted.tasks > 0);
        busy.filter_map(|hosted| hosted.registration).collect()
    }

    /// Whether the agent is likely to finish a new call in time.
    pub(super) fn can_finish(&self, index: usize, now: Time, budget: Budget) -> bool {
        self.table.get(&index).is_some_and(|hosted| {
            let (calls, slots) = (hosted.calls as usize, hosted.slots.max(1) as usize);
            hosted.call_time.can_finish(now, budget, calls, slots)
                && self.wait_max(index, now, budget).is_none_or(|time| !time.is_zero())
        })
    }

    /// The longest wait of a new call for a slot, or `None` if a slot is free.
    pub(super) fn wait_max(&self, index: usize, now: Time, budget: Budget) -> Option<Duration> {
        let hosted = self.table.get(&index)?;
        let is_full = hosted.calls + hosted.tasks >= hosted.slots.max(1);
        is_full.then(|| hosted.call_time.fixed_wait_max(now, budget))
    }

    pub(super) fn call_time(&mut self, index: usize) -> Option<&mut RunTime> {
        self.table.get_mut(&index).map(|hosted| &mut hosted.call_time)
    }

    /// Counts a call unless every slot already has one running and `queued` waiting.
    pub(super) fn admit_call(
        &mut self,
        index: usize,
        queued: u32,
        may_exceed: impl FnOnce(usize) -> bool,
    ) -> bool {
        self.table.get_mut(&index).is_some_and(|hosted| {
            let limit = hosted.slots.max(1) * (1 + queued);
            let admitted = hosted.calls < limit || may_exceed(limit as usize);
            hosted.calls += u32::from(admitted);
            self.changed.insert(index);
            admitted
        })
    }

    pub(super) fn remove_call(&mut self, index: usize) {
        self.update(index, |hosted| hosted.calls -= 1);
    }

    pub(super) fn add_task(&mut self, index: usize) {
        self.update(index, |hosted| hosted.tasks += 1);
    }

    pub(super) fn remove_task(&mut self, index: usize) {
        self.update(index, |hosted| hosted.tasks -= 1);
    }

    pub(super) fn record(&mut self, index: usize, took: Duration, ok: bool) {
        self.update(index, |hosted| hosted.record(took, ok));
    }

    fn update(&mut self, index: usize, change: impl FnOnce(&mut HostedAgent)) {
        if let Some(hosted) = self.table.get_mut(&index) {
            change(hosted);
            self.changed.insert(index);
        }
    }

    pub(super) fn take_load_changes(&mut self) -> Vec<(AgentId, LoadSample)> {
        let mut changes = Vec::new();
        for index in std::mem::take(&mut self.changed) {
            let Some(hosted) = self.table.get_mut(&index) else { continue };
            let Some((agent, _incarnation)) = hosted.registration else { continue };
            let load = hosted.load();
            if hosted.published.replace(load) != Some(load) {
                changes.push((agent, load));
            }
        }
        changes
    }
}
