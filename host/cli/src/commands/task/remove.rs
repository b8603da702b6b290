//! `quorate task rm`, and its reports of the tasks that stay.

use quorate_types::TaskId;
use quorate_types::http::{TasksLeft, TasksRemoved};
use quorate_types::queue::TaskQuery;
use quorate_types::service::Consistency;
use serde_json::json;

use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::warn;

/// The part of a tree in which a removal by id looks for children to warn of.
const EXAMINED_MAX: u32 = 1000;

fn tasks(count: u64) -> String {
    format!("{count} {}", if count == 1 { "task" } else { "tasks" })
}

impl Session<'_> {
    pub(super) async fn remove_single_task(&self, id: TaskId) -> anyhow::Result<()> {
        // A task whose pack is lost has no readable tree, but can be removed.
        let tree = self.client.tree(id, EXAMINED_MAX, Consistency::Stale).await;
        self.client.remove_task(id).await?;

        if let Ok(tree) = tree {
            let children = tree.tasks.iter().filter(|task| task.depth == 1);
            self.warn_of_orphans(&children.map(|task| task.id).collect(), tree.truncated);
        }
        Ok(())
    }

    pub(super) async fn remove_task_tree(&self, id: TaskId) -> anyhow::Result<()> {
        let count = self.client.remove_tree(id).await?.count;
        let removed = json!({ "id": id, "removed": true, "count": count });
        self.output.emit(&removed, |_| format!("{id} removed with its tree: {}", tasks(count)))
    }

    pub(super) async fn remove_matching_tasks(
        &self,
        query: &TaskQuery,
        tree: bool,
    ) -> anyhow::Result<()> {
        let removed = if tree {
            self.client.remove_matching_trees(query).await?
        } else {
            self.client.remove_matching_with_report(query).await?
        };
        self.output.emit(&removed, |removed| format!("{} removed", tasks(removed.count)))?;

        let TasksRemoved { skipped, unfinished, orphaned, .. } = removed;
        self.warn_of_orphans(&orphaned, false);
        if skipped > 0 {
            let message = format!(
                "the filter skipped {skipped} of the completed tasks: no reachable server has a \
                 valid copy of the pack"
            );
            if tree && unfinished.is_empty() {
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
        Err(fatal(Exit::Conflict, message, self.command_for("cancel", &unfinished)))
    }

    fn warn_of_orphans(&self, children: &TasksLeft, may_be_more: bool) {
        if children.is_empty() {
            return;
        }

        let command = self.command_for("rm --tree", children);
        let rest = if may_be_more || children.count > children.ids.len() as u64 {
            format!(", and find the others with `quorate task ls --roots{}`", self.namespace_flag())
        } else {
            String::new()
        };
        warn(format!("children remain without --tree; remove them with `{command}`{rest}"));
    }

    fn command_for(&self, verb: &str, tasks: &TasksLeft) -> String {
        let ids: Vec<_> = tasks.ids.iter().map(TaskId::to_string).collect();
        format!("quorate task {verb}{} {}", self.namespace_flag(), ids.join(" "))
    }
}
