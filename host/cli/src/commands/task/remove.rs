//! `quorate task rm`, and its reports of the tasks that stay.

use quorate_types::TaskId;
use quorate_types::http::TasksRemoved;
use quorate_types::queue::TaskQuery;
use serde_json::json;

use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::warn;

fn tasks(count: u64) -> String {
    format!("{count} {}", if count == 1 { "task" } else { "tasks" })
}

impl Session<'_> {
    pub(super) async fn remove_task_tree(&self, id: TaskId) -> anyhow::Result<()> {
        let count = self.client.remove_tree(id).await?.count;
        let removed = json!({ "id": id, "removed": true, "count": count });
        self.output.emit(&removed, |_| match count {
            0 | 1 => format!("{id} removed"),
            _ => format!("{id} removed with its tree: {}", tasks(count)),
        })
    }

    pub(super) async fn remove_matching_tasks(
        &self,
        query: &TaskQuery,
        reports_unfinished: bool,
    ) -> anyhow::Result<()> {
        let removed = if reports_unfinished {
            self.client.remove_matching_trees(query).await?
        } else {
            self.client.remove_matching(query).await?
        };
        self.output.emit(&removed, |removed| format!("{} removed", tasks(removed.count)))?;

        let TasksRemoved { skipped, unfinished, .. } = removed;
        if skipped > 0 {
            let message = format!(
                "the filter skipped {skipped} of the completed tasks: no reachable server has a \
                 valid copy of the pack"
            );
            if unfinished.is_empty() {
                return Err(fatal(Exit::Conflict, message, "quorate doctor".to_owned()));
            }
            warn(format!("{message}; run `quorate doctor`"));
        }
        if unfinished.is_empty() {
            return Ok(());
        }

        let message = format!(
            "trees with unfinished tasks were not removed; cancel or wait for {}, and repeat the \
             removal",
            tasks(unfinished.count)
        );
        let ids: Vec<_> = unfinished.ids.iter().map(TaskId::to_string).collect();
        let next = format!("quorate task cancel{} {}", self.namespace_flag(), ids.join(" "));
        Err(fatal(Exit::Conflict, message, next))
    }
}
