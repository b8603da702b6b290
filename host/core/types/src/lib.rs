//! Types shared by all Quorate crates: identifiers, time, limits, domain records, protocol
//! messages, and the [`Disk`], [`Network`] and [`NodeService`] traits that drivers implement.
//!
//! This crate depends on no other Quorate crate, and uses no clock, I/O or system entropy. Its
//! folders are layers (`base`, `model`, `protocol`, `server`), whose modules are all exported at the
//! root. Clients use the first three.

#![forbid(unsafe_code)]

mod base;
mod model;
mod protocol;
mod server;

pub use base::{
    address, cbor, early_close, error, feature_level, generation, id, limits, parse, rng, span,
    suggest, text, time, tolerant, window,
};
pub use model::*;
pub use protocol::*;
pub use server::*;

pub use agent::{AgentSpec, CapabilitySet, LoadSample, Requirements};
pub use disk::{Disk, DiskFile, OpenMode};
pub use error::{ErrorCode, RequestError};
pub use event::{Event, EventKind};
pub use faults::{ByzantineBehaviour, Faults};
pub use generation::Generation;
pub use id::{
    AgentId, CallId, Digest, GroupId, Incarnation, Index, NodeId, PolicyEpoch, TaskId, Term, Token,
    TraceId,
};
pub use network::{DisconnectReason, Inbox, Lane, Network, NetworkEvent, SendError};
pub use revision::EventRevision;
pub use service::{NodeService, Reply, Request};
pub use sharding::{GroupRole, ShardLayout};
pub use task::{Payload, Retry, Submission, TaskSpec, TaskState, Timeouts};
pub use time::Time;
