//! Runs work on the instance of a worker from source.
//!
//! Such an instance takes long to start, and it ends its own leases, which cancels the work. So a
//! cancellation does not drop it at once. The guest is told, and has some time to return.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::Payload;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::progress::{Listener, ReadPosition};
use tokio::sync::watch;

use super::{AgentInstance, LiveInstance};
use crate::agent::gateway::{CurrentWork, Gateway};
use crate::agent::output::{Output, Relay};
use crate::agent::program::relayed;
use crate::agent::work::{AgentFault, Work, WorkKind};

/// The time in which the handler of cancelled work must return, or lose its instance.
const CANCEL_GRACE: Duration = Duration::from_secs(5);

impl AgentInstance {
    /// Runs a call, or a task whose input is its lease in JSON. `wanted` closes when the work is
    /// cancelled. The result of a task is empty, because the guest has reported its end.
    pub async fn run_worker(
        &mut self,
        work: Work,
        (listener, position): (Listener, ReadPosition),
        mut wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let _hold = self.component.shared.hold();
        let mut instance = match self.instance.take() {
            Some(instance) => instance,
            None => Box::pin(self.start_instance()).await?,
        };
        let (notify, notices) = watch::channel(());
        let (gateway, output) = begin(&mut instance, &work, notices)?;

        let running = async {
            let mut result = Payload::default();
            let handled = async {
                result = self.work(Some(instance), work, None, None, None).await?;
                Ok(())
            };
            let Some(output) = output else { return handled.await.map(|()| result) };

            relayed(handled, Relay::new(&output, listener, Some(position))).await?;
            // Parts that the relay has not begun to send travel with the result.
            match result {
                Payload::Inline(rest) => Ok(Payload::Inline([output.take(), rest].concat().into())),
                Payload::Blob { .. } => Err(AgentFault::BadAnswer("a blob as a reply".to_owned())),
            }
        };
        let abandoned = async {
            wanted.changed().await.ok();
            drop(notify);
            tokio::time::sleep(CANCEL_GRACE).await;
        };

        let result = tokio::select! {
            biased;
            result = running => result,
            () = abandoned => Err(AgentFault::Failed(format!(
                "the handler still ran {} s after its work had ended, so its instance was stopped",
                CANCEL_GRACE.as_secs()
            ))),
        };
        gateway.set_work(None);

        // The other attempts have instances of their own, so no restart would help them.
        if let Err(AgentFault::Trapped(reason)) = result {
            return Err(AgentFault::Failed(reason));
        }
        result
    }
}

/// Tells the instance's gateway of the work. A call gets a stream for its reply.
fn begin(
    instance: &mut LiveInstance,
    work: &Work,
    wanted: watch::Receiver<()>,
) -> Result<(Arc<Gateway>, Option<Arc<Output>>), AgentFault> {
    let state = instance.store.data_mut();
    let gateway = state.gateway.clone();
    let gateway = gateway.ok_or_else(|| AgentFault::Start("it has no source".to_owned()))?;

    let output = (work.kind == WorkKind::Call).then(|| {
        let limit = usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX);
        let output = Output::new(state.buffers.create(limit));
        output.start_stream(None);
        Arc::new(output)
    });

    let task = work.lease.map(|(task, _token)| task);
    gateway.set_work(Some(CurrentWork { task, output: output.clone(), wanted }));
    Ok((gateway, output))
}
