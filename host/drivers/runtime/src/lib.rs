//! The node runtime: feeds inputs to the kernel and executes its effects. It is generic over the
//! async runtime, the disk and the network, so the simulator runs the same code as production.
//!
//! * [`boot`]: the startup sequence, from a data directory to running Raft [`groups`].
//! * [`event_loop`]: the loop that owns the kernel, and the [`parts`] that it drives.
//! * [`handle`]: the service that the API calls, including key watches and backups.
//! * [`inbox`]: routes incoming frames and applied entries to their consumers.
//! * [`recovery`]: admission of data directories, and repair of corrupt logs and snapshots.
//! * [`discovery`]: the peers to connect to. [`generation`]: the cluster generation.
//! * [`relay`]: detours around cut links. `worker_filter`: drops what no worker node may send.
//! * [`blobs`]: blob transfer, replication and garbage collection.
//! * `archive`: stores and reads the packs of completed tasks. `session_packs`: those of sessions.
//! * [`gossip`]: the gossip keys, which run beside the kernel.
//! * `tunnel`: the watches, backups and council requests that servers run for worker nodes.
//! * `telemetry`: the metrics and trace spans of tasks, calls and members.
//! * [`plugin_host`]: the interface to agents and policies.
//! * [`queue`]: a bounded queue for any async runtime.

#![forbid(unsafe_code)]

mod access_flush;
mod archive;
pub mod blobs;
pub mod boot;
pub mod discovery;
pub mod event_loop;
pub mod generation;
pub mod gossip;
pub mod groups;
pub mod handle;
pub mod inbox;
pub mod parts;
pub mod plugin_host;
pub mod queue;
pub mod recovery;
pub mod relay;
#[cfg(test)]
#[path = "../../../../tests/fixtures/samples.rs"]
mod samples;
mod session_packs;
mod telemetry;
mod tunnel;
mod worker_filter;

pub use blobs::BlobExchange;
pub use discovery::{Contact, Dial, DiscoveryObserver};
pub use event_loop::EventLoop;
pub use groups::Groups;
pub use handle::{Handle, Origin};
pub use parts::Parts;
pub use plugin_host::PluginHost;
pub use recovery::admission::AdmissionError;
pub use recovery::{admission, repair};
pub use relay::Relay;
