//! The interface through which the event loop runs agents and policies. A real node implements it
//! with WebAssembly components, and the simulator with fakes.

use bytes::Bytes;
use quorate_kernel::{
    Hosting, Preparation, PreparationError, PreparedComponent, WorkFailure, WorkOrder,
};
use quorate_types::Payload;
use quorate_types::agent_log::{LogLine, LogQuery};
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::service::ReplyFuture;
use quorate_types::session::Effects;

/// Runs a node's agents and prepares its plugins.
pub trait PluginHost: Send + Sync + 'static {
    /// Runs a call or task, reporting its start and progress to `listener`. Cancelled when dropped.
    /// The future may compute for long, so only tasks of [`Self::spawn`] poll it.
    fn run(
        &self,
        order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
    ) -> ReplyFuture<Result<Payload, WorkFailure>>;

    /// Like [`Self::run`], for a task. If state or events are to commit with its result, the host
    /// passes them to the callback before it returns that result.
    fn run_task(
        &self,
        order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
        _on_effects: Box<dyn FnOnce(Box<Effects>) + Send>,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        self.run(order, listener, position)
    }

    /// Starts a task on the agents' threads. The tasks that it spawns run there too.
    fn spawn(&self, task: ReplyFuture<()>);

    /// Validates and compiles a component for a slot, so that it can be instantiated without delay.
    fn prepare(
        &self,
        preparation: Preparation,
        component: Bytes,
    ) -> ReplyFuture<Result<PreparedComponent, PreparationError>>;

    /// Adds or removes a replica. The change applies to the work that is run after it.
    fn host(&self, change: Hosting);

    /// Returns the log lines that this node holds for an agent or a deployment, oldest first.
    fn logs(&self, query: &LogQuery) -> Vec<LogLine>;

    /// Saves policy state for the node's next start, on a best-effort basis.
    fn save_policy_state(&self, state: Bytes) -> ReplyFuture<()>;
}
