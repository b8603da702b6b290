//! Hosts agent components, which execute tasks and calls.
//!
//! An agent is one instance in its own store and handles one work item at a time. The instance runs
//! on a fiber, which is suspended during async host calls and at the end of each time slice.
//! Cancellation, a missed deadline or a trap drops the store, because its memory is then in an
//! unknown state. The next work item gets a new instance. Only a worker from source runs many work
//! items in one instance, which a [`WorkerPool`] manages.
//!
//! Imports run one way. Each module may use only those before it:
//!
//! 1. The types that a node sees: `work`, `message`, `actions`, `workflow`, `env`, `grants`,
//!    `settings`.
//! 2. The types that a guest sees: `resources`, `bindings`, `arguments`.
//! 3. The parts of a store: `rate`, `redact`, `traces`, `console`, `output`, `layers`, `gateway`,
//!    `tcp`, `wasi`, `worker_core`, `attempt`, `process`, and `state`, which holds them.
//! 4. The host interfaces: `host_calls`, `http_calls`, `blobs`, `cluster_calls`, `action_calls`,
//!    `lock_calls`, `workflow_calls`, `tcp_calls`, `source_worker`, `metric_calls`, `file_calls`,
//!    `wasi_calls`, `standard_calls`.
//! 5. Linking, admission and execution: `program`, `shape`, `host`, `instance`, `interpret`.

mod action_calls;
pub mod actions;
mod arguments;
mod attempt;
mod bindings;
mod blobs;
mod cluster_calls;
mod console;
mod env;
mod file_calls;
mod gateway;
mod grants;
mod host;
mod host_calls;
mod http_calls;
mod instance;
mod interpret;
pub(crate) mod layers;
mod lock_calls;
mod message;
mod metric_calls;
mod output;
mod process;
mod program;
mod rate;
mod redact;
mod resources;
mod settings;
mod shape;
mod source_worker;
mod standard_calls;
mod state;
mod tcp;
mod tcp_calls;
mod traces;
mod wasi;
mod wasi_calls;
mod work;
mod worker_core;
pub mod workflow;
mod workflow_calls;

pub use console::LogLimit;
pub(crate) use env::NoEnv;
pub use env::{AgentEnv, ClusterEnv, Level};
pub use grants::{Grant, Grants, UnknownGrant};
pub(crate) use host::PROGRAM_NAME;
pub use host::{AgentComponent, AgentDescriptor, AgentHost};
pub use instance::{AgentInstance, IMPORT_TIMEOUT_MS, WorkerPool};
pub use interpret::SharedFolder;
pub use message::{AgentCall, AgentMessage};
pub use redact::Redactor;
pub use settings::AgentSettings;
pub(crate) use shape::Shape;
pub use work::{AgentFault, Completion, Turn, Work, WorkKind};
