//! The sans-I/O core of one node: [`Input`]s go in and [`Effect`]s come out.
//!
//! The kernel forwards requests to leaders, routes calls, assigns tasks while it leads, and runs
//! the tasks leased to its own agents. It has no clock, socket or file, and it never applies a log
//! entry: Raft runs beside it and hands it an immutable view of the ledger.
//!
//! Each step of the event loop calls `handle` for every pending input, then `tick`, then
//! `poll_effect` until it returns `None`, and finally arms one timer for `poll_timeout`.
//!
//! | Subsystem | State that it owns |
//! |---|---|
//! | `request` | Pending requests, with their retries, reads and batches |
//! | `agents` | This node's registration, and three parts: hosted agents, external workers and deployments |
//! | `leader` | Lease timers and task placement for the groups that this node leads |
//! | `cluster` | Gossip, membership changes, the feature level and leader balancing |
//! | `plugins` | Activation, download and staged rollout of components |
//! | `routing` | Calls made at this node, and the index of agents that can serve them |
//! | `streams` | Subscriptions, and the live events and output of the groups that this node leads |
//! | `swarms` | Broadcasts and direct calls in flight, and the mailboxes of this node's agents |
//!
//! Subsystems borrow a `context`, which also lends them the failure policy, and request work with a
//! `message`. Only `kernel` knows them all. Imports run one way, in the order that `tests/tidy.rs`
//! lists: `io`, `frame`, `message`, `context` and `screen` are below every subsystem.

#![forbid(unsafe_code)]

mod agents;
mod calendar;
mod clock;
mod cluster;
mod context;
mod frame;
mod hosting;
pub mod io;
mod kernel;
mod leader;
mod message;
mod metrics;
mod plugins;
mod proposals;
mod request;
mod routing;
mod screen;
mod streams;
mod swarms;

pub use calendar::check_calendar;
pub use cluster::{HealthGauges, Upstream};
pub use frame::FRAME_VERSION;
pub use hosting::{DeploymentLoad, Hosting};
pub use io::{
    ApiRequestId, ArchiveLimits, Autopilot, CRASH_WINDOW, CRASHES_MAX, DiskHealth, DryRun, Effect,
    GroupChange, GroupChangeError, Input, KernelConfig, LEASE_TTL_DEFAULT, LocalAgent, LogFailure,
    MemberConfig, MemberInfo, Now, PREPARED_CACHE_SIZE, PackSource, Preparation, PreparationError,
    PreparedComponent, RestartRule, StoredPacks, SubscriptionId, Supervisor, Ticket,
    WEIGHT_DEFAULT, WorkFailure, WorkId, WorkOrder,
};
pub use kernel::Kernel;
pub use metrics::{KernelMetric, KernelMetrics};
pub use quorate_membership::FRAME_VERSION as GOSSIP_VERSION;
pub use quorate_signing::secret_cipher::SecretKeys;
pub use request::not_raised;
