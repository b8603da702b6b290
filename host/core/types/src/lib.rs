//! Types shared by all Quorate crates: identifiers, time, limits, domain records, protocol
//! messages, and the [`Disk`], [`Network`] and [`NodeService`] traits that drivers implement.
//!
//! This crate depends on no other Quorate crate, and uses no clock, I/O or system entropy. Its
//! folders are layers (`base`, `model`, `protocol`), whose modules are all exported at the root.

#![forbid(unsafe_code)]

mod base;
mod model;
mod protocol;

pub use base::{
    cbor, deadlines, disk, error, faults, generation, id, limits, metrics, network, quorum, rng,
    suggest, text, time,
};
pub use model::{
    agent, attestation, council, history, kv, member, plugin, progress, replay, revision, rollout,
    sharding, task, view,
};
pub use protocol::{http, http_egress, problem, service, stream_protocol};

// Released module paths.
#[doc(hidden)]
pub use self::{attestation as finding, progress as word, service as door};
#[doc(hidden)]
pub use self::{
    deadlines as clocks, generation as era, http_egress as web, network as wire,
    sharding as layout, stream_protocol as link, suggest as nearest,
};

pub use agent::{AgentSpec, CapabilitySet, LoadReading, Wanted};
pub use disk::{Disk, DiskFile, Open};
pub use error::Refusal;
pub use faults::{Character, Faults};
pub use generation::Era;
pub use id::{
    AgentId, CallId, Digest, GroupId, Incarnation, Index, NodeId, PolicyEpoch, TaskId, Term, Token,
    TraceId,
};
pub use network::{Gone, Inbox, Lane, SendError, Wire, WireEvent};
pub use revision::Revision;
pub use service::{Door, Event, EventKind, Reply, Request};
pub use sharding::{Layout, Role};
pub use task::{Payload, Retry, Submission, TaskSpec, TaskState, Timeouts};
pub use time::Time;
