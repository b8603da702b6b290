//! Hosts agent components, which execute tasks and calls.
//!
//! An agent is one instance in its own store and handles one work item at a time. The instance runs
//! on a fiber, which is suspended during async host calls and at the end of each time slice.
//! Cancellation, a missed deadline or a trap drops the store, because its memory is then in an
//! unknown state. The next work item gets a new instance.

mod action_calls;
pub mod actions;
mod bindings;
pub(crate) mod blobs;
mod cluster_calls;
mod console;
mod env;
mod grants;
mod host;
mod host_calls;
mod instance;
mod program;
mod rate;
mod redact;
mod shape;
mod wasi;
pub mod workflow;

pub use console::LogLimit;
pub(crate) use env::NoEnv;
pub use env::{AgentCall, AgentEnv, AgentMessage, ClusterEnv, Level};
pub use grants::{Grant, Grants, UnknownGrant};
pub(crate) use host::PROGRAM_NAME;
pub use host::{AgentComponent, AgentDescriptor, AgentHost};
pub use instance::{AgentFault, AgentInstance, Work, WorkKind};
pub use redact::Redactor;
pub(crate) use shape::Shape;
