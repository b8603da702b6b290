//! The index of paused runs, and the number of runs that each version has.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::{Requirements, TaskId, Time};

use crate::maps::count_down;
use crate::shard::task::Task;

/// The facts that decide which workers resume a paused run. Runs that paused together share them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PausedKind {
    pub(crate) wanted: Arc<Requirements>,
    pub(crate) queue: String,
    /// The version that failed.
    pub(crate) version: Option<String>,
    pub(crate) tried: Vec<Option<String>>,
    /// Whether its handler pauses on failure.
    pub(crate) pauses: bool,
    /// Whether only an operator resumes it.
    pub(crate) until_retry: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Runs {
    /// Each run comes with the time since which it has been failing.
    paused: OrdMap<PausedKind, OrdSet<(Time, TaskId)>>,
    /// Unfinished runs, by their namespace and the version that they are tied to.
    tied: OrdMap<(String, String), u64>,
}

fn paused_key(task: &Task) -> Option<(PausedKind, (Time, TaskId))> {
    if !task.is_paused() {
        return None;
    }

    let run = task.run();
    let kind = PausedKind {
        wanted: Arc::clone(task.wanted()),
        queue: task.spec.queue.clone(),
        version: run.version.clone(),
        tried: run.tried.clone(),
        pauses: run.pauses,
        until_retry: run.until_retry,
    };
    Some((kind, (run.outage.map_or(task.created, |outage| outage.since), task.id)))
}

fn tied_key(task: &Task) -> Option<(String, String)> {
    let version = task.run().tie.as_ref()?;
    task.finished().is_none().then(|| (task.spec.namespace.clone(), version.clone()))
}

impl Runs {
    pub(crate) const fn paused(&self) -> &OrdMap<PausedKind, OrdSet<(Time, TaskId)>> {
        &self.paused
    }

    pub(crate) fn tied_to(&self, namespace: &str, version: &str) -> u64 {
        self.tied.get(&(namespace.to_owned(), version.to_owned())).copied().unwrap_or(0)
    }

    pub(super) fn insert(&mut self, task: &Task) {
        if let Some((kind, run)) = paused_key(task) {
            self.paused.entry(kind).or_default().insert(run);
        }
        if let Some(key) = tied_key(task) {
            *self.tied.entry(key).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some((kind, run)) = paused_key(task)
            && let Some(runs) = self.paused.get_mut(&kind)
        {
            runs.remove(&run);
            if runs.is_empty() {
                self.paused.remove(&kind);
            }
        }
        if let Some(key) = tied_key(task) {
            count_down(&mut self.tied, &key);
        }
    }
}
