//! The items for task searches, the removal of trees, queue demand and schedule definitions.

use std::collections::BTreeMap;
use std::fmt::Debug;

use quorate_client::{Client, ClientError, WorkflowPage, WorkflowTree};
use quorate_types::http::{TasksLeft, TasksRemoved};
use quorate_types::query::Consistency;
use quorate_types::queue::{Listing, QueueInfo, QueueInfoPage, ScopedName, TaskQuery, TaskSearch};
use quorate_types::schedule::ScheduleSpec;
use quorate_types::view::{SkippedTasks, TaskView};
use quorate_types::workflow::{JournalEntry, TaskTree};
use quorate_types::{TaskId, TaskSpec, TaskState};

use crate::Serde;

traits! {
    [Clone + Debug + Eq + Serde + Send + Sync] WorkflowTree;
    [Clone + Debug + Default + Eq + Serde + Send + Sync]
        QueueInfo, QueueInfoPage, SkippedTasks, TaskSearch, TasksLeft, TasksRemoved;
    [From<TaskQuery>] TaskSearch;
    [FromIterator<TaskId>] TasksLeft;
}

fields! {
    QueueInfo {
        namespace: String, name: String, paused: bool, depth: u64, delayed: u64,
        oldest_age_ms: Option<u64>, counts: BTreeMap<TaskState, u64>, demand: Option<u64>
    }
    QueueInfoPage { queues: Vec<QueueInfo>, cursor: Option<String>, stale: bool }
    SkippedTasks { count: u64, ids: Vec<TaskId> }
    TaskSearch {
        query: TaskQuery, only_roots: bool, waiting: Option<bool>, idempotency_key: Option<String>
    }
    TasksLeft { count: u64, ids: Vec<TaskId> }
    TasksRemoved { count: u64, skipped: u64, unfinished: TasksLeft }
    WorkflowPage { skipped: SkippedTasks }
    WorkflowTree { tree: TaskTree, skipped: SkippedTasks }
}

functions! {
    fn JournalEntry::is_early_signal(&JournalEntry) -> bool;
    fn JournalEntry::is_from_handler(&JournalEntry) -> bool;
    fn QueueInfo::new(&str, &str) -> QueueInfo;
    fn SkippedTasks::merge(&mut SkippedTasks, SkippedTasks) -> ();
    fn SkippedTasks::push(&mut SkippedTasks, TaskId) -> ();
    fn SkippedTasks::warning(&SkippedTasks) -> Option<String>;
    fn TaskSearch::roots(TaskSearch) -> TaskSearch;
}

functions! {
    const fn QueueInfoPage::new(Vec<QueueInfo>, Option<String>, bool) -> QueueInfoPage;
    const fn SkippedTasks::is_empty(&SkippedTasks) -> bool;
    const fn TasksLeft::is_empty(&TasksLeft) -> bool;
}

functions! {
    async fn Client::queue_info(&Client, &ScopedName, Consistency)
        -> Result<QueueInfo, ClientError>;
    async fn Client::queue_infos(&Client, &Listing, Consistency)
        -> Result<QueueInfoPage, ClientError>;
    async fn Client::remove_matching_trees(&Client, &TaskQuery)
        -> Result<TasksRemoved, ClientError>;
    async fn Client::remove_tree(&Client, TaskId) -> Result<TasksRemoved, ClientError>;
    async fn Client::replace_schedule(&Client, &ScheduleSpec) -> Result<(), ClientError>;
    async fn Client::schedule_specs(&Client, &str, Consistency)
        -> Result<Vec<ScheduleSpec>, ClientError>;
    async fn Client::search_tasks(&Client, &TaskSearch, Consistency)
        -> Result<WorkflowPage, ClientError>;
    async fn Client::submit_and_wait(&Client, TaskSpec) -> Result<TaskView, ClientError>;
    async fn Client::tree_with_skipped(&Client, TaskId, u32, Consistency)
        -> Result<WorkflowTree, ClientError>;
}
