//! The interface through which the event loop runs agents and policies. A real node implements it
//! with WebAssembly components, and the simulator with fakes.

use bytes::Bytes;
use quorate_kernel::{Fit, Preparation, Unfit, WorkFault, WorkOrder};
use quorate_types::Payload;
use quorate_types::progress::Listener;
use quorate_types::service::Pending;

/// Runs a node's agents and prepares its plugins.
// RENAME: PluginHost
pub trait Guests: Send + Sync + 'static {
    /// Runs a call or task, and reports its start and progress to `listener`. Dropping the future
    /// cancels the work.
    fn run(&self, order: WorkOrder, listener: Listener) -> Pending<Result<Payload, WorkFault>>;

    /// Validates and compiles a component for a slot, so that it can be instantiated without delay.
    fn prepare(&self, preparation: Preparation, component: Bytes) -> Pending<Result<Fit, Unfit>>;

    /// Saves policy state for the node's next start, on a best-effort basis.
    // RENAME: save_policy_state
    fn keep_learnt(&self, state: Bytes) -> Pending<()>;
}
