//! Schedules, which submit a task at the times of a cron expression.

mod definition;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::definition::{SchedulePage, ScheduleSpec, ScheduleView};
use crate::error::RequestError;
use crate::http::TaskInput;
use crate::id::GroupId;
use crate::query::Consistency;
use crate::queue::{Listing, ScopedName};
use crate::sharding::ShardLayout;

/// The label that names the schedule of a scheduled task.
pub const LABEL_SCHEDULE: &str = "schedule";

/// The label with the time for which a task was scheduled, in RFC 3339.
pub const LABEL_SCHEDULED_FOR: &str = "scheduled-for";

/// The label of a schedule's task under which programs can also set and read its [`Overlap`].
pub const LABEL_OVERLAP: &str = "quorate.overlap";

/// The treatment of a firing while the task of the previous one is unfinished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Overlap {
    /// Submit the task anyway.
    #[default]
    Allow,
    /// Drop the firing.
    Skip,
    /// Submit the task once the previous one has finished.
    Queue,
    /// Cancel the previous task, and submit the new one.
    Cancel,
}

impl Overlap {
    /// Every rule.
    pub const ALL: [Self; 4] = [Self::Allow, Self::Skip, Self::Queue, Self::Cancel];

    /// The name in JSON and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Skip => "skip",
            Self::Queue => "queue",
            Self::Cancel => "cancel",
        }
    }

    /// The rule with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| rule.name() == name)
    }
}

/// The time zone of a schedule that names none.
pub const TIME_ZONE_DEFAULT: &str = "UTC";

/// A new schedule: the body of `POST /v1/schedules`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchedule {
    /// The schedule's name: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// A cron expression of five fields, or of six with the seconds first, or `@every 90m`.
    pub cron: String,
    /// The IANA name of the time zone in which `cron` is read. The default is UTC.
    #[serde(default, alias = "timezone")]
    pub time_zone: Option<String>,
    /// Whether the schedule starts paused.
    #[serde(default)]
    pub paused: bool,
    /// The treatment of a firing while the previous task is unfinished; `allow` if omitted. The
    /// task's label `quorate.overlap` means the same.
    #[serde(default)]
    pub overlap: Option<Overlap>,
    /// The task to submit. It may have no start time, delay, deadline or idempotency key.
    pub task: TaskInput,
}

impl NewSchedule {
    /// Fills in the defaults, like [`TaskInput::into_spec`].
    pub fn into_spec(self, namespace: Option<&str>) -> Result<ScheduleSpec, RequestError> {
        let Self { name, cron, time_zone, paused, overlap, task } = self;
        if task.delay_ms() > 0 {
            let reason = "the field `task.delay_ms` is not allowed in a schedule; remove it";
            return Err(RequestError::Invalid(reason.to_owned()));
        }

        let counts_lost = task.sets_attempts_max();
        let mut task = task.into_spec(namespace)?;
        task.refuse_session("the task of a schedule")?;
        let labelled = task.labels.remove(LABEL_OVERLAP).and_then(|it| Overlap::from_name(&it));
        let overlap = overlap.or(labelled).unwrap_or_default();
        let time_zone = time_zone.unwrap_or_else(|| TIME_ZONE_DEFAULT.to_owned());
        Ok(ScheduleSpec { name, cron, time_zone, paused, task, counts_lost, overlap })
    }
}

/// A request about schedules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleRequest {
    /// Adds a schedule, unless it exists with the same definition.
    Add(Box<ScheduleSpec>),
    /// Pauses a schedule, or with `false` resumes it.
    SetPaused(ScopedName, bool),
    /// Removes a schedule. The tasks that it has submitted stay.
    Remove(ScopedName),
    /// Lists schedules. The reply is `Schedules`, as for the next request.
    List(Listing, Consistency),
    /// Reads one schedule.
    Get(ScopedName, Consistency),
    /// Replaces the definition of an existing schedule.
    Replace(Box<ScheduleSpec>),
}

/// The shard that stores a schedule and the tasks that it submits.
pub fn group_of_schedule(layout: ShardLayout, id: &ScopedName) -> GroupId {
    layout.group_of_key(&[id.namespace.as_bytes(), id.name.as_bytes()])
}

/// The error for a schedule that does not exist. The ledger stores this text.
pub fn schedule_not_found(id: &ScopedName) -> RequestError {
    RequestError::NotFound(format!("schedule `{}` in namespace `{}`", id.name, id.namespace))
}
