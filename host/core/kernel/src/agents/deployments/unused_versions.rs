//! Frees the versions that deployments from source no longer need. The system group's leader does this.
//!
//! A run begins only on a version that some replica has as its newest. So once no replica does, the
//! version can only lose runs. The leader's copies of the shards may lag, so it counts those runs
//! after a read barrier.
//!
//! The exception is a task whose handler only a kept version has. If it arrives just as that version
//! is freed, it is left without a handler, as it would have been a moment later.

use std::time::Duration;

use quorate_ledger::{Deployment, DeploymentCommand, SystemCommand, UnusedVersions};
use quorate_types::{GroupId, Request, Time};

use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::message::{Purpose, Target};

/// The interval between searches while a deployment keeps a version.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Collector {
    /// Absent while no deployment keeps a version.
    search_at: Option<Time>,
    /// The versions that looked unused before the read barrier that is in flight.
    candidates: Option<Vec<UnusedVersions>>,
}

impl Collector {
    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.search_at
    }

    /// Schedules a search, because the deployments may have changed.
    pub(super) fn on_change(&mut self, cx: &Ctx<'_>) {
        if self.search_at.is_none() && keeps_versions(cx) {
            self.search_at = Some(cx.now.mono + SEARCH_INTERVAL);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        let is_due = self.search_at.take_if(|at| *at <= cx.now.mono).is_some();
        if !is_due || !cx.state.leads(GroupId::SYSTEM) {
            return;
        }
        self.on_change(cx);
        if self.candidates.is_some() {
            return;
        }

        let deployments = cx.view.system().deployments();
        let candidates: Vec<_> = deployments.filter_map(|record| unused(cx, record)).collect();
        if !candidates.is_empty() {
            self.candidates = Some(candidates);
            let barrier = Request::ReadBarrier(cx.config.layout.groups().collect());
            let own = Target::Node(cx.config.node);
            cx.request(Purpose::VersionsBarrier, own, barrier, INTERNAL_TIMEOUT);
        }
    }

    pub(super) fn on_barrier(&mut self, cx: &mut Ctx<'_>, has_passed: bool) {
        let candidates = self.candidates.take().unwrap_or_default();
        if !has_passed {
            return;
        }

        for mut candidate in candidates {
            let record = cx.view.system().deployment(&candidate.id);
            let Some(confirmed) = record.and_then(|record| unused(cx, record)) else { continue };
            candidate.digests.retain(|digest| confirmed.digests.contains(digest));
            if !candidate.digests.is_empty() {
                let command = SystemCommand::Deployment(DeploymentCommand::Free(candidate));
                cx.propose(GroupId::SYSTEM, command);
            }
        }
    }
}

fn keeps_versions(cx: &Ctx<'_>) -> bool {
    cx.view.system().deployments().any(|record| !record.kept.is_empty())
}

fn unused(cx: &Ctx<'_>, record: &Deployment) -> Option<UnusedVersions> {
    let digests = cx.view.unused_versions(record);
    if digests.is_empty() {
        return None;
    }
    Some(UnusedVersions { id: record.id.clone(), revision: record.revision, digests })
}
