//! Chooses an agent for each call or task, tracks in-flight calls, and handles failed attempts.
//!
//! * [`policy_loader`]: opens policy instances, each with a native fallback.
//! * [`endpoints`]: the table of agents that a router chooses from.
//! * [`router`]: leases batches of picks from a policy instance, and reports each outcome once.
//! * [`pool`], [`pools`]: the table and routers of each set of interchangeable agents.
//! * [`registry`]: the live index of agents by namespace and capability.
//! * [`versions`], [`version_stats`], [`canary_analysis`]: rollouts of a new policy version.
//! * [`scopes`]: the policies that serve only a namespace or a capability.
//! * [`work`]: the call or task as a router sees it.
//! * [`calls`]: attempts, deadlines and retries; [`recorder`]: a sample of recent decisions.
//! * [`traffic`]: the metrics of HTTP requests, by capability and server.
//! * [`failure`]: the failure policy, with its guard rails and circuit breakers.
//! * `policy_state`: saves policy state across restarts.
//!
//! The crate does not depend on Raft, sockets or clocks.

#![forbid(unsafe_code)]

pub mod calls;
pub mod canary_analysis;
mod departures;
pub mod encoding;
mod endpoints;
pub mod failure;
pub mod policy_loader;
mod policy_state;
pub mod pool;
pub mod pools;
pub mod recorder;
pub mod registry;
pub mod router;
pub mod scopes;
#[cfg(test)]
mod test_policies;
pub mod traffic;
pub mod version_stats;
pub mod versions;
pub mod work;

pub use calls::{
    BodyToParse, CallCtx, CallEffect, Calls, Delivery, HTTP_WAIT_MAX, negligible_wait,
};
pub use canary_analysis::{has_enough_calls, rollback_reason};
pub use endpoints::{Candidate, Endpoints, TableChange};
pub use failure::{
    FailedAttempt, FailureControl, FailureCounts, FailureEvent, Failures, Member, Planned, Subject,
};
pub use policy_loader::{
    GuardedFailure, GuardedPolicy, NativeSource, PolicyRef, PolicySource, UnavailablePolicy,
};
pub use pool::{Choice, ChoiceToken, Pool, ShadowPick};
pub use pools::{CachedPool, OPEN_POOLS_MAX, POOLS_MAX, PoolId, Pools};
pub use recorder::Recorder;
pub use registry::{Cursor, Entry, Registry};
pub use router::{NoPick, NoPickReason, Pick, Router};
pub use scopes::{PerScope, ScopeId, ScopedVersions, Scopes};
pub use traffic::Traffic;
pub use version_stats::{StatsByVersion, VersionTotals};
pub use versions::{CONTROL_PPM, SecondaryVersion, Versions};
pub use work::{ParsedBody, WorkItem};
