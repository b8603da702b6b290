//! A schedule's definition and its state.
//!
//! Logs and snapshots have the overlap rule among the labels of the schedule's task, and their
//! digests cover it there. It is therefore encoded as that label.

use schemars::JsonSchema;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{LABEL_OVERLAP, Overlap, TIME_ZONE_DEFAULT};
use crate::cron;
use crate::id::TaskId;
use crate::queue::ScopedName;
use crate::task::TaskSpec;
use crate::time::Time;

/// The definition of a schedule, which is in the namespace of its task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct ScheduleSpec {
    /// The schedule's name: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// A cron expression of five fields, or of six with the seconds first, or `@every 90m`.
    pub cron: String,
    /// The IANA name of the time zone in which `cron` is read.
    pub time_zone: String,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The task to submit. It may have no start time, deadline or idempotency key.
    pub task: TaskSpec,
    /// Whether attempts lost with a worker count against the task's `retry.attempts_max`.
    pub counts_lost: bool,
    /// The treatment of a firing while the previous task is unfinished.
    #[serde(skip)]
    pub overlap: Overlap,
}

impl ScheduleSpec {
    /// Defines an active schedule in UTC. A label of the task may give the overlap rule.
    pub fn new(name: impl Into<String>, cron: impl Into<String>, mut task: TaskSpec) -> Self {
        let overlap = take_overlap(&mut task);
        Self {
            name: name.into(),
            cron: cron.into(),
            time_zone: TIME_ZONE_DEFAULT.to_owned(),
            paused: false,
            task,
            counts_lost: false,
            overlap,
        }
    }

    /// Sets the overlap rule.
    #[must_use]
    pub fn with_overlap(mut self, overlap: Overlap) -> Self {
        self.task.labels.remove(LABEL_OVERLAP);
        Self { overlap, ..self }
    }

    /// The schedule's name with its namespace.
    pub fn id(&self) -> ScopedName {
        ScopedName::new(&self.task.namespace, &self.name)
    }

    /// The ways in which a valid schedule may not fire when its author intended.
    pub fn warnings(&self) -> Vec<String> {
        cron::warnings(&self.cron)
    }

    /// Refuses a new definition that cannot fire as it reads. A stored one may, and still fires.
    pub fn check_meaning(&self) -> Result<(), String> {
        let has_zone = !self.time_zone.eq_ignore_ascii_case(TIME_ZONE_DEFAULT);
        if has_zone && cron::interval(&self.cron).is_some() {
            return Err(
                "`@every` counts from the Unix epoch, and takes no time zone; for a local \
                        time of day, use an expression such as `0 9 * * *`"
                    .to_owned(),
            );
        }
        cron::check_steps(&self.cron)
    }
}

/// A schedule and its firings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self")]
#[schemars(!remote)]
pub struct ScheduleView {
    /// The schedule's namespace.
    pub namespace: String,
    /// The schedule's name.
    pub name: String,
    /// The cron expression.
    pub cron: String,
    /// The time zone in which `cron` is read.
    pub time_zone: String,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The task that each firing submits.
    pub task: TaskSpec,
    /// The time at which the schedule was added.
    pub created: Time,
    /// The next firing. There is none while the schedule is paused, or after its last one.
    pub next: Option<Time>,
    /// The number of tasks submitted so far.
    pub fired: u64,
    /// The latest firing that was submitted.
    pub last: Option<Time>,
    /// The task of that firing.
    pub last_task: Option<TaskId>,
    /// The latest firing that was skipped because the cluster could not submit it in time.
    pub last_missed: Option<Time>,
    /// Whether attempts lost with a worker count against the task's `retry.attempts_max`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!default, !skip_serializing_if)]
    pub counts_lost: bool,
    /// The treatment of a firing while the previous task is unfinished.
    #[serde(skip)]
    #[schemars(!skip)]
    pub overlap: Overlap,
}

/// One page of schedules, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SchedulePage {
    /// The schedules.
    pub schedules: Vec<ScheduleView>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// Removes the label that encodes an overlap rule. Any other value of it stays a label.
fn take_overlap(task: &mut TaskSpec) -> Overlap {
    let rule = task.labels.get(LABEL_OVERLAP).and_then(|name| Overlap::from_name(name));
    let rule = rule.unwrap_or_default();
    if rule != Overlap::Allow {
        task.labels.remove(LABEL_OVERLAP);
    }
    rule
}

macro_rules! overlap_as_label {
    ($($record:ty),*) => {$(
        impl $record {
            /// The treatment of a firing while the previous task is unfinished.
            pub const fn overlap(&self) -> Overlap {
                self.overlap
            }

            /// The task with the label for the overlap rule, as it is encoded and submitted.
            pub fn task_with_overlap(&self) -> TaskSpec {
                let mut task = self.task.clone();
                if self.overlap != Overlap::Allow {
                    task.labels.insert(LABEL_OVERLAP.to_owned(), self.overlap.name().to_owned());
                }
                task
            }
        }

        impl<'de> Deserialize<'de> for $record {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut record = Self::deserialize(deserializer)?;
                record.overlap = take_overlap(&mut record.task);
                Ok(record)
            }
        }
    )*};
}

overlap_as_label!(ScheduleSpec, ScheduleView);

impl Serialize for ScheduleSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(&Self { task: self.task_with_overlap(), ..self.clone() }, serializer)
    }
}

impl Serialize for ScheduleView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let encoded = Self { task: self.task_with_overlap(), ..self.clone() };
        if !serializer.is_human_readable() {
            return Self::serialize(&encoded, serializer);
        }

        // JSON always has the two fields that CBOR leaves out.
        let mut json =
            Self::serialize(&encoded, serde_json::value::Serializer).map_err(S::Error::custom)?;
        json["overlap"] = self.overlap.name().into();
        json["counts_lost"] = self.counts_lost.into();
        json.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cbor;

    #[test]
    fn overlap_is_stored_as_a_label() {
        for overlap in [Overlap::Skip, Overlap::Queue, Overlap::Cancel] {
            let plain = ScheduleSpec::new("nightly", "@daily", TaskSpec::default());
            let mut labelled = plain.clone();
            labelled.task.labels.insert(LABEL_OVERLAP.to_owned(), overlap.name().to_owned());
            let encoded = cbor::encode(&labelled);

            let schedule: ScheduleSpec = cbor::decode(&encoded, 4096).expect("decoded");

            assert_eq!(schedule, plain.with_overlap(overlap));
            assert_eq!(cbor::encode(&schedule), encoded);
        }
    }
}
