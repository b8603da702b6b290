//! The part of a task's record that has its version and its way to a pause.
//!
//! A handler that *pauses on failure* is retried for ten minutes, and then its run is paused instead
//! of becoming a dead letter. A run is *tied* to the version that last extended its journal.

use std::ops::Not;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_types::Time;
use quorate_types::agent::VersionTie;
use quorate_types::run::{FailingStep, PAUSE_AFTER_MS, RunView};

use super::cancel::Cancel;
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
    /// Whether the run pauses on failure. Once set, this stays.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) pauses: bool,
    /// Whether the latest attempt sets `pauses` with its first step, child or wait.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) pauses_once_begun: bool,
    /// Whether the latest attempt's worker checks its replays for divergence.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) checks_replay: bool,
    /// Whether the latest attempt has paused the run until an operator retries it.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) until_retry: bool,
    /// Whether the run has started a step that may run only once. Once set, this stays.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) has_once: bool,
    /// The same for its descendants.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) has_once_below: bool,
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

canonical!(Outage { since, pause_at });
canonical!(Failing { step, error, attempt, tries });

impl Canonical for RunState {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            version,
            pauses,
            pauses_once_begun,
            checks_replay,
            until_retry,
            has_once,
            has_once_below,
            tie,
            outage,
            tried,
            failing,
            is_permanent,
            cancel,
            skipped_micros,
        } = self;
        version.write(out);
        pauses.write(out);
        tie.write(out);
        outage.write(out);
        tried.write(out);
        failing.write(out);
        is_permanent.write(out);
        cancel.write(out);
        skipped_micros.write(out);

        // Without these, the digest matches that of older feature levels.
        if *pauses_once_begun || *checks_replay || *until_retry {
            (*pauses_once_begun, *checks_replay, *until_retry).write(out);
        }
        if *has_once || *has_once_below {
            (*has_once, *has_once_below).write(out);
        }
    }
}

static NO_RUN: RunState = RunState {
    version: None,
    pauses: false,
    pauses_once_begun: false,
    checks_replay: false,
    until_retry: false,
    has_once: false,
    has_once_below: false,
    tie: None,
    outage: None,
    tried: Vec::new(),
    failing: None,
    is_permanent: false,
    cancel: None,
    skipped_micros: None,
};

impl RunState {
    /// Whether the latest attempt began at feature level 28 or later. The commands that write to a
    /// journal or end an attempt are older, so the run's record chooses their rules.
    pub(crate) const fn has_safe_defaults(&self) -> bool {
        self.pauses_once_begun || self.checks_replay
    }

    /// Whether the run tries later versions than the one that it is tied to.
    const fn seeks_fix(&self) -> bool {
        self.has_safe_defaults() && (self.outage.is_some() || self.failing.is_some())
    }

    pub(super) fn version_tie(&self, queue: &str) -> Option<VersionTie> {
        let version = self.tie.clone()?;
        let tried = self.seeks_fix().then(|| self.tried.iter().flatten().cloned().collect());
        Some(VersionTie { version, queue: queue.to_owned(), tried })
    }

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

        let before = self.run();
        let needs_other_agents = run.tie != before.tie
            || run.has_once != before.has_once
            || run.seeks_fix() != before.seeks_fix()
            || run.tried != before.tried;
        self.recovery_mut().run = (run != NO_RUN).then(|| Box::new(run));
        if needs_other_agents {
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

    /// Sends a failing run back to the version that it is tied to, if its latest attempt was the
    /// first that a later version could not continue. Returns whether it did.
    pub(crate) fn return_to_tie(&mut self) -> bool {
        let RunState { version, tie, tried, .. } = self.run();
        let was_trial = self.run().seeks_fix()
            && tie.is_some()
            && version.is_some()
            && version != tie
            && !tried.contains(version);

        if was_trial {
            self.update_run(|run| run.note_tried(run.version.clone()));
        }
        was_trial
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

impl Task {
    pub(crate) fn run_view(&self, clock: &CivilClock) -> RunView {
        let run = self.run();
        let mut view = RunView::default();
        view.version.clone_from(&run.version);
        view.pauses = run.pauses;
        if let Phase::Paused { at } = self.progress().stage {
            view.paused = Some(clock.display(at));
            view.until_retry = run.until_retry;
        }

        if let Some(Failing { step, error, tries, .. }) = &run.failing
            && self.result().is_none()
        {
            let tries = tries.0.saturating_add(tries.1);
            view.failing = Some(FailingStep::new(step.clone(), tries, error.clone()));
        }

        view.cancel = self.cancel_view();
        view
    }
}
