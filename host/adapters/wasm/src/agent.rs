//! Hosts agent components, which execute tasks and calls.
//!
//! An agent is one instance in its own store and handles one work item at a time. The instance runs
//! on a fiber, which is suspended during async host calls and at the end of each time slice.
//! Cancellation, a missed deadline or a trap drops the store, because its memory is then in an
//! unknown state. The next work item gets a new instance. Only a worker from source runs many work
//! items in one instance, which a [`WorkerPool`] manages.
//!
//! | Folder | Subject |
//! |---|---|
//! | `node` | The interface to the node: work, services, grants and settings |
//! | `running` | Admission, linking, instances and their output |
//! | `store` | The data in an instance's store, and the guest's types |
//! | `services` | Keys, calls, blobs, swarms, tasks and locks |
//! | `workflows` | Journals and sessions, on the worker core |
//! | `source_worker` | Python and JavaScript workers from source |
//! | `network` | Outgoing TCP and HTTP |
//! | `wasi` | WASI and its drafts |
//! | `telemetry` | Logs, traces, metrics and redaction |
//!
//! A module named `*_calls` implements host interfaces for its folder's subject.
//!
//! Imports between modules run one way, in an order that `tests/tidy.rs` checks:
//!
//! 1. The types in `node`, and the guest's types.
//! 2. Each subject's part of a store, and `store::state`, which holds the parts.
//! 3. The `*_calls` modules.
//! 4. Linking, admission and execution.

mod network;
mod node;
mod running;
mod services;
mod source_worker;
mod store;
mod telemetry;
mod wasi;
mod workflows;

pub(crate) use node::env::NoEnv;
pub use node::env::{AgentEnv, ClusterEnv, Level};
pub use node::grants::{Grant, Grants, UnknownGrant};
pub use node::message::{AgentCall, AgentMessage};
pub use node::settings::AgentSettings;
pub use node::work::{AgentFault, Completion, Turn, Work, WorkKind};
pub use node::{actions, workflow};
pub(crate) use running::host::PROGRAM_NAME;
pub use running::host::{AgentComponent, AgentDescriptor, AgentHost};
pub use running::instance::{AgentInstance, IMPORT_TIMEOUT_MS, WorkerPool};
pub(crate) use running::shape::Shape;
pub use source_worker::interpret::SharedFolder;
pub(crate) use source_worker::layers::StoredWorker;
pub use source_worker::layers::{LayerStore, LoadedLayers};
pub use telemetry::console::LogLimit;
pub use telemetry::redact::Redactor;
