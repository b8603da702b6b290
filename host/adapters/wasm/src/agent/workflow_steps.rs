//! The steps that an attempt has begun and not ended. No I/O.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

struct RunningStep {
    started_ms: u64,
    /// The journal's `seq` at the start.
    began_after: u64,
    /// Whether another step has ended since then, as the winner of a race does.
    is_overtaken: bool,
    /// Writes the note that the step is still running, unless it is dropped first.
    _notice: JoinSet<()>,
}

#[derive(Default)]
pub(super) struct RunningSteps {
    running: BTreeMap<String, RunningStep>,
    /// Whether a step has ended while another was running.
    has_overlapped: bool,
}

impl RunningSteps {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.running.keys()
    }

    /// The name of a running step. There is seldom more than one.
    pub(super) fn any(&self) -> Option<String> {
        self.running.keys().next().cloned()
    }

    pub(super) fn started_ms(&self, name: &str) -> Option<u64> {
        self.running.get(name).map(|step| step.started_ms)
    }

    /// Whether another attempt would neither repeat a step, nor pause at steps that overlapped.
    pub(super) fn can_replay(&self) -> bool {
        self.is_empty() && !self.has_overlapped
    }

    /// A running step that cannot be the loser of a race.
    pub(super) fn forgotten(&self) -> Option<&String> {
        self.running.iter().find(|(_name, step)| !step.is_overtaken).map(|(name, _step)| name)
    }

    pub(super) fn begin(&mut self, name: String, now_ms: u64, seq: u64, notice: JoinSet<()>) {
        let step = RunningStep {
            started_ms: now_ms,
            began_after: seq,
            is_overtaken: false,
            _notice: notice,
        };
        self.running.insert(name, step);
    }

    /// Returns the journal's `seq` at the step's start, if a step of this name was running.
    pub(super) fn end(&mut self, name: &str) -> Option<u64> {
        let ended = self.running.remove(name)?;

        self.has_overlapped |= !self.is_empty();
        self.running.values_mut().for_each(|step| step.is_overtaken = true);
        Some(ended.began_after)
    }
}
