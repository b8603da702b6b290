//! Reads the parents and children of tasks in pages, for the removal of trees of any size.

use quorate_types::recovery::TaskSelector;
use quorate_types::service::{LINKS_MAX, LinkPage, LinkQuery, LinkState, TaskLinks};
use quorate_types::workflow::note;
use quorate_types::{RequestError, TaskId};

use crate::ledger::Ledger;
use crate::shard::archive::Terms;
use crate::shard::select::{select_finished, select_with_unfinished};
use crate::shard::task::Task;

/// A page ends once it names this many relatives, so that it fits a frame.
const RELATIVES_MAX: usize = 20_000;

/// The test of a task's labels and capabilities, if the query has one.
fn spec_filter(query: &LinkQuery) -> Option<impl Fn(&Task) -> bool> {
    let (LinkQuery::Removable(selector) | LinkQuery::Selected(selector)) = query else {
        return None;
    };
    let TaskSelector::Matching { labels, capabilities, .. } = selector else { return None };
    let matches = |task: &Task| {
        labels.iter().all(|label| label.matches(&task.spec.expand()))
            && capabilities.iter().all(|name| task.spec.capabilities.contains(name))
    };
    (!labels.is_empty() || !capabilities.is_empty()).then_some(matches)
}

/// The part of a selector that needs no archived record.
fn without_spec_filter(selector: &TaskSelector) -> TaskSelector {
    let mut selector = selector.clone();
    if let TaskSelector::Matching { labels, capabilities, .. } = &mut selector {
        labels.clear();
        capabilities.clear();
    }
    selector
}

impl Ledger {
    /// Reads one page of links. It ends before an archived task that has yet to be loaded.
    ///
    /// # Errors
    /// Those of `RemoveTasks`.
    pub fn links(&self, query: &LinkQuery) -> Result<LinkPage, RequestError> {
        let (candidates, next) = self.link_candidates(query)?;
        let filter = spec_filter(query);

        let mut page = LinkPage { next, ..LinkPage::default() };
        let mut relatives = 0;
        for id in candidates {
            let lacks_record = self.lacks_record(query, id);
            if relatives >= RELATIVES_MAX || (lacks_record && !self.shard.archive().is_lost(id)) {
                page.next = Some(id);
                break;
            }
            if filter
                .as_ref()
                .zip(self.shard.task(id))
                .is_some_and(|(matches, task)| !matches(task))
            {
                continue;
            }

            let links = self.links_of(id, lacks_record);
            relatives += links.ancestors.len() + links.children.len() + links.purged_children.len();
            page.tasks.push(links);
        }

        let namespace = page.tasks.first().and_then(|it| self.shard.listing().namespace_of(it.id));
        page.namespace = namespace.map(str::to_owned);
        Ok(page)
    }

    /// The archived tasks whose records a page needs.
    pub(crate) fn unread_links(&self, query: &LinkQuery) -> Vec<TaskId> {
        let (mut tasks, _next) = self.link_candidates(query).unwrap_or_default();
        tasks.retain(|id| self.lacks_record(query, *id));
        tasks
    }

    fn lacks_record(&self, query: &LinkQuery, id: TaskId) -> bool {
        let pack = self.shard.archive().pack_of(id);
        pack.is_some_and(|pack| pack.has_workflows || spec_filter(query).is_some())
    }

    /// The tasks that a page examines, and the start of the next page.
    fn link_candidates(
        &self,
        query: &LinkQuery,
    ) -> Result<(Vec<TaskId>, Option<TaskId>), RequestError> {
        let listing = self.shard.listing();
        match query {
            LinkQuery::Tasks(tasks) => {
                Ok((tasks.iter().copied().take(LINKS_MAX).collect(), tasks.get(LINKS_MAX).copied()))
            }
            LinkQuery::Removable(selector) => select_finished(
                listing,
                &without_spec_filter(selector),
                &Terms::of_selector(selector),
            ),
            LinkQuery::Selected(selector) => select_with_unfinished(
                listing,
                &without_spec_filter(selector),
                &Terms::of_selector(selector),
            ),
        }
    }

    fn links_of(&self, id: TaskId, is_lost: bool) -> TaskLinks {
        let journals = self.shard.journals();
        let archive = self.shard.archive();
        let is_purged = |id: &TaskId| !self.shard.listing().is_stored(*id);

        let state = match self.shard.task(id) {
            Some(task) if task.finished().is_none() => LinkState::Unfinished,
            None if is_lost => LinkState::Lost,
            None if is_purged(&id) => LinkState::Purged,
            Some(_) | None => LinkState::Finished,
        };
        let has_forgotten = is_purged(&id) || journals.entry(id, note::REWOUND).is_some();
        TaskLinks {
            id,
            state,
            parent: self.parent_of(id),
            ancestors: journals
                .parent(id)
                .map(|parent| parent.ancestors.clone())
                .unwrap_or_default(),
            children: journals.stored_children(id, archive).collect(),
            purged_children: journals.spawned(id).filter(is_purged).collect(),
            is_partial: has_forgotten,
        }
    }
}
