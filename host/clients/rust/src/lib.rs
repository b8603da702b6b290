//! A typed client of the Quorate HTTP API `/v1`. Start with [`Client::new`], and serve work
//! with a [`Worker`]. If a node is
//! unreachable, silent or leaderless, the client fails over to another until the deadline.
//!
//! Retries are always safe. Idempotent requests are retried freely. Other writes carry a random
//! idempotency key, unless the caller gave one. A call is retried only if it is marked idempotent
//! or was definitely not accepted. An event stream resumes at its last revision on any node, and
//! reports an error if it cannot. An answer that is not a node's, such as a proxy's error page, counts
//! as a lost response.

#![forbid(unsafe_code)]

mod agents;
#[doc(hidden)]
pub mod binding;
mod client;
mod cluster;
#[doc(hidden)]
pub mod credentials;
mod error;
mod events;
mod gossip;
mod http;
mod json;
mod log;
mod mcp;
#[doc(hidden)]
pub mod proxy;
mod stream;
mod tasks;
mod worker;
mod worker_loop;

pub use agents::calls::{CallOptions, CallReply, CallRequest, CallStream};
pub use agents::swarms::{LeaderStream, Message};
pub use client::{Client, ClientOptions};
pub use cluster::backup::BackupStream;
pub use cluster::events::ClusterEventStream;
pub use cluster::{PolicyOptions, PolicySource};
pub use error::ClientError;
pub use events::{EventStream, StreamEvent};
pub use gossip::GossipStream;
pub use http::tls::tls_config;
pub use http::trace::with_traceparent;
pub use quorate_types::worker_stream::Language;
pub use stream::{
    Campaign, HolderStream, KvStream, LeaseOptions, LockGuard, SessionLease, StreamSession,
};
pub use tasks::events::{EventJson, TaskEventStream};
pub use tasks::output::{OutputEvent, TaskOutput};
pub use tasks::routing::TaskRouting;
pub use tasks::sessions::Session;
pub use tasks::watch::TaskStream;
pub use tasks::workflows::{GraphTask, WithWorkflow, WorkflowPage, WorkflowTree};
pub use worker_loop::{
    Child, Code, CodeError, CodeResult, Emitter, EntryValue, Job, JobError, OnFailure,
    ReplayProblem, SessionState, StepOptions, Worker, WorkflowFailure,
};
