//! The services behind `quorate:actions`, and the capabilities of leadership notifications.

use quorate_types::council::{Decided, Decisions, Proposal};
use quorate_types::service::BorrowedFuture;
use quorate_types::view::TaskView;
use quorate_types::{CapabilitySet, RequestError, Submission, TaskId, Token};

use super::message::AgentMessage;

/// The capability that a node invokes when its agent becomes a swarm's leader.
pub const STARTED_LEADING: &str = "started-leading";
/// The capability that a node invokes when its agent ceases to be a swarm's leader.
pub const STOPPED_LEADING: &str = "stopped-leading";

/// Whether only an agent's own node may invoke this capability.
pub fn is_notification(capability: &str) -> bool {
    matches!(capability, STARTED_LEADING | STOPPED_LEADING)
}

/// Removes the notifications from an agent's capabilities, unless it has no others.
pub fn routable(declared: &CapabilitySet) -> CapabilitySet {
    let others = declared.names().iter().filter(|name| !is_notification(name));
    let others: CapabilitySet = others.cloned().collect();
    if others.names().is_empty() { declared.clone() } else { others }
}

/// The pending result of an action.
pub type Action<'a, T> = BorrowedFuture<'a, Result<T, RequestError>>;

/// A lock that an agent has taken. Dropping it releases the lock.
pub trait HeldLock: Send + Sync {
    /// Returns the fencing token.
    fn token(&self) -> Token;

    /// Whether the lock is still held, by a linearizable read.
    fn is_held(&self) -> Action<'_, bool>;

    /// Releases the lock if it is still held.
    fn release(&self) -> Action<'_, ()>;
}

/// The actions of one agent, which the implementation confines to the agent's namespace.
pub trait ActionsEnv: Send + Sync {
    /// Submits a task, after setting its namespace and nonce.
    fn submit(&self, submission: Submission) -> Action<'_, TaskId>;

    /// Returns a task once it has finished, or as it is after `wait_ms`.
    fn task(&self, id: TaskId, wait_ms: u64) -> Action<'_, TaskView>;

    /// Cancels a task.
    fn cancel(&self, id: TaskId) -> Action<'_, ()>;

    /// Takes a lock, or returns `None` if it is still taken after `wait_ms`.
    fn lock(&self, name: String, wait_ms: u64) -> Action<'_, Option<Box<dyn HeldLock>>>;

    /// Adds the agent to a swarm, or removes it.
    fn set_membership(&self, swarm: String, is_member: bool) -> Action<'_, ()>;

    /// Starts to deliver a message. Fails with `Busy` while too many are unfinished.
    fn post(&self, message: AgentMessage) -> Result<(), RequestError>;

    /// Waits until the council has decided a proposal. With an empty key, the decision is a new one.
    fn propose(&self, proposal: Proposal, timeout_ms: u64) -> Action<'_, Decided>;

    /// Lists a topic's decisions above a height, waiting up to `wait_ms` for the first.
    fn decisions(
        &self,
        topic: String,
        after: u64,
        limit: u32,
        wait_ms: u64,
    ) -> Action<'_, Decisions>;
}
