//! The lines of `quorate task events` and `quorate session watch`.

use quorate_client::TaskEventStream;
use quorate_types::task_event::TaskEvent;

use super::{first_line, payload_text};
use crate::commands::{Session, or_dash};

impl Session<'_> {
    pub(in crate::commands) async fn print_events(
        &self,
        mut events: TaskEventStream,
    ) -> anyhow::Result<()> {
        while let Some(event) = events.next().await.transpose()? {
            self.output.follow(&event, line)?;
        }
        Ok(())
    }
}

/// The offset, the task and the kind, and then the fields that the kind has.
fn line(event: &TaskEvent) -> String {
    let mut parts = vec![event.offset.to_string(), or_dash(event.task), event.kind.to_string()];
    if let Some(data) = &event.data {
        let text = str::from_utf8(event.bytes());
        parts.push(text.map_or_else(|_binary| payload_text(data), str::to_owned));
    }

    parts.extend(event.dropped.iter().map(|[first, last]| format!("{first}-{last}")));
    parts.extend(event.state.map(|state| state.to_string()));
    parts.extend(event.error.as_ref().map(|error| format!("({})", first_line(error))));
    parts.join(" ")
}
