//! `quorate queue`: lists, pauses and resumes queues.

use std::time::Duration;

use quorate_types::TaskState;
use quorate_types::queue::{Listing, QueueInfo, ScopedName};
use quorate_types::service::Consistency;

use super::task::duration_text;
use super::{Session, consistency, or_dash};
use crate::args::queue::{PageArgs, QueueCommand};
use crate::output::{Table, warn};

impl Session<'_> {
    pub(super) async fn queue(&self, cmd: &QueueCommand) -> anyhow::Result<()> {
        let id = match cmd {
            QueueCommand::Ls(args) => {
                let page =
                    self.client.queue_infos(&self.listing(args), consistency(args.stale)).await?;
                self.output.list(&page, &page.queues, rows)?;
                self.output.more(page.cursor.as_deref());
                return Ok(());
            }
            QueueCommand::Pause { name } | QueueCommand::Resume { name } => self.scoped_name(name),
        };
        if matches!(cmd, QueueCommand::Pause { .. }) {
            self.client.pause_queue(&id).await?;
        } else {
            self.client.resume_queue(&id).await?;
        }
        let queue = self.client.queue_info(&id, Consistency::Linearizable).await?;
        if queue.counts.is_empty() {
            warn(format!("queue `{}` has no tasks in namespace `{}`", id.name, id.namespace));
        }
        self.output.emit(&queue, |queue| {
            let (name, state, running) =
                (&queue.name, state_text(queue.paused), count(queue, TaskState::Leased));
            format!("queue `{name}` is {state}: {} waiting, {running} running", queue.depth)
        })
    }

    pub(super) fn scoped_name(&self, name: &str) -> ScopedName {
        ScopedName::new(self.global.namespace(), name)
    }

    pub(super) fn listing(&self, args: &PageArgs) -> Listing {
        let namespace = self.global.namespace().to_owned();
        Listing { namespace, cursor: args.cursor.as_deref().map(str::to_owned), limit: args.limit }
    }
}

pub(super) const fn state_text(paused: bool) -> &'static str {
    if paused { "paused" } else { "active" }
}

fn count(queue: &QueueInfo, state: TaskState) -> u64 {
    queue.counts.get(&state).copied().unwrap_or(0)
}

fn rows(queues: &[QueueInfo]) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "STATE",
        "DEPTH",
        "DELAYED",
        "RUNNING",
        "DEAD",
        "OLDEST AGE",
        "DEMAND",
    ]);
    for queue in queues {
        table.row([
            queue.name.clone(),
            state_text(queue.paused).to_owned(),
            queue.depth.to_string(),
            queue.delayed.to_string(),
            count(queue, TaskState::Leased).to_string(),
            count(queue, TaskState::DeadLetter).to_string(),
            or_dash(queue.oldest_age_ms.map(Duration::from_millis).map(duration_text)),
            or_dash(queue.demand),
        ]);
    }
    table
}
