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

mod access;
mod agent_search;
mod agents;
mod attempts;
mod backup;
mod calls;
mod client;
mod cluster;
mod cluster_events;
mod council;
mod deployments;
mod deprecated;
mod doctor;
mod error;
mod events;
mod exchange;
mod gossip;
mod mcp;
mod membership;
mod output;
mod plugins;
mod queues;
mod reconnect;
mod response;
mod retry;
mod schedules;
mod sse;
mod stream;
mod swarms;
mod tasks;
mod tls;
mod trace;
mod upload;
mod watch;
mod worker;
mod worker_loop;

pub use backup::BackupStream;
pub use calls::{CallReply, CallRequest, CallStream};
pub use client::{Client, ClientOptions};
pub use cluster::{PolicyOptions, PolicySource};
pub use cluster_events::ClusterEventStream;
pub use deprecated::*;
pub use error::ClientError;
pub use events::{EventStream, StreamEvent};
pub use gossip::GossipStream;
pub use output::{OutputEvent, TaskOutput};
pub use stream::{
    Campaign, HolderStream, KvStream, LeaseOptions, LockGuard, SessionLease, StreamSession,
};
pub use swarms::{LeaderStream, Message};
pub use tls::tls_config;
pub use trace::with_traceparent;
pub use watch::TaskStream;
pub use worker_loop::{Job, JobError, Worker};
