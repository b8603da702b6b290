//! Runs work on the instance of a worker from source.
//!
//! Such an instance takes long to start, and it ends its own leases, which cancels the work. So a
//! cancellation does not drop it at once. The guest is told, and has some time to return.

use std::sync::Arc;

use quorate_types::Payload;
use quorate_types::progress::{Listener, ReadPosition};
use tokio::sync::watch;
use tokio::time::sleep;
use wasmtime::{UpdateDeadline, bail};

use super::{AgentInstance, LiveInstance, fault_of_trap};
use crate::agent::node::env::Level;
use crate::agent::node::work::{AgentFault, Work, WorkKind};
use crate::agent::running::output::{Output, Relay};
use crate::agent::running::program::relayed;
use crate::agent::running::shape::Entry;
use crate::agent::source_worker::gateway::CurrentWork;
use crate::agent::source_worker::process::{CANCEL_GRACE, Outcome, Process, Subject, stuck};
use crate::agent::store::bindings::exports::quorate::agent::working;
use crate::agent::store::state::AgentState;
use crate::limits::Slice;

/// The end of an instance that still had attempts.
pub(super) struct Crash {
    fault: AgentFault,
    /// Whether the instance has run several attempts, so that the culprit is unknown.
    was_shared: bool,
}

impl Crash {
    pub(super) fn fault_of(&self, subject: Subject) -> AgentFault {
        // The guest's last words may be about another caller's work, so they go only to the log.
        let reason =
            "its instance has crashed while it ran several attempts; see `quorate agent logs`";

        match subject {
            _ if !self.was_shared || self.fault == AgentFault::OutOfMemory => self.fault.clone(),
            Subject::Task(_task) => AgentFault::Interrupted(reason.to_owned()),
            // Only its caller may repeat a call that has started.
            Subject::Call(_trace) => AgentFault::Failed(reason.to_owned()),
        }
    }
}

impl AgentInstance {
    /// The core of an instance that has started.
    pub(super) fn process(&self) -> Result<Arc<Process>, AgentFault> {
        let Some(instance) = &self.instance else { unreachable!("the instance has started") };
        let process = instance.store.data().process();
        process.cloned().map_err(|error| AgentFault::Failed(error.to_string()))
    }

    /// Runs the guest until its core has no jobs, and retains the instance if it can take more.
    pub(super) async fn serve(&mut self, process: &Process) -> Option<Crash> {
        let _hold = self.component.shared.hold();
        let Some(mut instance) = self.instance.take() else { unreachable!("it has started") };

        // The guest yields after each time slice, so one task serves both.
        let handled = tokio::select! {
            biased;
            handled = run_guest(&mut instance) => handled,
            () = process.drive() => return None,
        };

        let state = instance.store.data_mut();
        let fault = match handled {
            Ok(()) if process.is_idle() => {
                state.end_work();
                let is_usable = !process.is_retired() && state.shrink() && !state.is_leaking();
                self.instance = is_usable.then_some(instance);
                return None;
            }
            Ok(()) => AgentFault::Failed("the guest has returned before the end of its job".into()),
            Err(error) => as_failure(fault_of_trap(state, &error)),
        };

        self.env.log(Level::Error, &fault.to_string());
        process.finish_ended();
        Some(Crash { fault, was_shared: process.was_shared() })
    }

    /// Runs work on a deployment that release 0.1.0 has stored, whose library uses the gateway's routes.
    /// A task's input is its lease in JSON, and its result is empty, because its end has been reported.
    /// `wanted` closes when the work is cancelled.
    pub async fn run_old_library(
        &mut self,
        work: Work,
        reader: (Listener, ReadPosition),
        mut wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let _hold = self.component.shared.hold();
        let instance = match self.instance.take() {
            Some(instance) => instance,
            None => Box::pin(self.start_instance()).await?,
        };

        let state = instance.store.data();
        let output = (work.kind == WorkKind::Call).then(|| Output::of_reply(&state.buffers));
        let gateway = state.gateway.clone();
        let gateway = gateway.ok_or_else(|| AgentFault::Start("it has no source".to_owned()))?;

        let (notify, notices) = watch::channel(());
        let task = work.lease.map(|(task, _token)| task);
        gateway.set_work(Some(CurrentWork { task, output: output.clone(), wanted: notices }));

        let abandoned = async {
            wanted.changed().await.ok();
            drop(notify);
            sleep(CANCEL_GRACE).await;
        };
        let handled = async {
            tokio::select! {
                biased;
                result = self.work(instance, work, None, None) => result.map_err(as_failure),
                () = abandoned => Err(stuck()),
            }
        };

        let result = streamed(handled, output, reader).await;
        gateway.set_work(None);
        result
    }
}

async fn run_guest(instance: &mut LiveInstance) -> wasmtime::Result<()> {
    let LiveInstance { store, entry: Entry::Working(agent) } = instance else {
        unreachable!("only a component with `working` has source")
    };

    store.data_mut().start_serving();
    if let Slice::Time(_) = store.data().limits.slice {
        // The previous slice may have ended while the instance was idle.
        store.set_epoch_deadline(1);
        store.epoch_deadline_callback(|mut store| on_slice_ended(store.data_mut()));
    }

    // The jobs come from the core, and their outcomes go there.
    let ignored = working::Work {
        kind: working::Kind::Task,
        id: String::new(),
        attempt: 0,
        capability: String::new(),
        content_type: String::new(),
        input: working::Payload::Inline(Vec::new()),
        trace: String::new(),
    };
    loop {
        let answer = agent.quorate_agent_working().call_handle(&mut *store, &ignored).await?;
        if !matches!(answer, Ok(working::Payload::Inline(goes_on)) if !goes_on.is_empty()) {
            return Ok(());
        }
    }
}

/// Stops a guest that has kept several attempts from running for too long. One that has a single
/// attempt may compute until that attempt's timeout.
fn on_slice_ended(state: &mut AgentState) -> wasmtime::Result<UpdateDeadline> {
    let is_shared = state.process()?.job_count() > 1;
    state.busy_slices = if is_shared { state.busy_slices + 1 } else { 0 };

    if state.busy_slices > state.limits.busy_slices_max {
        bail!("a handler has computed for too long without letting the other attempts run");
    }
    Ok(UpdateDeadline::Yield(1))
}

/// A trap is no crash of the replica, because a restart would not help the other instances.
fn as_failure(fault: AgentFault) -> AgentFault {
    if let AgentFault::Trapped(reason) = fault { AgentFault::Failed(reason) } else { fault }
}

/// Waits for the outcome of a task, or of a call while its `output` goes to the reader.
pub(super) async fn streamed(
    outcome: impl Future<Output = Outcome>,
    output: Option<Arc<Output>>,
    (listener, position): (Listener, ReadPosition),
) -> Outcome {
    let Some(output) = output else { return outcome.await };

    let mut result = Payload::default();
    let handled = async {
        result = outcome.await?;
        Ok(())
    };
    relayed(handled, Relay::new(&output, listener, Some(position))).await?;

    // Parts that the relay has not begun to send travel with the result.
    match result {
        Payload::Inline(rest) => Ok(Payload::Inline([output.take(), rest].concat().into())),
        Payload::Blob { .. } => Err(AgentFault::BadAnswer("a blob as a reply".to_owned())),
    }
}
