//! Client methods for workflows: signals, journals, trees, graphs and graceful cancels.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{SendSignal, SupplyResult, TaskCounts, TaskResponse, TimeSkipped};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::query::Consistency;
use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::run::RunView;
use quorate_types::view::{SkippedTasks, TaskPage, TaskView};
use quorate_types::workflow::{
    GraphSubmitted, JournalEntry, JournalPage, TaskTree, Waiting, WorkflowSummary,
};
use quorate_types::{Payload, TaskId, TaskSpec, TaskState, TraceId};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::{consistency_name, delayed_task_body, millis};

/// A task, with the fields that workflows add to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WithWorkflow<T> {
    /// The task.
    #[serde(flatten)]
    pub task: T,
    /// Present if the task has a journal or a parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<WorkflowSummary>,
    /// Present while the task is suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
    /// Present if the task has a version, can pause, has a failing step or was cancelled gracefully.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunView>,
}

/// A page of tasks with their workflow fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowPage {
    /// The tasks.
    pub tasks: Vec<WithWorkflow<TaskView>>,
    /// The cursor for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Tasks by state, over all tasks of the namespace.
    pub counts: BTreeMap<TaskState, u64>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
    /// The tasks that the page leaves out because their pack is lost.
    #[serde(default, skip_serializing_if = "SkippedTasks::is_empty")]
    pub skipped: SkippedTasks,
}

impl WorkflowPage {
    /// A [`TaskPage`] has no field for skipped tasks, so they are logged.
    pub(super) fn into_plain(self) -> TaskPage {
        let Self { tasks, cursor, counts, stale, skipped } = self;
        log_skipped(&skipped);

        let tasks = tasks.into_iter().map(|listed| listed.task).collect();
        TaskPage { tasks, cursor, counts, stale }
    }
}

/// A task and its descendants, for [`Client::tree_with_skipped`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowTree {
    /// The tree.
    #[serde(flatten)]
    pub tree: TaskTree,
    /// The descendants that the tree leaves out because their pack is lost.
    #[serde(default, skip_serializing_if = "SkippedTasks::is_empty")]
    pub skipped: SkippedTasks,
}

fn log_skipped(skipped: &SkippedTasks) {
    if let Some(warning) = skipped.warning() {
        tracing::warn!("{warning}");
    }
}

/// One task of a graph, for [`Client::submit_graph`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GraphTask {
    /// The name by which other tasks refer to this one.
    pub name: String,
    /// The task.
    pub spec: TaskSpec,
    /// The tasks that must complete first.
    pub after: Vec<String>,
    /// Whether attempts lost with a worker count against the default `retry.attempts_max`.
    pub counts_lost: bool,
    /// The time from the graph's submission to the task's earliest start.
    pub delay: Duration,
}

impl GraphTask {
    /// Creates a task without dependencies.
    pub fn new(name: impl Into<String>, spec: TaskSpec) -> Self {
        let name = name.into();
        Self { name, spec, after: Vec::new(), counts_lost: false, delay: Duration::ZERO }
    }

    /// Adds a task that must complete first.
    #[must_use]
    pub fn after(mut self, name: impl Into<String>) -> Self {
        self.after.push(name.into());
        self
    }
}

impl Client {
    /// Sends a signal to a task, which need not wait for it yet. A large value becomes a blob.
    ///
    /// Repeating a signal changes nothing. Another value, a signal that has timed out and a signal to
    /// a finished task are conflicts. If the task waits for another name, this logs a warning.
    pub async fn signal(&self, id: TaskId, name: &str, value: Bytes) -> Result<(), ClientError> {
        for warning in self.signal_with_warnings(id, name, value).await? {
            tracing::warn!(task = %id, "{warning}");
        }
        Ok(())
    }

    /// Like [`Self::signal`], but returns the node's warnings instead of logging them.
    pub async fn signal_with_warnings(
        &self,
        id: TaskId,
        name: &str,
        value: Bytes,
    ) -> Result<Vec<String>, ClientError> {
        let body = SendSignal { value: self.payload(value).await? };
        let path = ["v1", "tasks", &id.to_string(), "signals", name];
        let request = HttpRequest::new(Method::PUT, &path).json(&body)?;
        self.send_for_warnings(request).await
    }

    /// Returns small data as it is, and stores large data as a blob.
    pub(crate) async fn payload(&self, data: Bytes) -> Result<Payload, ClientError> {
        self.payload_within(data, self.0.timeout).await
    }

    /// Like [`Self::payload`], but gives up once the cluster has been busy for `busy_max`.
    pub(crate) async fn payload_within(
        &self,
        data: Bytes,
        busy_max: Duration,
    ) -> Result<Payload, ClientError> {
        if data.len() <= INLINE_BYTES_MAX {
            return Ok(Payload::Inline(data));
        }
        let stored = self.upload(data, None, None, busy_max).await?;
        Ok(Payload::Blob { digest: stored.sha256, size: stored.size })
    }

    /// Reads a task's whole journal, in the order of `seq`.
    pub async fn journal(
        &self,
        id: TaskId,
        consistency: Consistency,
    ) -> Result<Vec<JournalEntry>, ClientError> {
        // An entry that changes between two pages is on both.
        let (mut by_name, mut after, mut more) = (BTreeMap::new(), 0, true);
        while more {
            let page = self.journal_page(id, after, consistency).await?;
            (after, more) = (page.entries.last().map_or(after, |last| last.seq), page.more);
            by_name.extend(page.entries.into_iter().map(|entry| (entry.name.clone(), entry)));
        }
        let mut entries: Vec<JournalEntry> = by_name.into_values().collect();
        entries.sort_by_key(|entry| entry.seq);
        Ok(entries)
    }

    /// Reads a page of the entries whose `seq` is above `after`.
    pub async fn journal_page(
        &self,
        id: TaskId,
        after: u64,
        consistency: Consistency,
    ) -> Result<JournalPage, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "journal"]);
        let request = request.query("after", after);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads a task and its descendants: at most `limit` tasks, which may be up to 1,000.
    pub async fn tree(
        &self,
        id: TaskId,
        limit: u32,
        consistency: Consistency,
    ) -> Result<TaskTree, ClientError> {
        let WorkflowTree { tree, skipped } = self.tree_with_skipped(id, limit, consistency).await?;
        log_skipped(&skipped);
        Ok(tree)
    }

    /// Like [`Self::tree`], but returns the tasks of lost packs instead of logging a warning.
    pub async fn tree_with_skipped(
        &self,
        id: TaskId,
        limit: u32,
        consistency: Consistency,
    ) -> Result<WorkflowTree, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "tree"]);
        let request = request.query("limit", limit);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Like [`Self::task`], with the task's place in a workflow and the entries that it waits for.
    pub async fn task_with_workflow(
        &self,
        id: TaskId,
        consistency: Consistency,
    ) -> Result<WithWorkflow<TaskResponse>, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string()]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Like [`Self::find_tasks`], with each task's workflow fields and the skipped tasks.
    pub async fn find_with_workflows(
        &self,
        query: &TaskQuery,
        consistency: Consistency,
    ) -> Result<WorkflowPage, ClientError> {
        self.search_tasks(&query.clone().into(), consistency).await
    }

    /// Like [`Self::find_with_workflows`], for tasks without a parent.
    pub async fn find_roots(
        &self,
        query: &TaskQuery,
        consistency: Consistency,
    ) -> Result<WorkflowPage, ClientError> {
        self.search_tasks(&TaskSearch::from(query.clone()).roots(), consistency).await
    }

    /// Submits tasks that run after each other, all or none. The first task's idempotency key covers
    /// the graph, and the others must have none.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_client::GraphTask;
    /// use quorate_types::TaskSpec;
    /// let spec = |name: &str| TaskSpec { capabilities: vec![name.into()], ..TaskSpec::default() };
    /// let fetch = GraphTask::new("fetch", spec("fetch"));
    /// let index = GraphTask::new("index", spec("index")).after("fetch");
    /// let submitted = client.submit_graph(vec![fetch, index]).await?;
    /// println!("{:?}", client.wait(submitted.tasks["index"]).await?.result);
    /// # Ok(()) }
    /// ```
    pub async fn submit_graph(
        &self,
        mut tasks: Vec<GraphTask>,
    ) -> Result<GraphSubmitted, ClientError> {
        if let Some(first) = tasks.first_mut() {
            first.spec.idempotency_key.get_or_insert_with(|| self.new_idempotency_key());
        }
        let (trace, mut bodies) = (self.request_trace(), Vec::new());
        for GraphTask { name, mut spec, after, counts_lost, delay } in tasks {
            if spec.trace == TraceId::default() {
                spec.trace = trace;
            }
            let task = delayed_task_body(&spec, counts_lost, delay);
            bodies.push(json!({ "name": name, "after": after, "task": task }));
        }
        let request = HttpRequest::post(&["v1", "tasks:graph"]).trace(trace);
        self.send(request.json(&json!({ "tasks": bodies }))?).await
    }

    /// Like [`Self::retry_task`], but first forgets `step` and whatever began after it, so that they
    /// run again. Signals are kept, and forgotten children are cancelled.
    pub async fn retry_task_from(&self, id: TaskId, step: &str) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "tasks", &id.to_string(), "retry"]);
        self.send_discarding(self.once(request.query("from", step))).await
    }

    /// Like [`Self::retry_task_from`], but the step gets `result` instead of running again. The result
    /// is JSON of at most 64 KiB. This answers a step that is [in doubt](crate::StepOptions::once).
    pub async fn supply_result(
        &self,
        id: TaskId,
        step: &str,
        result: Bytes,
    ) -> Result<(), ClientError> {
        let body = SupplyResult { value: Payload::Inline(result) };
        let path = ["v1", "tasks", &id.to_string(), "steps", step];
        let request = HttpRequest::new(Method::PUT, &path).json(&body)?;
        self.send_discarding(self.once(request)).await
    }

    /// For tests: lets `duration` pass at once for the sleeps, signal timeouts and retries of a
    /// namespace. Each timer fires once the namespace is idle, and this returns once it is idle again.
    ///
    /// A task without a worker counts as idle, so first wait until [`Self::agents`] lists yours.
    /// This needs an admin token, and a cluster with one shard such as that of `quorate dev`.
    pub async fn skip_time(&self, namespace: &str, duration: Duration) -> Result<(), ClientError> {
        let mut left_ms = millis(duration);
        loop {
            let request = HttpRequest::post(&["v1", "tasks:skip-time"]);
            let request = request.query("namespace", namespace).query("ms", left_ms);
            let TimeSkipped { skipped_ms } = self.send(self.once(request)).await?;
            if left_ms == 0 {
                return Ok(());
            }
            left_ms = left_ms.saturating_sub(skipped_ms);
        }
    }

    /// Like [`Self::cancel`], but each handler gets only `grace` to compensate. With zero, the run ends
    /// at once, and without its compensation.
    pub async fn cancel_within(&self, id: TaskId, grace: Duration) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "tasks", &id.to_string(), "cancel"]);
        self.send_discarding(self.once(request.query("grace_ms", millis(grace)))).await
    }

    /// Like [`Self::cancel`], for the unfinished tasks that match a query. Its page and order are
    /// ignored.
    pub async fn cancel_all(&self, query: &TaskQuery) -> Result<TaskCounts, ClientError> {
        self.send(self.bulk_change("tasks:cancel", query)).await
    }

    /// Like [`Self::cancel_all`], with the time limit of [`Self::cancel_within`].
    pub async fn cancel_matching(
        &self,
        query: &TaskQuery,
        grace: Duration,
    ) -> Result<TaskCounts, ClientError> {
        let request = self.bulk_change("tasks:cancel", query);
        self.send(request.query("grace_ms", millis(grace))).await
    }
}
