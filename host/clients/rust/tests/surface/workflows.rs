//! The items for workflows.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::future::Ready;
use std::str::Utf8Error;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    Child, Client, ClientError, EntryValue, GraphTask, Job, JobError, OnFailure, ReplayProblem,
    StepOptions, WithWorkflow, Worker, WorkflowFailure, WorkflowPage,
};
use quorate_types::http::{TaskCounts, TaskResponse};
use quorate_types::query::Consistency;
use quorate_types::queue::TaskQuery;
use quorate_types::view::TaskView;
use quorate_types::workflow::{
    EntryKind, GraphSubmitted, JournalEntry, JournalPage, TaskTree, TreeTask, Waiting,
    WorkflowSummary,
};
use quorate_types::{Payload, TaskId, TaskSpec, TaskState, Time};

use crate::Serde;

type StepFunction = fn() -> Ready<Result<u8, JobError>>;

traits! {
    [Clone + Debug + IntoFuture<Output = Result<EntryValue, JobError>> + Send + Sync] Child;
    [Display] JobError, ReplayProblem;
    [Clone + Debug + Eq + Send + Sync] EntryValue, GraphTask, ReplayProblem, WorkflowFailure;
    [Copy + Debug + Default + Eq + Send + Sync] OnFailure, StepOptions;
    [Clone + Debug + Eq + Serde + Send + Sync]
        EntryKind, GraphSubmitted, JournalEntry, JournalPage, TaskTree, TreeTask, Waiting,
        WithWorkflow<TaskView>, WorkflowPage, WorkflowSummary;
}

structs! {
    GraphSubmitted { tasks: BTreeMap<String, TaskId>, existed: bool }
    JournalEntry {
        name: String, kind: EntryKind, seq: u64, created: Time, settled: Option<Time>,
        value: Option<Payload>, error: Option<String>, timed_out: bool, task: Option<TaskId>,
        due: Option<Time>, types: Option<String>
    }
    JournalPage { entries: Vec<JournalEntry>, more: bool }
    TaskTree { tasks: Vec<TreeTask>, truncated: bool }
    TreeTask {
        id: TaskId, depth: u32, state: TaskState, capabilities: Vec<String>, created: Time,
        finished: Option<Time>, error: Option<String>, workflow: Option<WorkflowSummary>,
        waiting: Option<Waiting>
    }
    Waiting { need: u32, on: Vec<String> }
    WorkflowSummary {
        parent: Option<TaskId>, name: Option<String>, entries: u32, settled: u32, cancelling: bool
    }
}

fields! {
    EntryValue { name: String, task: Option<TaskId>, data: Bytes }
    GraphTask {
        name: String, spec: TaskSpec, after: Vec<String>, counts_lost: bool, delay: Duration
    }
    ReplayProblem { id: TaskId, capability: String, reason: String }
    WithWorkflow<TaskView> {
        task: TaskView, workflow: Option<WorkflowSummary>, waiting: Option<Waiting>
    }
    WorkflowPage {
        tasks: Vec<WithWorkflow<TaskView>>, cursor: Option<String>,
        counts: BTreeMap<TaskState, u64>, stale: bool
    }
}

variants! {
    EntryKind { Step {}, Child {}, Signal {}, Sleep {}, Dependency {}, Cancel {} }
    OnFailure { Fail {}, Pause {} }
    WorkflowFailure {
        Step { name: String, message: String }, Child { name: String, id: TaskId, error: String },
        Cancelled {}
    }
}

functions! {
    fn Child::name(&Child) -> &str;
    fn EntryValue::text(&EntryValue) -> Result<&str, Utf8Error>;
    fn GraphTask::after(GraphTask, &str) -> GraphTask;
    fn GraphTask::new(&str, TaskSpec) -> GraphTask;
    fn Job::child_spec(&Job, &str, Bytes) -> Result<TaskSpec, JobError>;
    fn Job::is_cancelling(&Job) -> bool;
    fn Job::key(&Job, &str) -> Result<String, JobError>;
    fn Job::spawn(&Job, &str, &str, Bytes) -> Result<Child, JobError>;
    fn Job::spawn_detached(&Job, &str, TaskSpec) -> Result<Child, JobError>;
    fn Job::spawn_spec(&Job, &str, TaskSpec) -> Result<Child, JobError>;
    fn JobError::in_doubt(&JobError) -> &[String];
    fn JobError::is_cancelled(&JobError) -> bool;
    fn JobError::workflow_failure(&JobError) -> Option<&WorkflowFailure>;
    fn Worker::on_failure(Worker, OnFailure) -> Worker;
    fn Worker::on_failure_of(Worker, &str, OnFailure) -> Worker;
    fn Worker::strict_task(Worker, &str, fn(Job) -> Ready<Result<String, JobError>>) -> Worker;
    fn Worker::version(Worker, &str) -> Worker;
}

functions! {
    const fn EntryKind::name(EntryKind) -> &'static str;
    const fn StepOptions::backoff(StepOptions, Duration) -> StepOptions;
    const fn StepOptions::interruptible(StepOptions) -> StepOptions;
    const fn StepOptions::once(StepOptions) -> StepOptions;
    const fn StepOptions::retries(StepOptions, u32) -> StepOptions;
    const fn StepOptions::timeout(StepOptions, Duration) -> StepOptions;
}

functions! {
    async fn Client::cancel_matching(&Client, &TaskQuery, Duration)
        -> Result<TaskCounts, ClientError>;
    async fn Client::cancel_within(&Client, TaskId, Duration) -> Result<(), ClientError>;
    async fn Client::find_roots(&Client, &TaskQuery, Consistency)
        -> Result<WorkflowPage, ClientError>;
    async fn Client::find_with_workflows(&Client, &TaskQuery, Consistency)
        -> Result<WorkflowPage, ClientError>;
    async fn Client::journal(&Client, TaskId, Consistency)
        -> Result<Vec<JournalEntry>, ClientError>;
    async fn Client::journal_page(&Client, TaskId, u64, Consistency)
        -> Result<JournalPage, ClientError>;
    async fn Client::retry_task_from(&Client, TaskId, &str) -> Result<(), ClientError>;
    async fn Client::supply_result(&Client, TaskId, &str, Bytes) -> Result<(), ClientError>;
    async fn Client::signal(&Client, TaskId, &str, Bytes) -> Result<(), ClientError>;
    async fn Client::skip_time(&Client, &str, Duration) -> Result<(), ClientError>;
    async fn Client::submit_graph(&Client, Vec<GraphTask>) -> Result<GraphSubmitted, ClientError>;
    async fn Client::task_with_workflow(&Client, TaskId, Consistency)
        -> Result<WithWorkflow<TaskResponse>, ClientError>;
    async fn Client::tree(&Client, TaskId, u32, Consistency) -> Result<TaskTree, ClientError>;
    async fn Job::all(&Job, &[Child]) -> Result<Vec<EntryValue>, JobError>;
    async fn Job::all_settled(&Job, &[Child])
        -> Result<Vec<Result<EntryValue, JobError>>, JobError>;
    async fn Job::first(&Job, &[Child]) -> Result<EntryValue, JobError>;
    async fn Job::patched(&Job, &str) -> Result<bool, JobError>;
    async fn Job::result(&Job, &str) -> Result<EntryValue, JobError>;
    async fn Job::signal(&Job, &str) -> Result<EntryValue, JobError>;
    async fn Job::signal_within(&Job, &str, Duration) -> Result<Option<EntryValue>, JobError>;
    async fn Job::sleep(&Job, &str, Duration) -> Result<(), JobError>;
    async fn Job::step(&Job, &str, StepFunction) -> Result<u8, JobError>;
    async fn Job::step_with(&Job, &str, StepOptions, StepFunction) -> Result<u8, JobError>;
    async fn Job::step_with_retries(&Job, &str, u32, Duration, StepFunction)
        -> Result<u8, JobError>;
    async fn Worker::check_replay(&Worker) -> Result<Vec<ReplayProblem>, ClientError>;
}

const _: fn(&EntryValue) -> Result<Vec<u8>, serde_json::Error> = |value| value.json();
const _: fn(&Job) -> Result<Vec<u8>, JobError> = |job| job.parse();
const _: fn(&JobError) -> Result<Vec<u8>, serde_json::Error> = |error| error.events();
