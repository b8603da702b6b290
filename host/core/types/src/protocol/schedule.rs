//! Schedules, which submit a task at the times of a cron expression.

mod definition;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::definition::{ScheduleDefinition, ScheduleInfo, ScheduleInfoPage};
use crate::cron;
use crate::error::RequestError;
use crate::http::TaskInput;
use crate::id::{GroupId, TaskId};
use crate::query::Consistency;
use crate::queue::{Listing, ScopedName};
use crate::sharding::ShardLayout;
use crate::task::TaskSpec;
use crate::time::Time;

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

    fn of(task: &TaskSpec) -> Self {
        task.labels.get(LABEL_OVERLAP).and_then(|name| Self::from_name(name)).unwrap_or_default()
    }
}

/// The time zone of a schedule that names none.
pub const TIME_ZONE_DEFAULT: &str = "UTC";

/// A schedule as a Rust program describes it. It is in the namespace of its task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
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
}

impl ScheduleSpec {
    /// Defines an active schedule in UTC.
    pub fn new(name: impl Into<String>, cron: impl Into<String>, task: TaskSpec) -> Self {
        let (name, cron, time_zone) = (name.into(), cron.into(), TIME_ZONE_DEFAULT.to_owned());
        Self { name, cron, time_zone, paused: false, task, counts_lost: false }
    }

    /// The treatment of a firing while the previous task is unfinished.
    pub fn overlap(&self) -> Overlap {
        Overlap::of(&self.task)
    }

    /// Sets the overlap rule. Any but the default requires feature level 21.
    #[must_use]
    pub fn with_overlap(mut self, overlap: Overlap) -> Self {
        self.task.labels.remove(LABEL_OVERLAP);
        if overlap != Overlap::Allow {
            self.task.labels.insert(LABEL_OVERLAP.to_owned(), overlap.name().to_owned());
        }
        self
    }

    /// Whether the schedule has a fairness key or an overlap rule, which need feature level 21.
    pub fn uses_quota_level(&self) -> bool {
        self.task.fairness_key().is_some() || self.overlap() != Overlap::Allow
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

fn warnings(expression: &str, time_zone: &str) -> Vec<String> {
    let mut warnings = cron::warnings(expression);
    let has_zone = !time_zone.eq_ignore_ascii_case(TIME_ZONE_DEFAULT);
    if has_zone && cron::interval(expression).is_some() {
        warnings.push(format!(
                "the time zone `{time_zone}` has no effect on `@every`, which counts from the Unix epoch; \
                 for a local time of day, use an expression such as `0 9 * * *`"
            ));
    }
    warnings
}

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
    /// Like [`Self::into_definition`], for a client.
    pub fn into_spec(self, namespace: Option<&str>) -> Result<ScheduleSpec, RequestError> {
        let ScheduleDefinition { name, cron, time_zone, paused, task, counts_lost, overlap } =
            self.into_definition(namespace)?;
        let spec = ScheduleSpec { name, cron, time_zone, paused, task: task.into(), counts_lost };
        Ok(spec.with_overlap(overlap))
    }

    /// Fills in the defaults, like [`TaskInput::into_definition`].
    pub fn into_definition(
        self,
        namespace: Option<&str>,
    ) -> Result<ScheduleDefinition, RequestError> {
        let Self { name, cron, time_zone, paused, overlap, task } = self;
        if task.delay_ms() > 0 {
            let reason = "the field `task.delay_ms` is not allowed in a schedule; remove it";
            return Err(RequestError::Invalid(reason.to_owned()));
        }

        let counts_lost = task.sets_attempts_max();
        let mut task = task.into_definition(namespace)?;
        task.refuse_session("the task of a schedule")?;
        let labelled = task.labels.remove(LABEL_OVERLAP).and_then(|it| Overlap::from_name(&it));
        let overlap = overlap.or(labelled).unwrap_or_default();
        let time_zone = time_zone.unwrap_or_else(|| TIME_ZONE_DEFAULT.to_owned());
        Ok(ScheduleDefinition { name, cron, time_zone, paused, task, counts_lost, overlap })
    }
}

/// A schedule and its firings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
}

impl ScheduleView {
    /// The treatment of a firing while the previous task is unfinished.
    pub fn overlap(&self) -> Overlap {
        Overlap::of(&self.task)
    }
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

/// A request about schedules. Requires feature level 15.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleRequest {
    /// Adds a schedule, unless it exists with the same definition.
    Add(Box<ScheduleDefinition>),
    /// Pauses a schedule, or with `false` resumes it.
    SetPaused(ScopedName, bool),
    /// Removes a schedule. The tasks that it has submitted stay.
    Remove(ScopedName),
    /// Lists schedules. The reply is `Schedules`, as for the next request.
    List(Listing, Consistency),
    /// Reads one schedule.
    Get(ScopedName, Consistency),
    /// Replaces the definition of an existing schedule. Requires feature level 26.
    Replace(Box<ScheduleDefinition>),
}

/// The shard that stores a schedule and the tasks that it submits.
pub fn group_of_schedule(layout: ShardLayout, id: &ScopedName) -> GroupId {
    layout.group_of_key(&[id.namespace.as_bytes(), id.name.as_bytes()])
}

/// The error for a schedule that does not exist. The ledger stores this text.
pub fn schedule_not_found(id: &ScopedName) -> RequestError {
    RequestError::NotFound(format!("schedule `{}` in namespace `{}`", id.name, id.namespace))
}
