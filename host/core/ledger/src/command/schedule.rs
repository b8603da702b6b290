//! The bodies of the commands that change schedules.

use serde::{Deserialize, Serialize};

use quorate_types::queue::ScopedName;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::{Index, Time};

/// A change to a shard's schedules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleCommand {
    /// Adds a schedule, unless it exists with the same definition.
    Add(Box<ScheduleSpec>),
    /// Pauses a schedule, or with `false` resumes it from now on.
    SetPaused(ScopedName, bool),
    /// Removes a schedule.
    Remove(ScopedName),
    /// Takes independent steps. Returns `Outcome::Submitted`, for the steps that submit a task.
    Advance(Vec<ScheduleStep>),
    /// Replaces the definition of an existing schedule, and keeps its counters and its last task.
    Replace(Box<ScheduleSpec>),
}

/// The leader's decision for a schedule that is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleStep {
    /// The schedule.
    pub schedule: ScopedName,
    /// The revision that the leader read. The step is ignored at any other.
    pub revision: Index,
    /// The firing to submit: its time, and the same in RFC 3339 for the task's label.
    pub firing: Option<(Time, String)>,
    /// The latest firing that this step skips.
    pub missed: Option<Time>,
    /// The following firing, if there is one.
    pub next: Option<Time>,
    /// Whether to remember the firings before the skipped ones, in case the clock has jumped and
    /// comes back. Requires feature level 17.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closes_period: bool,
    /// Whether the schedule's overlap rule applies. An older node may have stored the rule as a mere
    /// label, so this requires feature level 21.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub applies_overlap: bool,
    /// Whether a task that the firing cancels gets to compensate. Requires feature level 28.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compensates: bool,
}
