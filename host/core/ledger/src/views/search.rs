//! Pages of tasks. A page reads a bounded number of records, so a selective query gives short
//! pages rather than slow ones. A page also ends before a task that is archived and not loaded,
//! and skips one whose pack is lost or cannot match.

use std::collections::BinaryHeap;
use std::sync::Arc;

use quorate_types::limits::{FRAME_BYTES_MAX, INLINE_BYTES_MAX};
use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::service::TaskFilter;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::{SkippedTasks, TaskPage, TaskView};
use quorate_types::{GroupId, RequestError, TaskId, Time, cbor};

use super::Views;
use crate::ledger::Ledger;
use crate::query::runs::run_view;
use crate::shard::Shard;
use crate::shard::archive::Terms;

const PAGE_MAX: usize = 1000;
/// The encoded size limit of a page, a quarter of a frame. A task that does not fit ends the page.
pub(super) const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;
const _: () = assert!(2 * INLINE_BYTES_MAX < PAGE_BYTES_MAX);
/// Records scanned per page.
const SCAN_MAX: usize = 10_000;

/// A page that is being filled, and what is left of its limits.
struct Filling<'a> {
    search: &'a TaskSearch,
    terms: &'a Terms,
    page: TaskPage,
    tasks: usize,
    bytes: usize,
    scans: usize,
    /// The archived tasks that ended the page before its limits did, at most one per shard.
    unread: Vec<TaskId>,
    skipped: SkippedTasks,
}

/// A page, and the archived tasks that it lacks.
pub(super) struct Filled {
    pub(super) page: TaskPage,
    /// The tasks with which the page would continue.
    pub(super) unread: Vec<TaskId>,
    pub(super) skipped: SkippedTasks,
}

impl Filling<'_> {
    /// Examines a task, and adds it if it matches. Returns false if it belongs to the next page.
    fn offer(&mut self, shard: &Shard, id: TaskId) -> bool {
        if self.tasks == 0 || self.scans == 0 {
            return false;
        }
        if shard.archive().excludes(id, self.terms) {
            self.scans -= 1;
            return true;
        }
        if shard.archive().is_lost(id) {
            self.skip(shard, id);
            return true;
        }

        let Some(task) = shard.task(id) else {
            self.unread.push(id);
            return false;
        };
        self.scans -= 1;
        let TaskSearch { query, only_roots, waiting, paused, cancelling, .. } = self.search;
        let is_cancelling = || !task.state().is_final() && shard.journals().is_cancelling(id);
        if waiting.is_none_or(|waiting| waiting == task.is_suspended())
            && paused.is_none_or(|paused| paused == task.is_paused())
            && cancelling.is_none_or(|wanted| wanted == is_cancelling())
            && (!only_roots || shard.journals().is_root(task.id, shard.listing()))
            && query.matches(&task.spec.expand())
        {
            let mut view = task.view(shard.clock());
            view.workflow = Some(shard.journals().workflow_fields(task));
            view.run = run_view(shard, task);
            let bytes = cbor::encode(&view).len();
            if bytes > self.bytes && !self.page.tasks.is_empty() {
                return false;
            }
            self.bytes = self.bytes.saturating_sub(bytes);
            self.tasks -= 1;
            self.page.tasks.push(view);
        }
        true
    }

    /// Reports a task of a lost pack, unless its queue, which is known without the pack, rules it out.
    fn skip(&mut self, shard: &Shard, id: TaskId) {
        self.scans -= 1;

        let queue = shard.archive().pack_of(id).and_then(|pack| pack.queue_of(id));
        if self.search.query.filter.queue.as_deref().is_none_or(|wanted| queue == Some(wanted)) {
            self.skipped.push(id);
        }
    }
}

pub(super) fn namespace_of(query: &TaskQuery) -> &str {
    Some(query.filter.namespace.as_str()).filter(|it| !it.is_empty()).unwrap_or(NAMESPACE_DEFAULT)
}

pub(super) fn page_size(query: &TaskQuery) -> usize {
    usize::try_from(query.filter.limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX)
}

fn parse_cursor(text: &str) -> Result<TaskId, RequestError> {
    text.parse().map_err(|error| RequestError::Invalid(format!("invalid cursor: {error}")))
}

impl Views {
    /// Lists one page of tasks, in id order. A short or empty page can still have a cursor.
    ///
    /// # Errors
    /// `Invalid` for a malformed cursor.
    pub fn tasks(&self, filter: &TaskFilter) -> Result<TaskPage, RequestError> {
        self.find_tasks(&filter.clone().into())
    }

    /// Like [`Self::tasks`], with more conditions and a choice of order.
    ///
    /// # Errors
    /// `Invalid` for a malformed cursor.
    pub fn find_tasks(&self, query: &TaskQuery) -> Result<TaskPage, RequestError> {
        Ok(self.page(&query.clone().into())?.page)
    }

    /// Like [`Self::find_tasks`], without the children of other tasks.
    ///
    /// # Errors
    /// `Invalid` for a malformed cursor.
    pub fn find_roots(&self, query: &TaskQuery) -> Result<TaskPage, RequestError> {
        Ok(self.page(&TaskSearch::from(query.clone()).roots())?.page)
    }

    /// Like [`Self::find_tasks`], with further conditions, and with the tasks that the page leaves out
    /// because their pack is lost.
    ///
    /// # Errors
    /// `Invalid` for a malformed cursor.
    pub fn search(&self, search: &TaskSearch) -> Result<(TaskPage, SkippedTasks), RequestError> {
        self.page(search).map(|filled| (filled.page, filled.skipped))
    }

    /// Like [`Self::task`], with the workflow fields.
    pub fn task_with_workflow(&self, id: TaskId) -> Option<TaskView> {
        let shard = self.shard_of(id)?;
        let workflow = shard.workflow_fields(id);
        let run = shard.shard.task(id).and_then(|task| run_view(&shard.shard, task));
        Some(TaskView { workflow, run, ..shard.task(id)? })
    }

    pub(super) fn page(&self, search: &TaskSearch) -> Result<Filled, RequestError> {
        let query = &search.query;
        let namespace = namespace_of(query);
        let mut filling = Filling {
            search,
            terms: &Terms::of_query(query),
            page: TaskPage { counts: self.counts(namespace), ..TaskPage::default() },
            tasks: page_size(query),
            bytes: PAGE_BYTES_MAX,
            scans: SCAN_MAX,
            unread: Vec::new(),
            skipped: SkippedTasks::default(),
        };
        let cursor = if let Some(key) = &search.idempotency_key {
            self.fill_by_key(namespace, key, &mut filling);
            None
        } else if query.newest_first {
            self.fill_newest_first(namespace, &mut filling)?
        } else {
            self.fill_by_id(namespace, &mut filling)?
        };
        let page = TaskPage { cursor, ..filling.page };
        Ok(Filled { page, unread: filling.unread, skipped: filling.skipped })
    }

    /// The task in another shard than `home` that has this idempotency key, unless `home` has one.
    pub fn key_outside(&self, home: GroupId, namespace: &str, key: &str) -> Option<TaskId> {
        let holder = |ledger: &Arc<Ledger>| ledger.shard.listing().with_key(namespace, key);
        let other = self.shards().filter(|ledger| ledger.group() != home).find_map(holder)?;
        self.group(home).and_then(holder).is_none().then_some(other)
    }

    /// A fairness key can choose a task's shard, so every shard is asked.
    fn fill_by_key(&self, namespace: &str, key: &str, filling: &mut Filling<'_>) {
        for shard in self.shards().map(|ledger| &ledger.shard) {
            let Some(id) = shard.listing().with_key(namespace, key) else { continue };
            if shard.listing().state_of(id).is_ok_and(|state| filling.search.allows(state)) {
                filling.offer(shard, id);
            }
        }
    }

    /// Each shard's ids precede the next shard's, so the last id examined is the cursor.
    fn fill_by_id(
        &self,
        namespace: &str,
        filling: &mut Filling<'_>,
    ) -> Result<Option<String>, RequestError> {
        let search = filling.search;
        let after = search.query.filter.cursor.as_deref().map(parse_cursor).transpose()?;
        let mut last = after;
        for shard in self.shards().map(|ledger| &ledger.shard) {
            for id in shard.listing().candidates(namespace, search, filling.terms, after) {
                if !filling.offer(shard, id) {
                    return Ok(last.map(|id| id.to_string()));
                }
                last = Some(id);
            }
        }
        Ok(None)
    }

    /// Merges the shards by time of submission. The cursor lists the next task of each shard that
    /// has one left.
    fn fill_newest_first(
        &self,
        namespace: &str,
        filling: &mut Filling<'_>,
    ) -> Result<Option<String>, RequestError> {
        let search = filling.search;
        let terms = filling.terms;
        let shard_of = |id| self.shard_of(id).map(|ledger| &ledger.shard);
        let latest = |until: TaskId| {
            let shard = shard_of(until)?;
            let id = shard.listing().latest(namespace, search, terms, until)?;
            // An archived task could be the newest of all.
            Some((
                shard.task(id).map_or(Time(u64::MAX), |it| shard.clock().display(it.created)),
                id,
            ))
        };
        let mut starts: Vec<TaskId> = match &search.query.filter.cursor {
            Some(cursor) => cursor.split('.').map(parse_cursor).collect::<Result<_, _>>()?,
            None => {
                let shards = self.shards().map(|ledger| &ledger.shard);
                shards.map(|shard| shard.tasks().next_id()).collect()
            }
        };
        starts.sort_unstable();
        starts.dedup_by_key(|id| id.shard());
        let mut heads: BinaryHeap<_> = starts.into_iter().filter_map(latest).collect();
        while let Some((_created, id)) = heads.peek().copied() {
            if shard_of(id).is_some_and(|shard| !filling.offer(shard, id)) {
                if !filling.unread.is_empty() {
                    let ids = heads.iter().map(|(_created, id)| *id);
                    filling.unread = ids.filter(|id| self.is_archived(*id)).collect();
                }
                let ids: Vec<_> = heads.iter().map(|(_created, id)| id.to_string()).collect();
                return Ok(Some(ids.join(".")));
            }
            heads.pop();
            if id.sequence() > 0 {
                heads.extend(latest(TaskId(id.0 - 1)));
            }
        }
        Ok(None)
    }
}
