//! The attempts of one version that wait for an instance. Each holds a slot, which bounds them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::span::SpanContext;
use quorate_types::view::LeaseGrant;
use quorate_types::{TaskId, TraceId};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::Assigned;
use crate::agent::node::work::{AgentFault, Work};

/// Names the work that an attempt has in common with its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::agent) enum Subject {
    Task(TaskId),
    Call(TraceId),
}

impl Subject {
    pub(in crate::agent) const fn task(self) -> Option<TaskId> {
        match self {
            Self::Task(task) => Some(task),
            Self::Call(_trace) => None,
        }
    }
}

pub(in crate::agent) struct Waiting {
    pub(in crate::agent) work: Work,
    /// Absent for a call.
    pub(in crate::agent) lease: Option<LeaseGrant>,
    /// The span of the attempt. Absent if the node exports no traces.
    pub(in crate::agent) context: Option<SpanContext>,
    pub(in crate::agent) taken: oneshot::Sender<Result<Assigned, AgentFault>>,
    pub(in crate::agent) queued_at: Instant,
}

impl Waiting {
    pub(in crate::agent) fn subject(&self) -> Subject {
        let task = self.lease.as_ref().map(|grant| grant.lease.task);
        task.map_or(Subject::Call(self.work.trace), Subject::Task)
    }

    /// Whether one of these capabilities may serve it.
    fn is_for_any(&self, capabilities: &BTreeSet<String>) -> bool {
        if self.work.capability.is_empty() {
            return !capabilities.is_empty();
        }

        let mut further = self.lease.iter().flat_map(|grant| &grant.spec.capabilities);
        capabilities.contains(&self.work.capability)
            || further.any(|name| capabilities.contains(name))
    }
}

/// Whether an attempt may share an instance. The queue has a line for each case.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::agent) enum Line {
    Shared,
    /// The handler or the deployment asks for an instance for each attempt.
    Isolated,
    /// The attempt runs alone, because an earlier one may have crashed an instance.
    Suspect,
}

#[derive(Default)]
pub(in crate::agent) struct Queue {
    lines: Mutex<Lines>,
    has_arrival: Notify,
}

#[derive(Default)]
struct Lines {
    shared: VecDeque<Waiting>,
    isolated: VecDeque<Waiting>,
    suspects: VecDeque<Waiting>,
    /// The isolated capabilities, which are unknown until the first instance has loaded the code.
    capabilities: Option<BTreeSet<String>>,
    /// The last time at which an instance has taken from `shared`.
    taken_at: Option<Instant>,
}

impl Lines {
    const fn get(&mut self, line: Line) -> &mut VecDeque<Waiting> {
        match line {
            Line::Shared => &mut self.shared,
            Line::Isolated => &mut self.isolated,
            Line::Suspect => &mut self.suspects,
        }
    }

    fn push(&mut self, waiting: Waiting, line: Line) {
        let is_isolated = self.capabilities.as_ref().is_some_and(|names| waiting.is_for_any(names));
        let line = if line == Line::Shared && is_isolated { Line::Isolated } else { line };
        self.get(line).push_back(waiting);
    }
}

impl Queue {
    pub(in crate::agent) fn push(&self, waiting: Waiting, line: Line) {
        self.lines.lock().push(waiting, line);
        self.has_arrival.notify_waiters();
    }

    /// Learns which capabilities need an instance for each attempt.
    pub(in crate::agent) fn isolate(&self, capabilities: &BTreeSet<String>) {
        let mut lines = self.lines.lock();
        if lines.capabilities.is_some() {
            return;
        }

        lines.capabilities = Some(capabilities.clone());
        for waiting in std::mem::take(&mut lines.shared) {
            lines.push(waiting, Line::Shared);
        }
    }

    pub(in crate::agent) fn remove_cancelled(&self) {
        let mut lines = self.lines.lock();
        for line in [Line::Shared, Line::Isolated, Line::Suspect] {
            lines.get(line).retain(|waiting| !waiting.taken.is_closed());
        }
    }

    /// Takes the attempt that has waited longest. With `prefers_shared`, the attempts that may share an
    /// instance go first, since one instance then serves them all.
    pub(in crate::agent) fn take_next(&self, prefers_shared: bool) -> Option<(Waiting, Line)> {
        let mut lines = self.lines.lock();
        let heads = [Line::Shared, Line::Isolated, Line::Suspect].into_iter().filter_map(|line| {
            let is_preferred = prefers_shared && line == Line::Shared;
            Some((line, (!is_preferred, lines.get(line).front()?.queued_at)))
        });
        let (line, _rank) = heads.min_by_key(|(_line, rank)| *rank)?;

        if line == Line::Shared {
            lines.taken_at = Some(Instant::now());
        }
        Some((lines.get(line).pop_front()?, line))
    }

    pub(super) fn take_shared(&self, count_max: usize) -> Vec<Waiting> {
        let mut lines = self.lines.lock();
        let count = lines.shared.len().min(count_max);
        if count > 0 {
            lines.taken_at = Some(Instant::now());
        }
        lines.shared.drain(..count).collect()
    }

    /// Waits until there is an attempt that may share an instance.
    pub(super) async fn has_shared(&self) {
        loop {
            let arrival = self.has_arrival.notified();
            if !self.lines.lock().shared.is_empty() {
                return;
            }
            arrival.await;
        }
    }

    pub(in crate::agent) fn count(&self, line: Line) -> usize {
        self.lines.lock().get(line).len()
    }

    /// The time for which attempts that may share an instance have waited, without any being taken.
    pub(in crate::agent) fn stalled_for(&self) -> Option<Duration> {
        let lines = self.lines.lock();
        let queued_at = lines.shared.front()?.queued_at;
        Some(lines.taken_at.map_or(queued_at, |taken_at| taken_at.max(queued_at)).elapsed())
    }
}
