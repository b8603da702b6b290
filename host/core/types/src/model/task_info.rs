//! Tasks and leases as a node reads them, and as nodes send them to each other.
//!
//! Each type is encoded like its released counterpart in [`view`](crate::view), which clients
//! decode. Unlike that one, it can gain fields, which are absent below the level that adds them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::attestation::Attestation;
use crate::id::TaskId;
use crate::run::RunView;
use crate::task::{Payload, TaskDefinition, TaskState};
use crate::time::Time;
use crate::view::{LeaseGrant, LeaseView};
use crate::workflow::{JournalEntry, WorkflowFields};

/// A task's current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskInfo {
    /// The task's id.
    pub id: TaskId,
    /// As submitted.
    pub spec: TaskDefinition,
    /// The lifecycle state.
    pub state: TaskState,
    /// Leases granted so far.
    pub attempts: u32,
    /// Failures reported so far.
    pub failures: u32,
    /// The current lease.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub lease: Option<LeaseView>,
    /// The result, once the task has completed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub result: Option<Payload>,
    /// The latest failure's reason.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub error: Option<String>,
    /// Ledger time of submission.
    pub created: Time,
    /// Ledger time at which the task finished.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub finished: Option<Time>,
    /// The attested results, for a task whose results are compared.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub found: Vec<Attestation>,
    /// The task's place in a workflow, read together with its state. Absent below feature level 26,
    /// where it takes a second request, and in reads that never leave the node.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub workflow: Option<WorkflowFields>,
    /// The task's version, pause and cancel. It is read like `workflow`, from feature level 27.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub run: Option<Box<RunView>>,
}

impl TaskInfo {
    /// Whether the task's accepted result differs from this attested one.
    pub fn is_outvoted(&self, attestation: &Attestation) -> bool {
        self.result.as_ref().is_some_and(|result| result.digest() != attestation.result)
    }
}

/// A page of tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskInfoPage {
    /// The tasks.
    pub tasks: Vec<TaskInfo>,
    /// The cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub cursor: Option<String>,
    /// Tasks by state, over all tasks of the namespace.
    pub counts: BTreeMap<TaskState, u64>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// A lease together with its task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedTask {
    /// The lease.
    pub lease: LeaseView,
    /// The task.
    pub spec: TaskDefinition,
    /// For a turn, the session's whole state, if that is small and the node has it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub state: Option<BTreeMap<String, Payload>>,
    /// For an external worker, the task's whole journal, if that is short and the node has it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub journal: Option<Vec<JournalEntry>>,
}

impl From<LeasedTask> for LeaseGrant {
    fn from(LeasedTask { lease, spec, state: _, journal: _ }: LeasedTask) -> Self {
        Self { lease, spec: spec.into() }
    }
}
