//! The bodies that carry tasks and schedules, and their conversion from the node's own types.
//!
//! Rust clients up to feature level 25 reject an unknown field in a task's `spec`, in a quota, and
//! in a few smaller records. A field that is added to one of those is sent only in
//! [`Shape::Current`], which a client selects with a header. Other records can grow in any shape.

use std::collections::BTreeMap;

use quorate_types::attestation::Attestation;
use quorate_types::feature_level::FEATURE_LEVEL_PAUSES;
use quorate_types::http::{API_VERSION, HEADER_API_VERSION, HandedCall, JournalOutcome, Receipt};
use quorate_types::quota::QuotaView;
use quorate_types::schedule::{Overlap, ScheduleInfo, ScheduleInfoPage};
use quorate_types::task_info::{LeasedTask, TaskInfo};
use quorate_types::view::LeaseView;
use quorate_types::worker::{PolledWork, WorkerCall, WorkerCallId};
use quorate_types::workflow::JournalEntry;
use quorate_types::{Payload, TaskDefinition, TaskId, TaskSpec, TaskState, Time};
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::broadcasts::CallBody;
use crate::server::{Api, ApiError};

/// The fields that a client can read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Strict records have only the fields that every released client knows.
    #[default]
    Released,
    /// All fields.
    Current,
}

impl Shape {
    /// Parses the header. A later client's version gets the newest shape that this node has.
    pub(crate) fn of_header(text: &str) -> Result<Self, ApiError> {
        match text.trim().parse::<u32>() {
            Ok(API_VERSION..) => Ok(Self::Current),
            Ok(1..) => Ok(Self::Released),
            Ok(0) | Err(_) => Err(ApiError::invalid(
                format!("the {HEADER_API_VERSION} header `{text}` is not a version"),
                format!("send {API_VERSION}, or omit the header"),
            )),
        }
    }

    /// Leaves out the caps that the client would reject.
    pub(crate) fn fit_quota(self, view: &mut QuotaView) {
        for amounts in [&mut view.quota.stored, &mut view.usage.stored] {
            amounts.deployments = self.added(amounts.deployments);
            amounts.blob_bytes = self.added(amounts.blob_bytes);
        }
    }

    /// Leaves out a field that released clients reject.
    fn added<T>(self, field: Option<T>) -> Option<T> {
        field.filter(|_value| self == Self::Current)
    }
}

/// A task as its submitter described it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskSpec")]
pub(crate) struct SpecBody {
    #[serde(flatten)]
    released: TaskSpec,
    /// The task's fairness key. Needs the header `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    fairness_key: Option<String>,
    /// For a turn, the name of its session. Needs the header `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
}

impl SpecBody {
    fn new(task: TaskDefinition, shape: Shape) -> Self {
        let fairness_key = shape.added(task.fairness_key.clone());
        let session = shape.added(task.session.as_ref().map(|session| session.name.clone()));
        Self { released: task.into(), fairness_key, session }
    }
}

/// A task's current state.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskView")]
pub(crate) struct TaskBody {
    /// The task's id.
    id: TaskId,
    /// As submitted.
    spec: SpecBody,
    /// The lifecycle state.
    pub(crate) state: TaskState,
    /// Leases granted so far.
    pub(crate) attempts: u32,
    /// Failures reported so far.
    failures: u32,
    /// The current lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<LeaseView>,
    /// The result, once the task has completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) result: Option<Payload>,
    /// The latest failure's reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Ledger time of submission.
    created: Time,
    /// Ledger time at which the task finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    finished: Option<Time>,
    /// The attested results, for a task whose results are compared.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    found: Vec<Attestation>,
}

impl TaskBody {
    pub(crate) fn new(task: TaskInfo, shape: Shape) -> Self {
        Self {
            id: task.id,
            spec: SpecBody::new(task.spec, shape),
            state: task.state,
            attempts: task.attempts,
            failures: task.failures,
            lease: task.lease,
            result: task.result,
            error: task.error,
            created: task.created,
            finished: task.finished,
            found: task.found,
        }
    }
}

/// One task.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskResponse")]
pub(crate) struct OneTask {
    /// The task.
    #[serde(flatten)]
    pub(crate) task: TaskBody,
    /// Whether the read skipped the leader and may be stale.
    pub(crate) stale: bool,
}

/// A lease together with its task, as handed to a worker.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LeaseGrant")]
struct LeaseBody {
    /// The lease.
    lease: LeaseView,
    /// The task.
    spec: SpecBody,
    /// For a turn, the whole state of its session, unless the worker must read it. Needs the header
    /// `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<BTreeMap<String, Payload>>,
    /// The task's whole journal, unless the worker must read it. Needs the header
    /// `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<Vec<JournalEntry>>,
    /// The cluster's feature level, from 27 on. Needs the header `quorate-api-version: 2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<u32>,
}

fn lease_bodies(leases: Vec<LeasedTask>, shape: Shape, api: &Api) -> Vec<LeaseBody> {
    let level = Some(api.node.feature_level()).filter(|level| *level >= FEATURE_LEVEL_PAUSES);
    let body = |LeasedTask { lease, spec, state, journal }| LeaseBody {
        lease,
        spec: SpecBody::new(spec, shape),
        state: shape.added(state),
        journal: shape.added(journal),
        feature_level: shape.added(level),
    };
    leases.into_iter().map(body).collect()
}

/// Encodes one lease, with all of its fields.
pub(crate) fn lease_json(lease: LeasedTask, api: &Api) -> Vec<u8> {
    let body = lease_bodies(vec![lease], Shape::Current, api).pop();
    serde_json::to_vec(&body).unwrap_or_default()
}

/// The answer to a poll; empty if the wait timed out.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Leases")]
pub(crate) struct LeasesBody {
    /// The leased tasks.
    leases: Vec<LeaseBody>,
}

impl LeasesBody {
    pub(crate) fn new(leases: Vec<LeasedTask>, shape: Shape, api: &Api) -> Self {
        Self { leases: lease_bodies(leases, shape, api) }
    }
}

/// The answer to a poll of a worker that takes calls.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Work")]
pub(crate) struct WorkBody {
    /// The leased tasks.
    leases: Vec<LeaseBody>,
    /// The calls.
    #[schemars(with = "Vec<HandedCall>")]
    calls: Vec<CallBody>,
    /// The calls that the poll listed as running, and whose callers no longer wait.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cancelled: Vec<WorkerCallId>,
}

impl WorkBody {
    pub(crate) fn new(work: PolledWork, shape: Shape, api: &Api) -> Self {
        let PolledWork { leases, calls, cancelled, heads } = work;
        let mut heads = heads.into_iter().peekable();
        let with_head = |call: WorkerCall| {
            // Both lists have the same order.
            let head = heads.next_if(|(id, _head)| *id == call.id);
            api.broadcasts.body_of(HandedCall::new(call, head.map(|(_id, head)| head)))
        };
        let calls = calls.into_iter().map(with_head).collect();
        Self { leases: lease_bodies(leases, shape, api), calls, cancelled }
    }
}

/// The answer to an exchange.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Exchanged")]
pub(crate) struct ExchangedBody {
    /// One receipt per result, in request order.
    results: Vec<Receipt>,
    /// One outcome per write to a journal, in request order; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) writes: Vec<JournalOutcome>,
    /// One receipt per reply, in request order.
    replies: Vec<Receipt>,
    /// The leased tasks.
    leases: Vec<LeaseBody>,
    /// The calls.
    #[schemars(with = "Vec<HandedCall>")]
    calls: Vec<CallBody>,
    /// The running calls whose callers no longer wait.
    cancelled: Vec<WorkerCallId>,
}

impl ExchangedBody {
    pub(crate) fn new(results: Vec<Receipt>, replies: Vec<Receipt>, work: WorkBody) -> Self {
        let WorkBody { leases, calls, cancelled } = work;
        Self { results, writes: Vec::new(), replies, leases, calls, cancelled }
    }
}

/// A schedule and its firings.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ScheduleView")]
pub(crate) struct ScheduleBody {
    /// The schedule's namespace.
    namespace: String,
    /// The schedule's name.
    name: String,
    /// The cron expression.
    cron: String,
    /// The time zone in which `cron` is read.
    time_zone: String,
    /// Whether the schedule is paused.
    paused: bool,
    /// The treatment of a firing while the previous task is unfinished.
    overlap: Overlap,
    /// The task that each firing submits.
    task: SpecBody,
    /// The time at which the schedule was added.
    created: Time,
    /// The next firing. There is none while the schedule is paused, or after its last one.
    next: Option<Time>,
    /// The number of tasks submitted so far.
    fired: u64,
    /// The latest firing that was submitted.
    last: Option<Time>,
    /// The task of that firing.
    last_task: Option<TaskId>,
    /// The latest firing that was skipped because the cluster could not submit it in time.
    last_missed: Option<Time>,
    /// Whether attempts lost with a worker count against the task's `retry.attempts_max`.
    counts_lost: bool,
}

impl ScheduleBody {
    pub(crate) fn new(schedule: ScheduleInfo, shape: Shape) -> Self {
        Self {
            task: SpecBody::new(schedule.task_with_overlap(), shape),
            namespace: schedule.namespace,
            name: schedule.name,
            cron: schedule.cron,
            time_zone: schedule.time_zone,
            paused: schedule.paused,
            overlap: schedule.overlap,
            created: schedule.created,
            next: schedule.next,
            fired: schedule.fired,
            last: schedule.last,
            last_task: schedule.last_task,
            last_missed: schedule.last_missed,
            counts_lost: schedule.counts_lost,
        }
    }
}

/// One page of schedules, ordered by name.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SchedulePage")]
pub(crate) struct SchedulesBody {
    /// The schedules.
    schedules: Vec<ScheduleBody>,
    /// The cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    /// Whether the read skipped the leader and may be stale.
    stale: bool,
}

impl SchedulesBody {
    pub(crate) fn new(page: ScheduleInfoPage, shape: Shape) -> Self {
        let ScheduleInfoPage { schedules, cursor, stale } = page;
        let schedules = schedules.into_iter().map(|one| ScheduleBody::new(one, shape)).collect();
        Self { schedules, cursor, stale }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::task::LABEL_FAIRNESS_KEY;
    use quorate_types::tolerant::read_response;

    use super::*;

    #[test]
    fn only_the_current_shape_has_fields_that_released_clients_reject() {
        let task = TaskDefinition::default().with_fairness_key("tenant");
        let json = |shape| serde_json::to_value(SpecBody::new(task.clone(), shape)).expect("JSON");
        let released = TaskSpec::from(task.clone());

        assert_eq!(json(Shape::Released), serde_json::to_value(&released).expect("JSON"));

        let current = json(Shape::Current);
        assert_eq!(current["fairness_key"], "tenant");
        assert_eq!(current["labels"][LABEL_FAIRNESS_KEY], "tenant");
        assert!(serde_json::from_value::<TaskSpec>(current.clone()).is_err());
        assert_eq!(read_response(|| serde_json::from_value(current)).ok(), Some(released));
    }

    #[test]
    fn header_selects_the_shape() {
        let shapes = ["1", "2", " 3", "0", "two"].map(|text| Shape::of_header(text).ok());
        let current = Some(Shape::Current);
        assert_eq!(shapes, [Some(Shape::Released), current, current, None, None]);
    }
}
