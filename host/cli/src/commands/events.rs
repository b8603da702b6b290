//! `quorate events`: streams task, agent and policy events, one per line.

use quorate_client::StreamEvent;
use quorate_types::EventKind;
use serde::Serialize;

use super::Session;
use crate::args::EventsArgs;

#[derive(Serialize)]
struct EventLine {
    revision: String,
    #[serde(flatten)]
    kind: EventKind,
}

impl Session<'_> {
    pub(super) async fn events(&self, args: &EventsArgs) -> anyhow::Result<()> {
        let after = args.after.as_deref().map(str::to_owned);
        let mut events = match self.global.given_namespace() {
            Some(namespace) => self.client.events_in(namespace, after).await?,
            None => self.client.events(after).await?,
        };
        while let Some(seen) = events.next().await {
            let StreamEvent { revision, kind } = seen?;
            self.output.follow(&EventLine { revision, kind }, line)?;
        }
        Ok(())
    }
}

fn line(event: &EventLine) -> String {
    let text = match &event.kind {
        EventKind::Task { task, state, agent, reason, .. } => {
            let by = agent.map_or(String::new(), |agent| format!(" by {agent}"));
            let suffix = reason
                .as_ref()
                .map_or(String::new(), |reason| format!(" ({})", super::task::first_line(reason)));
            format!("task {task} {state}{by}{suffix}")
        }
        EventKind::AgentUp { agent, incarnation, node, name } => {
            format!("agent {agent} `{name}` up on {node} as {incarnation}")
        }
        EventKind::AgentDown { agent, incarnation, reason } => {
            format!("agent {agent} down as {incarnation} ({reason})")
        }
        EventKind::Policy { slot, name, epoch, step, group } => {
            format!("policy `{name}` {step} in {slot} as {epoch} by {group}")
        }
    };
    format!("{} {text}", event.revision)
}
