//! Finds all descendants of some tasks, one page of links at a time.
//!
//! A child has its parent's shard and namespace, and a higher id. So ascending ids visit parents
//! before their children, and descending ids visit children first.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::TaskId;
use quorate_types::recovery::TaskSelector;
use quorate_types::service::{
    Consistency, LINKS_MAX, LinkPage, LinkQuery, LinkState, TaskLinks, op,
};

use crate::server::{ApiResult, Input};

pub(super) async fn read_links(input: &Input, query: LinkQuery) -> ApiResult<LinkPage> {
    input.request(op::task_links(query, Consistency::Linearizable)).await
}

/// Selected tasks of one shard and namespace, with the descendants that have been found.
#[derive(Default)]
pub(super) struct Forest {
    selected: BTreeSet<TaskId>,
    states: BTreeMap<TaskId, LinkState>,
    /// The nearest known ancestor of each task.
    parents: BTreeMap<TaskId, TaskId>,
    /// Children whose own links have yet to be read.
    unread: BTreeSet<TaskId>,
    /// The first task that may have descendants to which its links do not lead.
    first_partial: Option<TaskId>,
}

impl Forest {
    /// Reads the trees of these tasks, which are in one shard of the request's namespace.
    pub(super) async fn read(input: &Input, roots: &BTreeSet<TaskId>) -> ApiResult<Self> {
        let mut forest = Self { selected: roots.clone(), unread: roots.clone(), ..Self::default() };
        forest.find_descendants(input, &input.namespace()).await?;
        Ok(forest)
    }

    pub(super) fn select(&mut self, tasks: Vec<TaskLinks>) {
        for task in tasks {
            self.selected.insert(task.id);
            self.insert(task);
        }
    }

    /// The number of tasks that are known so far.
    pub(super) fn size(&self) -> usize {
        self.states.len() + self.unread.len()
    }

    fn known_ancestor(&self, task: &TaskLinks) -> Option<TaskId> {
        let mut ancestors = task.parent.iter().chain(&task.ancestors);
        ancestors.find(|id| self.states.contains_key(id)).copied()
    }

    fn insert(&mut self, task: TaskLinks) {
        let id = task.id;
        self.unread.remove(&id);
        self.states.insert(id, task.state);
        self.parents.extend(self.known_ancestor(&task).or(task.parent).map(|parent| (id, parent)));
        if task.is_partial && self.first_partial.is_none_or(|first| id < first) {
            self.first_partial = Some(id);
        }

        for child in task.children.into_iter().chain(task.purged_children) {
            self.parents.insert(child, id);
            if !self.states.contains_key(&child) {
                self.unread.insert(child);
            }
        }
    }

    pub(super) async fn find_descendants(
        &mut self,
        input: &Input,
        namespace: &str,
    ) -> ApiResult<()> {
        self.follow_children(input).await?;

        // Only its own record links a task to an ancestor that has forgotten it.
        let mut from = self.first_partial;
        while let Some(start) = from {
            let later = TaskSelector::Matching {
                namespace: namespace.to_owned(),
                state: None,
                queue: None,
                from,
                labels: Vec::new(),
                capabilities: Vec::new(),
            };
            let page = read_links(input, LinkQuery::Selected(later)).await?;
            for task in page.tasks {
                if self.known_ancestor(&task).is_some() {
                    self.insert(task);
                    self.follow_children(input).await?;
                }
            }
            from = page.next.filter(|next| next.shard() == start.shard());
        }
        Ok(())
    }

    async fn follow_children(&mut self, input: &Input) -> ApiResult<()> {
        while !self.unread.is_empty() {
            let tasks = self.unread.iter().copied().take(LINKS_MAX).collect();
            let page = read_links(input, LinkQuery::Tasks(tasks)).await?;
            page.tasks.into_iter().for_each(|task| self.insert(task));
        }
        Ok(())
    }

    pub(super) fn in_state(&self, wanted: LinkState) -> impl Iterator<Item = TaskId> {
        self.states.iter().filter(move |(_id, state)| **state == wanted).map(|(id, _state)| *id)
    }

    /// The selected tasks whose whole tree has finished, with their descendants, children first.
    pub(super) fn removable(&self) -> Vec<TaskId> {
        let mut kept = BTreeSet::new();
        for (id, state) in self.states.iter().rev() {
            if matches!(state, LinkState::Unfinished | LinkState::Lost) || kept.contains(id) {
                kept.insert(id);
                kept.extend(self.parents.get(id));
            }
        }

        let mut removable = BTreeSet::new();
        for id in self.states.keys().filter(|id| !kept.contains(id)) {
            let follows_parent = self.parents.get(id).is_some_and(|it| removable.contains(it));
            if follows_parent || self.selected.contains(id) {
                removable.insert(*id);
            }
        }
        removable.into_iter().rev().collect()
    }
}
