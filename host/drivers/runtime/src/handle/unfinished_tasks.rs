//! Finds the unfinished ones among many tasks, so that a wait need not read each of them.

use std::collections::BTreeSet;
use std::future::ready;

use openraft_rt::AsyncRuntime;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::service::{ReplyFuture, TasksByNamespace};
use quorate_types::{Disk, Network, NodeService as _, TaskId};

use super::Handle;

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    pub(super) fn find_unfinished(
        &self,
        tasks: &BTreeSet<TaskId>,
    ) -> ReplyFuture<TasksByNamespace> {
        let Some(remote) = self.remote() else {
            return Box::pin(ready(self.unfinished_here(tasks)));
        };

        // One task is read as cheaply, and a server of release 0.1.0 would not answer.
        if tasks.len() == 1 || self.feature_level() < FEATURE_LEVEL_SAFE_RUNS {
            return Box::pin(ready(TasksByNamespace::new()));
        }
        Box::pin(remote.unfinished_tasks(tasks.clone()))
    }

    fn unfinished_here(&self, tasks: &BTreeSet<TaskId>) -> TasksByNamespace {
        let views = self.views();
        let namespace_of = |id| views.shard_of(id)?.namespace_of_unfinished(id);

        let mut unfinished = TasksByNamespace::new();
        for (namespace, id) in tasks.iter().filter_map(|id| Some((namespace_of(*id)?, *id))) {
            unfinished.entry(namespace.to_owned()).or_default().push(id);
        }
        unfinished
    }
}
