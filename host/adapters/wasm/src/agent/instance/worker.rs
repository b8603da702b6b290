//! Runs work on the instance of a worker from source.
//!
//! Such an instance takes long to start, and it ends its own leases, which cancels the work. So a
//! cancellation does not drop it at once. The guest is told, and has some time to return.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::Payload;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::view::LeaseGrant;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{AgentInstance, LiveInstance};
use crate::agent::env::Level;
use crate::agent::gateway::CurrentWork;
use crate::agent::output::{Output, Relay};
use crate::agent::program::relayed;
use crate::agent::source_worker::Job;
use crate::agent::work::{AgentFault, Work, WorkKind};

/// The time in which the handler of cancelled work must return, or lose its instance.
const CANCEL_GRACE: Duration = Duration::from_secs(5);

impl AgentInstance {
    /// Runs a call, or a task with its `lease`. `wanted` closes when the work is cancelled. The
    /// result of a task is empty, because its end has been reported.
    ///
    /// Unless the component imports the core, a task's input must be its lease in JSON.
    pub async fn run_worker(
        &mut self,
        work: Work,
        lease: Option<LeaseGrant>,
        (listener, position): (Listener, ReadPosition),
        wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let _hold = self.component.shared.hold();
        let instance = match self.instance.take() {
            Some(instance) => instance,
            None => Box::pin(self.start_instance()).await?,
        };
        let output = (work.kind == WorkKind::Call).then(|| reply_stream(&instance));

        let mut result = Payload::default();
        let handled = async {
            let output = output.clone();
            let handled = if self.component.imports_core() {
                self.run_on_core(instance, work, lease, output, wanted).await
            } else {
                self.run_old_library(instance, work, output, wanted).await
            };

            // The other attempts have instances of their own, so no restart would help them.
            if let Err(AgentFault::Trapped(reason)) = handled {
                return Err(AgentFault::Failed(reason));
            }
            result = handled?;
            Ok(())
        };
        let Some(output) = &output else { return handled.await.map(|()| result) };

        relayed(handled, Relay::new(output, listener, Some(position))).await?;
        // Parts that the relay has not begun to send travel with the result.
        match result {
            Payload::Inline(rest) => Ok(Payload::Inline([output.take(), rest].concat().into())),
            Payload::Blob { .. } => Err(AgentFault::BadAnswer("a blob as a reply".to_owned())),
        }
    }

    async fn run_on_core(
        &mut self,
        mut instance: LiveInstance,
        work: Work,
        lease: Option<LeaseGrant>,
        output: Option<Arc<Output>>,
        wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let job = Job::accept(instance.store.data_mut(), &work, lease, output)?;
        let work = Work { input: Payload::default(), ..work };
        let abandoned = async {
            job.ended().await;
            sleep(CANCEL_GRACE).await;
        };

        // The guest yields after each time slice, so one task serves both.
        let handled = tokio::select! {
            biased;
            handled = self.work(instance, work, None, None) => handled,
            never = job.drive(wanted) => match never {},
            () = abandoned => Err(stuck()),
        };

        if !job.leaves_core_usable() {
            self.instance = None;
        }
        match handled {
            Err(fault) if !job.has_outcome() => Err(fault),
            // The job's outcome stands, whatever has happened to the instance since.
            Err(fault) => {
                self.env.log(Level::Error, &fault.to_string());
                job.take_outcome()
            }
            Ok(_empty) => job.take_outcome(),
        }
    }

    /// Runs the library of release 0.1.0, which uses the gateway's routes.
    async fn run_old_library(
        &mut self,
        instance: LiveInstance,
        work: Work,
        output: Option<Arc<Output>>,
        mut wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let gateway = instance.store.data().gateway.clone();
        let gateway = gateway.ok_or_else(|| AgentFault::Start("it has no source".to_owned()))?;

        let (notify, notices) = watch::channel(());
        let task = work.lease.map(|(task, _token)| task);
        gateway.set_work(Some(CurrentWork { task, output, wanted: notices }));

        let abandoned = async {
            wanted.changed().await.ok();
            drop(notify);
            sleep(CANCEL_GRACE).await;
        };
        let result = tokio::select! {
            biased;
            result = self.work(instance, work, None, None) => result,
            () = abandoned => Err(stuck()),
        };

        gateway.set_work(None);
        result
    }
}

fn reply_stream(instance: &LiveInstance) -> Arc<Output> {
    let limit = usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX);
    let output = Output::new(instance.store.data().buffers.create(limit));

    output.start_stream(None);
    Arc::new(output)
}

fn stuck() -> AgentFault {
    AgentFault::Failed(format!(
        "the handler still ran {} s after its work had ended, so its instance was stopped",
        CANCEL_GRACE.as_secs()
    ))
}
