//! Schedules as nodes hold, store and exchange them. No client sees these types.
//!
//! Released logs and snapshots have the overlap rule among the labels of the schedule's task, and
//! their digests cover it there. It is therefore encoded as that label.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{LABEL_OVERLAP, Overlap, TIME_ZONE_DEFAULT, warnings};
use crate::id::TaskId;
use crate::queue::ScopedName;
use crate::task::TaskDefinition;
use crate::time::Time;

/// The definition of a schedule, which is in the namespace of its task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct ScheduleDefinition {
    /// The schedule's name: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// A cron expression of five fields, or of six with the seconds first, or `@every 90m`.
    pub cron: String,
    /// The IANA name of the time zone in which `cron` is read.
    pub time_zone: String,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The task to submit. It may have no start time, deadline or idempotency key.
    pub task: TaskDefinition,
    /// Whether attempts lost with a worker count against the task's `retry.attempts_max`.
    pub counts_lost: bool,
    /// The treatment of a firing while the previous task is unfinished.
    #[serde(skip)]
    pub overlap: Overlap,
}

impl ScheduleDefinition {
    /// Defines an active schedule in UTC.
    pub fn new(name: impl Into<String>, cron: impl Into<String>, task: TaskDefinition) -> Self {
        Self {
            name: name.into(),
            cron: cron.into(),
            time_zone: TIME_ZONE_DEFAULT.to_owned(),
            paused: false,
            task,
            counts_lost: false,
            overlap: Overlap::Allow,
        }
    }

    /// Whether the schedule has a fairness key or an overlap rule, which need feature level 21.
    pub fn uses_quota_level(&self) -> bool {
        self.task.fairness_key.is_some() || self.overlap != Overlap::Allow
    }

    /// The schedule's name with its namespace.
    pub fn id(&self) -> ScopedName {
        ScopedName::new(&self.task.namespace, &self.name)
    }

    /// The ways in which a valid schedule may not fire when its author intended.
    pub fn warnings(&self) -> Vec<String> {
        warnings(&self.cron, &self.time_zone)
    }
}

/// A schedule and its firings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct ScheduleInfo {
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
    pub task: TaskDefinition,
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
    pub counts_lost: bool,
    /// The treatment of a firing while the previous task is unfinished.
    #[serde(skip)]
    pub overlap: Overlap,
}

/// One page of schedules, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleInfoPage {
    /// The schedules.
    pub schedules: Vec<ScheduleInfo>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// Removes the label that encodes an overlap rule. Any other value of it stays a label.
fn take_overlap(task: &mut TaskDefinition) -> Overlap {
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
            /// The task with the label for the overlap rule, as it is encoded and submitted.
            pub fn task_with_overlap(&self) -> TaskDefinition {
                let mut task = self.task.clone();
                if self.overlap != Overlap::Allow {
                    task.labels.insert(LABEL_OVERLAP.to_owned(), self.overlap.name().to_owned());
                }
                task
            }
        }

        impl Serialize for $record {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let encoded = Self { task: self.task_with_overlap(), ..self.clone() };
                Self::serialize(&encoded, serializer)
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

overlap_as_label!(ScheduleDefinition, ScheduleInfo);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::ScheduleSpec;
    use crate::{TaskSpec, cbor};

    #[test]
    fn overlap_is_a_field_with_the_released_encoding() {
        for overlap in Overlap::ALL {
            let task = TaskSpec::default().with_fairness_key("tenant");
            let released = ScheduleSpec::new("nightly", "@daily", task).with_overlap(overlap);
            let encoded = cbor::encode(&released);

            let schedule: ScheduleDefinition = cbor::decode(&encoded, 4096).expect("decoded");

            assert_eq!(schedule.overlap, overlap);
            assert!(schedule.task.labels.is_empty(), "{schedule:?}");
            assert_eq!(cbor::encode(&schedule), encoded);
        }
    }
}
