//! Reads of paused runs, and of the versions that runs are tied to.

use std::collections::BTreeMap;

use quorate_types::agent::VersionTie;
use quorate_types::run::RunView;
use quorate_types::{Requirements, TaskId};

use crate::command::Resumption;
use crate::ledger::Ledger;
use crate::shard::Shard;
use crate::shard::streams::stream_of;
use crate::shard::task::Task;
use crate::system::agents::Tag;
use crate::system::records::Agent;

/// A task's version, pause and cancel, unless it has nothing to show.
pub(crate) fn run_view(shard: &Shard, task: &Task) -> Option<Box<RunView>> {
    let mut view = task.run_view(shard.clock());
    if task.finished().is_none() && shard.journals().seq(task.id) > 0 {
        let stream = shard.streams().get(&stream_of(task));
        view.stored_outside_steps = Some(stream.map_or(0, |it| it.stored_outside_steps(task.id)));
    }
    if task.run().has_once && (task.is_paused() || task.finished().is_some()) {
        view.in_doubt = shard.journals().steps_in_doubt(task.id).map(str::to_owned).collect();
    }
    let since = shard.journals().wait(task.id).and_then(|wait| wait.since);
    view.suspended = since.map(|since| shard.clock().display(since));
    (view != RunView::default()).then(|| Box::new(view))
}

/// The versions of a task's code.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunVersions<'a> {
    /// The version of the latest attempt.
    pub attempt: Option<&'a str>,
    /// The version that the run stays with.
    pub tie: Option<&'a VersionTie>,
}

/// Reads of a shard.
impl Ledger {
    /// The versions of a task's code. An unknown task has none.
    pub fn run_versions(&self, task: TaskId) -> RunVersions<'_> {
        let Some(task) = self.shard.task(task) else { return RunVersions::default() };
        RunVersions { attempt: task.run().version.as_deref(), tie: task.wanted().tie.as_deref() }
    }

    /// Whether the shard has a paused run.
    pub fn has_paused_runs(&self) -> bool {
        !self.shard.tasks().runs().paused().is_empty()
    }

    /// The unfinished runs of a namespace that stay with a version.
    pub fn runs_of_version(&self, namespace: &str, version: &str) -> u64 {
        self.shard.tasks().runs().tied_to(namespace, version)
    }

    /// The paused runs that a worker of another version could try. That version must be new to the
    /// run, or the worker must have come up since the run began to fail. Otherwise two failing
    /// versions would pass the run back and forth for ever.
    pub fn resumptions(
        &self,
        system: &Self,
        takes_work: &dyn Fn(&Agent) -> bool,
        limit: usize,
    ) -> Vec<Resumption> {
        let mut found = Vec::new();
        let paused = self.shard.tasks().runs().paused();
        for (kind, runs) in paused.iter().filter(|(kind, _runs)| !kind.until_retry) {
            let handler = |agent: &Agent| {
                let handler = agent.profile.handler(kind.wanted.capabilities.names(), None);
                (handler.version.map(str::to_owned), handler.pauses_runs())
            };
            let others = system.agents_for(&kind.wanted).filter(|agent| {
                let (version, pauses) = handler(agent);
                let is_safe = !kind.pauses || pauses;
                version != kind.version && is_safe && agent.serves(&kind.queue) && takes_work(agent)
            });
            let is_new = |agent: &Agent| !kind.tried.contains(&handler(agent).0);
            let Some(agent) = others.max_by_key(|agent| (is_new(agent), agent.registered)) else {
                continue;
            };

            let came_up = agent.registered.map(|at| self.clock_offset().undo(at));
            let due =
                runs.iter().take_while(|(since, _id)| is_new(agent) || Some(*since) < came_up);
            for task in due.filter_map(|(_since, id)| self.shard.task(*id)) {
                if found.len() == limit {
                    return found;
                }
                let (version, _pauses) = handler(agent);
                found.push(Resumption {
                    task: task.id,
                    attempts: task.progress().attempts,
                    version,
                });
            }
        }
        found
    }

    /// Whether a turn pauses on failure. Before the first attempt, that is so if a worker
    /// of `system` says so. Returns `None` unless the task is unfinished.
    pub fn pauses_on_failure(&self, task: TaskId, system: &Self) -> Option<bool> {
        let task = self.shard.task(task).filter(|task| task.finished().is_none())?;
        if task.progress().attempts > 0 {
            return Some(task.run().pauses);
        }

        let wanted = task.wanted();
        let pauses =
            |agent: &Agent| agent.profile.handler(wanted.capabilities.names(), None).pauses_runs();
        let tags = Tag::all_of(Some(&wanted.namespace), &wanted.capabilities);
        let mut registered = system.find_agents(&tags).peekable();
        if registered.peek().is_some() {
            return Some(registered.any(pauses));
        }

        // In the gap of a deploy, only the records of retired workers are left.
        Some(system.agents().any(|agent| agent.spec.satisfies(wanted) && pauses(agent)))
    }
}

/// Reads of the system group.
impl Ledger {
    /// The version that runs with these requirements stay with, if a worker of it can take them, or
    /// if the cluster has its source. A run that is failing tries a later version instead.
    pub fn held_tie<'a>(
        &'a self,
        wanted: &'a Requirements,
        takes_work: impl Fn(&Agent) -> bool,
    ) -> Option<&'a str> {
        let tie = wanted.tie.as_ref()?;
        let mut tags = Tag::all_of(Some(&wanted.namespace), &wanted.capabilities);
        tags.extend([Tag::Active, Tag::Version(&tie.version)]);

        let is_available = |agent: &Agent| {
            agent.serves(&tie.queue)
                && agent.profile.can_replay(wanted)
                && !self.is_draining(agent)
                && takes_work(agent)
        };
        let is_held = self.find_agents(&tags).any(is_available)
            || self.stores_version(&wanted.namespace, &tie.version);

        is_held.then(|| self.later_version(wanted, tie, is_available).unwrap_or(&tie.version))
    }

    /// The newest version that came up after the one on which a run is failing, and may have a fix.
    fn later_version(
        &self,
        wanted: &Requirements,
        tie: &VersionTie,
        is_available: impl Fn(&Agent) -> bool,
    ) -> Option<&str> {
        tie.tried.as_ref()?;

        // A version counts from its first worker, since an old one can restart during a rollout.
        let mut came_up = BTreeMap::new();
        for agent in self.agents_for(wanted).filter(|agent| is_available(agent)) {
            let handler = agent.profile.handler(wanted.capabilities.names(), None);
            let Some(version) = handler.version else { continue };

            if version == tie.version || handler.pauses_runs() && tie.yields_to(version) {
                let first = came_up.entry(version).or_insert(agent.registered);
                *first = agent.registered.min(*first);
            }
        }

        // A version that is only kept as a deployment's earlier source is older than all of these.
        let tied_since = came_up.remove(tie.version.as_str()).flatten();
        let (version, since) = came_up.into_iter().max_by_key(|(_version, since)| *since)?;
        (since > tied_since).then_some(version)
    }

    /// Whether a deployment from source will run a version again once it has a replica, such as
    /// after a restart. Its nodes skip a version whose publisher is no longer trusted.
    fn stores_version(&self, namespace: &str, version: &str) -> bool {
        let mut deployments = self.deployments().filter(|deployment| {
            deployment.from_source && !deployment.undeployed && deployment.id.namespace == namespace
        });
        deployments.any(|deployment| {
            let skips_version = |agent: &Agent| {
                let sources = &agent.profile.sources;
                sources.first().is_some_and(|newest| newest.digest == deployment.digest)
                    && sources.iter().all(|source| source.name != version)
            };
            let mut digests = deployment.kept.iter().chain([&deployment.digest]);
            digests.any(|digest| digest.short() == version)
                && !self.live_replicas(deployment).into_iter().any(skips_version)
        })
    }
}
