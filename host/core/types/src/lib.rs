//! Types shared by all Quorate crates: identifiers, time, limits, domain records, protocol
//! messages, and the [`Disk`], [`Network`] and [`NodeService`] traits that drivers implement.
//!
//! This crate depends on no other Quorate crate, and uses no clock, I/O or system entropy. Its
//! folders are layers (`base`, `model`, `protocol`, `server`), whose modules are all exported at the
//! root. Clients use the first three.

#![forbid(unsafe_code)]

/// Keeps the released names of renamed structs as deprecated aliases. Renamed enums are re-exported
/// instead, because variants cannot be imported through a type alias.
macro_rules! renamed {
    ($($old:ident => $new:ident),* $(,)?) => {$(
        #[doc = concat!("Renamed to [`", stringify!($new), "`].")]
        #[deprecated(note = "renamed; see the aliased type")]
        pub type $old = $new;
    )*};
}

mod base;
mod model;
mod protocol;
mod server;

pub use base::{
    address, cbor, error, feature_level, generation, id, limits, parse, rng, span, suggest, text,
    time, tolerant, window,
};
pub use model::*;
pub use protocol::*;
pub use server::*;

// Released module paths.
#[doc(hidden)]
pub use self::{attestation as finding, progress as word, service as door};
#[doc(hidden)]
pub use self::{
    deadlines as clocks, generation as era, http_egress as web, network as wire,
    sharding as layout, stream_protocol as link, suggest as nearest,
};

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
pub use task::{Payload, Retry, Submission, TaskDefinition, TaskSpec, TaskState, Timeouts};
pub use time::Time;

renamed! { LoadReading => LoadSample }
#[doc(hidden)]
pub use RequestError as Refusal;
