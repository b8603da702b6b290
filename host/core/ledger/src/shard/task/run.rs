//! The part of a task's record that feature level 27 adds: its version, its way to a pause, and its
//! graceful cancel.
//!
//! A handler that *pauses on failure* is retried for ten minutes, and then its run is paused instead
//! of becoming a dead letter. A run is *tied* to the version that last extended its journal.

use std::ops::Not;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_types::Time;
use quorate_types::run::{CancelOutcome, CancelView, FailingStep, PAUSE_AFTER_MS, RunView};

use super::{Phase, Task};
use crate::clock::CivilClock;
use crate::set_hash::{Canonical, HashWriter, canonical};

/// The versions that a paused run remembers. With more of them up at once, it keeps trying them.
const TRIED_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RunState {
    /// The version of the latest attempt's worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    /// Whether the handler of any attempt was one that pauses on failure.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) pauses: bool,
    /// The version that the run stays with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tie: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outage: Option<Outage>,
    /// The versions that the run has paused at or was resumed for, since it last made progress.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tried: Vec<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failing: Option<Failing>,
    /// Whether the task has failed permanently. Recorded only for a parent that pauses on failure.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) is_permanent: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cancel: Option<Cancel>,
    /// The part of its delay that a test has skipped. The specification keeps its `not_before`,
    /// because a repeated idempotency key is compared with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) skipped_micros: Option<u64>,
}

/// A series of failed attempts without progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Outage {
    /// The start of the first of them.
    pub(crate) since: Time,
    /// The time from which a failure pauses the run.
    pub(crate) pause_at: Time,
}

/// The step that failed last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Failing {
    pub(crate) step: String,
    error: String,
    /// The attempt that reported it.
    attempt: u32,
    /// The failed tries of the attempts before that one, and of that one.
    tries: (u32, u32),
}

/// A graceful cancel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cancel {
    pub(crate) is_stop: bool,
    /// The attempts that began before the cancel.
    attempts: u32,
    pub(crate) has_interrupted: bool,
    /// Absent for the outcomes that the task's state implies.
    outcome: Option<CancelOutcome>,
}

canonical!(RunState {
    version,
    pauses,
    tie,
    outage,
    tried,
    failing,
    is_permanent,
    cancel,
    skipped_micros
});
canonical!(Outage { since, pause_at });
canonical!(Failing { step, error, attempt, tries });
canonical!(Cancel { is_stop, attempts, has_interrupted, outcome });

impl Canonical for CancelOutcome {
    fn write(&self, out: &mut HashWriter) {
        self.name().write(out);
    }
}

static NO_RUN: RunState = RunState {
    version: None,
    pauses: false,
    tie: None,
    outage: None,
    tried: Vec::new(),
    failing: None,
    is_permanent: false,
    cancel: None,
    skipped_micros: None,
};

impl RunState {
    fn note_tried(&mut self, version: Option<String>) {
        if self.tried.contains(&version) {
            return;
        }
        if self.tried.len() == TRIED_MAX {
            self.tried.remove(0);
        }
        self.tried.push(version);
    }
}

/// Versions and pauses.
impl Task {
    pub(crate) fn run(&self) -> &RunState {
        self.recovery().run.as_deref().unwrap_or(&NO_RUN)
    }

    /// Changes the run's state. A record that has nothing to say keeps the form of older levels.
    pub(crate) fn update_run(&mut self, change: impl FnOnce(&mut RunState)) {
        let mut run = self.run().clone();
        change(&mut run);
        if run == *self.run() {
            return;
        }

        let is_retied = run.tie != self.run().tie;
        self.recovery_mut().run = (run != NO_RUN).then(|| Box::new(run));
        if is_retied {
            self.derive_wanted();
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.progress().stage, Phase::Paused { .. })
    }

    /// Whether time limits the task's failures, instead of their number.
    pub(crate) fn outlasts_failures(&self) -> bool {
        self.run().pauses && !self.recovery().counts_lost
    }

    pub(crate) fn has_attempts_left(&self) -> bool {
        self.outlasts_failures() || self.spent() < self.spec.retry.attempts_max
    }

    /// Notes that the latest attempt has failed. Returns whether such failures have lasted too long.
    pub(crate) fn note_outage(&mut self, now: Time) -> bool {
        let since = self.progress().decisions.last().map_or(now, |decision| decision.at);
        let first = Outage { since, pause_at: now + Duration::from_millis(PAUSE_AFTER_MS) };
        let outage = self.run().outage.unwrap_or(first);

        self.update_run(|run| run.outage = Some(outage));
        outage.pause_at <= now
    }

    /// Prepares the record for [`Phase::Paused`].
    pub(crate) fn note_pause(&mut self, now: Time) {
        self.note_outage(now);
        self.update_run(|run| {
            run.tie = None;
            run.note_tried(run.version.clone());
        });
    }

    /// Sends a paused run to the workers of another version.
    pub(crate) fn note_resumption(&mut self, version: Option<String>) {
        self.update_run(|run| {
            run.note_tried(version.clone());
            run.tie = version;
        });
    }

    /// Records that `tries` tries of a step have failed in the current attempt.
    pub(crate) fn note_failing(&mut self, step: &str, tries: u32, error: String) {
        let attempt = self.progress().attempts;
        let earlier = match &self.run().failing {
            Some(known) if known.step == step && known.attempt == attempt => known.tries.0,
            Some(known) if known.step == step => known.tries.0.saturating_add(known.tries.1),
            Some(_) | None => 0,
        };

        let failing = Failing { step: step.to_owned(), error, attempt, tries: (earlier, tries) };
        self.update_run(|run| run.failing = Some(failing));
    }
}

/// Cancels.
impl Task {
    pub(crate) fn is_stopped(&self) -> bool {
        self.run().cancel.is_some_and(|cancel| cancel.is_stop)
    }

    pub(crate) fn begin_cancel(&mut self, is_stop: bool) {
        let attempts = self.progress().attempts;
        let new = Cancel { is_stop, attempts, has_interrupted: false, outcome: None };
        self.update_run(|run| run.cancel.get_or_insert(new).is_stop |= is_stop);
    }

    /// Whether the latest attempt began before a cancel, and may not have learned of it.
    pub(crate) fn has_missed_cancel(&self) -> bool {
        let attempts = self.progress().attempts;
        self.run().cancel.is_some_and(|it| !it.has_interrupted && it.attempts == attempts)
    }

    /// Whether the task was stopped before its start, and has not had a worker for `grace` yet.
    pub(crate) fn is_stopped_unstarted(&self, now: Time, grace: Duration) -> bool {
        let progress = self.progress();
        let is_unstarted = match progress.decisions.last() {
            Some(first) => progress.attempts == 1 && now < first.at + grace,
            None => true,
        };
        is_unstarted && self.run().cancel.is_some_and(|it| it.is_stop && it.attempts == 0)
    }

    /// Whether the latest attempt knew of a stop from its start, and never got to the interruption.
    pub(crate) fn has_failed_to_stop(&self) -> bool {
        let attempts = self.progress().attempts;
        self.run()
            .cancel
            .is_some_and(|it| it.is_stop && !it.has_interrupted && it.attempts < attempts)
    }

    pub(crate) fn end_cancel(&mut self, outcome: CancelOutcome) {
        self.update_run(|run| run.cancel.iter_mut().for_each(|it| it.outcome = Some(outcome)));
    }
}

impl Task {
    pub(crate) fn run_view(&self, clock: &CivilClock) -> RunView {
        let run = self.run();
        let mut view = RunView::default();
        view.version.clone_from(&run.version);
        view.pauses = run.pauses;
        if let Phase::Paused { at } = self.progress().stage {
            view.paused = Some(clock.display(at));
        }

        if let Some(Failing { step, error, tries, .. }) = &run.failing
            && self.result().is_none()
        {
            let tries = tries.0.saturating_add(tries.1);
            view.failing = Some(FailingStep::new(step.clone(), tries, error.clone()));
        }

        if let Some(Cancel { is_stop, outcome, .. }) = run.cancel {
            let implied = match self.result() {
                Some(_result) => Some(CancelOutcome::Completed),
                None => self.finished().map(|_at| CancelOutcome::Aborted),
            };
            let cancel = view.cancel.insert(CancelView::default());
            cancel.stop = is_stop;
            cancel.outcome = outcome.or(implied);
        }
        view
    }
}
