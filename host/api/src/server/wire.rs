//! The bodies that hand work to a worker.

use quorate_types::http::{HandedCall, JournalOutcome, Receipt};
use quorate_types::view::LeaseGrant;
use quorate_types::worker::{Work, WorkerCall, WorkerCallId};
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::Api;
use crate::server::broadcasts::CallBody;

/// A lease together with its task, as handed to a worker.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LeaseGrant")]
struct LeaseBody {
    #[serde(flatten)]
    grant: LeaseGrant,
    /// The cluster's feature level.
    // A stored deployment from source has its own copy of the client library, which reads this.
    feature_level: u32,
}

fn lease_bodies(leases: Vec<LeaseGrant>, api: &Api) -> Vec<LeaseBody> {
    let feature_level = api.node.feature_level();
    leases.into_iter().map(|grant| LeaseBody { grant, feature_level }).collect()
}

/// Encodes one lease.
pub(crate) fn lease_json(grant: LeaseGrant, api: &Api) -> Vec<u8> {
    let body = LeaseBody { grant, feature_level: api.node.feature_level() };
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
    pub(crate) fn new(leases: Vec<LeaseGrant>, api: &Api) -> Self {
        Self { leases: lease_bodies(leases, api) }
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
    pub(crate) fn new(work: Work, api: &Api) -> Self {
        let Work { leases, calls, cancelled, heads, broadcasts } = work;
        assert!(broadcasts.is_empty(), "only a stream's polls are standing");

        let mut heads = heads.into_iter().peekable();
        let with_head = |call: WorkerCall| {
            // Both lists have the same order.
            let head = heads.next_if(|(id, _head)| *id == call.id);
            api.broadcasts.body_of(HandedCall::new(call, head.map(|(_id, head)| head)))
        };
        let calls = calls.into_iter().map(with_head).collect();
        Self { leases: lease_bodies(leases, api), calls, cancelled }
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
