//! The events of a guest. Without a cluster, they are logged.

use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::task_event::{EVENT_BATCH_BYTES_MAX, EVENT_OVERHEAD_BYTES};
use quorate_worker::TryId;

use super::Attempt;
use crate::agent::node::env::Level;
use crate::agent::store::arguments::check_size;
use crate::agent::store::bindings::quorate::common::types::Fault;

impl Attempt {
    pub(in crate::agent) async fn emit(&self, data: Vec<u8>) -> Result<(), Fault> {
        check_size("an event", data.len(), INLINE_BYTES_MAX)?;
        let data = self.console.lock().redact_event(data);
        if self.lease.is_none() {
            self.show("emitted", &data);
            return Ok(());
        }

        // With the journal at hand, a wait that follows is written before its event is published.
        let link = self.journal().await?;
        self.or_end(link.wait(|run| (!run.has_event_backlog()).then_some(())).await).await?;

        let origin = self.count_event(data.len())?;
        let emitted = self.act(|run| run.emit(origin, data.into())).await?;
        emitted.map_err(|refusal| self.fault_of(&refusal))
    }

    /// Returns the try of the step to which a new event belongs, if any.
    fn count_event(&self, bytes: usize) -> Result<Option<TryId>, Fault> {
        let mut guest = self.guest();
        guest.has_emitted = true;

        let size = bytes + EVENT_OVERHEAD_BYTES;
        let held: usize = guest.steps.running.iter().map(|step| step.event_bytes).sum();
        let Some(step) = guest.steps.running.last_mut() else { return Ok(None) };
        if held + size > EVENT_BATCH_BYTES_MAX {
            return Err(Fault::Invalid(format!(
                "the events of step `{}` exceed {EVENT_BATCH_BYTES_MAX} bytes; split the step",
                step.name
            )));
        }

        step.event_bytes += size;
        Ok(Some(step.try_id))
    }

    pub(in crate::agent) fn drop_events(&self) -> Result<(), Fault> {
        let outside = || Fault::Invalid("only a running step can drop its events".to_owned());
        let operation = self.guest().steps.latest().map(|step| step.operation);
        let (link, operation) = self.link.get().zip(operation).ok_or_else(outside)?;

        let try_id =
            link.act(|run| run.drop_events(operation)).ok().flatten().ok_or_else(outside)?;
        if let Some(step) = self.guest().steps.running.last_mut() {
            step.try_id = try_id;
            step.event_bytes = 0;
        }
        Ok(())
    }

    pub(super) fn show(&self, what: &str, content: &[u8]) {
        let text = self.console.lock().redact(&String::from_utf8_lossy(content));
        self.env.log(Level::Info, &format!("{what} {text}"));
    }
}
