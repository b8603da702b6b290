//! The work that a poll returns, with the fields that [`LeaseGrant`] lacks.

use std::collections::BTreeMap;

use quorate_types::feature_level::FEATURE_LEVEL_PAUSES;
use quorate_types::session::SessionId;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::{WorkerCall, WorkerCallId};
use quorate_types::workflow::JournalEntry;
use quorate_types::{Payload, TaskSpec};
use serde::Deserialize;

#[derive(Deserialize)]
pub(super) struct Work {
    pub(super) leases: Vec<Leased>,
    pub(super) calls: Vec<WorkerCall>,
    pub(super) cancelled: Vec<WorkerCallId>,
}

#[derive(Deserialize)]
#[serde(from = "LeaseBody")]
pub(super) struct Leased {
    pub(super) grant: LeaseGrant,
    pub(super) session: Option<SessionId>,
    /// The session's whole state, unless the worker must read it.
    pub(super) state: Option<BTreeMap<String, Payload>>,
    /// The task's whole journal, unless the worker must read it.
    pub(super) journal: Option<Vec<JournalEntry>>,
    /// Whether this worker has started the attempt before, and may have recorded steps.
    pub(super) is_repeat: bool,
    /// Whether the cluster has feature level 27, with its notes and routes for runs.
    pub(super) has_run_features: bool,
}

#[derive(Deserialize)]
struct LeaseBody {
    lease: LeaseView,
    spec: SpecBody,
    state: Option<BTreeMap<String, Payload>>,
    journal: Option<Vec<JournalEntry>>,
    /// Absent below level 27.
    feature_level: Option<u32>,
}

#[derive(Deserialize)]
struct SpecBody {
    #[serde(flatten)]
    spec: TaskSpec,
    /// Any task can have the label `quorate.session`, but only a turn has this.
    session: Option<String>,
}

impl From<LeaseBody> for Leased {
    fn from(LeaseBody { lease, spec, state, journal, feature_level }: LeaseBody) -> Self {
        let SpecBody { spec, session } = spec;
        let capability = spec.capabilities.first().map_or("", String::as_str);
        let session = session.map(|name| SessionId::new(&spec.namespace, capability, &name));
        Self {
            grant: LeaseGrant { lease, spec },
            session,
            state,
            journal,
            is_repeat: false,
            has_run_features: feature_level >= Some(FEATURE_LEVEL_PAUSES),
        }
    }
}
