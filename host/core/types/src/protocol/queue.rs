//! Queues, and searches for tasks. A queue exists while it has tasks or is paused.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::GroupId;
use crate::query::{Consistency, TaskFilter};
use crate::task::{TaskSpec, TaskState};

/// The name of a queue, a schedule or a secret, with its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScopedName {
    /// The namespace.
    pub namespace: String,
    /// The name within the namespace.
    pub name: String,
}

impl ScopedName {
    /// Creates a name.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

/// The position and size of one page of a namespace's queues or schedules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The namespace.
    pub namespace: String,
    /// The previous page's cursor.
    pub cursor: Option<String>,
    /// Maximum items to return, 1–1,000.
    pub limit: u32,
}

/// A queue and its backlog. [`QueueInfo`] also has its demand.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueView {
    /// The queue's namespace.
    pub namespace: String,
    /// The queue's name.
    pub name: String,
    /// Whether the queue's tasks are withheld from agents.
    pub paused: bool,
    /// The number of waiting tasks, which are queued or retrying.
    pub depth: u64,
    /// The number of waiting tasks whose start time or next attempt is in the future.
    pub delayed: u64,
    /// The longest wait of a task that may start, counted from when it could, milliseconds.
    pub oldest_age_ms: Option<u64>,
    /// The queue's tasks by state. States without tasks are omitted.
    pub counts: BTreeMap<TaskState, u64>,
}

/// One page of queues, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueuePage {
    /// The queues.
    pub queues: Vec<QueueView>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// A queue, its backlog and its demand.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QueueView")]
#[non_exhaustive]
pub struct QueueInfo {
    /// The queue's namespace.
    pub namespace: String,
    /// The queue's name.
    pub name: String,
    /// Whether the queue's tasks are withheld from agents.
    pub paused: bool,
    /// The number of waiting tasks, which are queued or retrying.
    pub depth: u64,
    /// The number of waiting tasks whose start time or next attempt is in the future.
    pub delayed: u64,
    /// The longest wait of a task that may start, counted from when it could, milliseconds.
    pub oldest_age_ms: Option<u64>,
    /// The queue's tasks by state. States without tasks are omitted.
    pub counts: BTreeMap<TaskState, u64>,
    /// The running tasks, plus the ready ones that could start within 30 seconds if there were enough
    /// agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<u64>,
}

/// One page of queues, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QueuePage")]
#[non_exhaustive]
pub struct QueueInfoPage {
    /// The queues.
    pub queues: Vec<QueueInfo>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

impl QueueInfo {
    /// Creates an empty queue without a demand.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into(), ..Self::default() }
    }
}

impl QueueInfoPage {
    /// Creates a page.
    pub const fn new(queues: Vec<QueueInfo>, cursor: Option<String>, stale: bool) -> Self {
        Self { queues, cursor, stale }
    }
}

/// A condition on a task's labels, written as `NAME=VALUE`, or as `NAME` for any value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelFilter {
    /// The label that the task must have.
    pub name: String,
    /// The label's value, or `None` for any.
    pub value: Option<String>,
}

impl LabelFilter {
    /// Whether a task meets the condition.
    pub fn matches(&self, task: &TaskSpec) -> bool {
        self.accepts(task.label(&self.name))
    }

    fn accepts(&self, own: Option<&str>) -> bool {
        own.is_some_and(|own| self.value.as_ref().is_none_or(|value| value == own))
    }
}

impl FromStr for LabelFilter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, value) =
            text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        if name.is_empty() {
            return Err("expected NAME=VALUE or NAME");
        }
        Ok(Self { name: name.to_owned(), value: value.map(str::to_owned) })
    }
}

impl fmt::Display for LabelFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.value.as_ref().map_or(Ok(()), |value| write!(f, "={value}"))
    }
}

/// A search for tasks. A task must meet every condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskQuery {
    /// The namespace, state, queue and page.
    pub filter: TaskFilter,
    /// Labels that the task must have.
    pub labels: Vec<LabelFilter>,
    /// Capabilities that the task must require. It may require others too.
    pub capabilities: Vec<String>,
    /// Orders by descending time of submission, instead of by id.
    pub newest_first: bool,
}

impl TaskQuery {
    /// Whether a task has the queue, the labels and the capabilities of this query.
    pub fn matches(&self, task: &TaskSpec) -> bool {
        self.filter.queue.as_ref().is_none_or(|queue| *queue == task.queue)
            && self.labels.iter().all(|label| label.matches(task))
            && self.capabilities.iter().all(|name| task.capabilities.contains(name))
    }
}

impl From<TaskFilter> for TaskQuery {
    fn from(filter: TaskFilter) -> Self {
        Self { filter, ..Self::default() }
    }
}

/// A [`TaskQuery`] with further conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TaskSearch {
    /// The conditions on a task's definition and state, and the page.
    pub query: TaskQuery,
    /// Leaves out the children of other tasks.
    pub only_roots: bool,
    /// Selects the tasks that wait for a signal, child, sleep or dependency, or with `false` all
    /// others. Such a task's state is `queued`.
    pub waiting: Option<bool>,
    /// Selects the task that was submitted with this idempotency key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Selects the paused runs, or with `false` all other tasks. A paused run's state is
    /// `retrying`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Selects the runs that have yet to compensate for a cancel, or with `false` all other tasks.
    /// Such a run can be in any unfinished state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cancelling: Option<bool>,
}

impl TaskSearch {
    /// Whether a task in this state can match.
    pub fn allows(&self, state: TaskState) -> bool {
        if self.cancelling == Some(true) && state.is_final() {
            return false;
        }
        self.query.filter.state.is_none_or(|wanted| wanted == state)
    }

    /// Leaves out the children of other tasks.
    #[must_use]
    pub fn roots(self) -> Self {
        Self { only_roots: true, ..self }
    }
}

impl From<TaskQuery> for TaskSearch {
    fn from(query: TaskQuery) -> Self {
        Self { query, ..Self::default() }
    }
}

/// A request about queues or their tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueRequest {
    /// Lists the tasks that match. The reply is `Tasks`.
    Tasks(TaskQuery, Consistency),
    /// Lists queues. The reply is `Queues`, as for the next request.
    List(Listing, Consistency),
    /// Reads one queue, which is empty if no task names it.
    Get(ScopedName, Consistency),
    /// Pauses a queue in every shard, or with `false` resumes it.
    SetPaused(ScopedName, bool),
    /// The part of `SetPaused` for one shard.
    SetPausedIn(GroupId, ScopedName, bool),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_filter_matches_by_name_or_by_exact_value() {
        let labels = [("url".to_owned(), "a=b".to_owned())].into();
        let spec = TaskSpec { labels, ..TaskSpec::default() };
        for (text, matches) in [("url", true), ("url=a=b", true), ("url=", false), ("ur", false)] {
            let label: LabelFilter = text.parse().expect("a filter");
            assert_eq!(label.to_string(), text);
            let query = TaskQuery { labels: vec![label], ..TaskQuery::default() };
            assert_eq!(query.matches(&spec), matches, "{text}");
        }
        assert!("=x".parse::<LabelFilter>().is_err() && "".parse::<LabelFilter>().is_err());
    }
}
