//! Prepares a read that involves archived tasks, by loading their records into a copy of the views.
//! The caller fetches the packs: it asks which are wanted and loads or skips them, until none is.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::recovery::TaskSelector;
use quorate_types::service::LinkQuery;
use quorate_types::{Digest, GroupId, TaskId, TaskState};

use super::Views;
use super::search::{namespace_of, page_size};
use crate::ledger::Ledger;
use crate::shard::Shard;
use crate::shard::archive::{Pack, Terms};
use crate::shard::packs::PackError;
use crate::shard::select;

/// The packs that are wanted at once. Shards divide them, and each gets at least one.
const ROUND_PACKS_MAX: usize = 32;
/// A page or a tree ends early once it has cost this many bytes of records.
const COST_MAX: usize = 64 << 20;
/// The cost of opening a pack, which limits a read to a thousand of them and a few seconds.
const PACK_COST: usize = 64 << 10;

/// A retry loads no further pack beyond this cost, because one command has space for no more.
const RETRY_COST_MAX: usize = 1 << 20;

/// The records that a request reads.
#[derive(Clone, Debug)]
pub enum TaskRead {
    /// One task, with its journal.
    Task(TaskId),
    /// The tasks of reports that may be repetitions, with their journals.
    Reported(Vec<TaskId>),
    /// The workflow fields of these tasks.
    Fields(Vec<TaskId>),
    /// A task and its descendants, up to this many in all.
    Tree(TaskId, usize),
    /// A page of tasks.
    Page(Box<TaskSearch>),
    /// One page of a removal.
    Removal(Box<TaskSelector>),
    /// One task or page of a retry, with all other tasks in their packs.
    Retry(Box<TaskSelector>),
    /// One page of the links between the tasks of a shard.
    Links(GroupId, Box<LinkQuery>),
}

/// A pack, and the tasks to load from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedPack {
    /// The pack's blob.
    pub digest: Digest,
    /// The first task that the read needs.
    pub first: TaskId,
    /// The highest id among all tasks of the pack.
    pub last: TaskId,
    tasks: Vec<TaskId>,
}

/// A read whose records are being loaded. Clones are cheap and independent.
#[derive(Clone, Debug)]
pub struct ArchiveRead {
    views: Views,
    read: Arc<TaskRead>,
    loaded: usize,
    cost: usize,
}

impl Views {
    fn pack_of(&self, task: TaskId) -> Option<&Arc<Pack>> {
        self.shard_of(task)?.shard.archive().pack_of(task)
    }

    /// Whether a task's record has to be loaded before it can be read.
    pub fn is_archived(&self, task: TaskId) -> bool {
        self.pack_of(task).is_some()
    }

    /// Whether a task is archived, and this read has neither loaded it nor found its pack lost.
    pub fn is_unread(&self, task: TaskId) -> bool {
        self.is_archived(task) && !self.is_lost(task)
    }

    fn is_lost(&self, task: TaskId) -> bool {
        self.shard_of(task).is_some_and(|it| it.shard.archive().is_lost(task))
    }

    /// A task's namespace, whether or not the task is archived.
    pub fn namespace_of(&self, task: TaskId) -> Option<&str> {
        let in_memory = self.shard_of(task)?.shard.task(task).map(|task| &*task.spec.namespace);
        in_memory.or_else(|| self.pack_of(task).map(|pack| &*pack.namespace))
    }

    fn has_archived_workflow(&self, task: TaskId) -> bool {
        self.pack_of(task).is_some_and(|pack| pack.has_workflows)
    }

    /// The first task whose record a retry needs from its pack.
    fn first_unread_retry(&self, selector: &TaskSelector) -> Option<TaskId> {
        let shard = &self.group(selector.group(self.layout)?)?.shard;
        if shard.archive().kept().len() == 0 {
            return None;
        }
        select::first_unread_retry(shard.listing(), selector)
    }

    /// A cheap check that is false only if the read involves no archived task.
    pub fn may_need_archive(&self, read: &TaskRead) -> bool {
        let has_archived = |namespace: &str, wanted: Option<TaskState>| {
            let mut sets = self.shards().flat_map(|it| it.shard.archive().tasks_of(namespace));
            sets.any(|(state, _tasks)| wanted.is_none_or(|wanted| wanted == state))
        };
        match read {
            TaskRead::Task(task) => self.is_archived(*task),
            TaskRead::Reported(tasks) => tasks.iter().any(|task| self.is_archived(*task)),
            TaskRead::Fields(tasks) => tasks.iter().any(|task| self.has_archived_workflow(*task)),
            TaskRead::Tree(task, _limit) => {
                self.shard_of(*task).is_some_and(|it| !it.shard.archive().is_empty())
            }
            TaskRead::Page(search) => {
                let query = &search.query;
                has_archived(namespace_of(query), query.filter.state)
            }
            TaskRead::Links(group, query) => {
                self.group(*group).is_some_and(|shard| !shard.unread_links(query).is_empty())
            }
            TaskRead::Removal(selector) => match &**selector {
                TaskSelector::Matching { namespace, state, .. } => has_archived(namespace, *state),
                TaskSelector::Id(_) => false,
            },
            TaskRead::Retry(selector) => self.first_unread_retry(selector).is_some(),
        }
    }
}

impl ArchiveRead {
    /// Starts a read of this state, which later entries do not affect.
    pub fn new(views: Views, read: TaskRead) -> Self {
        Self { views, read: Arc::new(read), loaded: 0, cost: 0 }
    }

    /// The packs to load next, in the order in which the read needs them.
    pub fn wanted(&self) -> Vec<WantedPack> {
        let (mut wanted, mut per_shard) = (Vec::<WantedPack>::new(), BTreeMap::<u16, usize>::new());
        let packs_max = (ROUND_PACKS_MAX / usize::from(self.views.layout.shard_count())).max(1);
        for task in self.next_tasks().into_iter().filter(|task| !self.views.is_lost(*task)) {
            let Some(pack) = self.views.pack_of(task) else { continue };
            let packs = per_shard.entry(task.shard()).or_default();
            if let Some(known) = wanted.iter_mut().rfind(|known| known.digest == pack.digest) {
                known.tasks.push(task);
            } else if *packs < packs_max {
                *packs += 1;
                let last = pack.tasks().map(|(_queue, id)| id).max().unwrap_or(task);
                wanted.push(WantedPack {
                    digest: pack.digest,
                    first: task,
                    last,
                    tasks: vec![task],
                });
            }
        }
        wanted
    }

    /// The tasks that the read comes to next. Some may be in memory.
    fn next_tasks(&self) -> Vec<TaskId> {
        let views = &self.views;
        match &*self.read {
            TaskRead::Task(task) => vec![*task],
            // These are the tasks of a page, which was bounded when it was read.
            TaskRead::Fields(tasks) => {
                tasks.iter().copied().filter(|task| views.has_archived_workflow(*task)).collect()
            }
            _ if self.cost >= COST_MAX => Vec::new(),
            TaskRead::Reported(tasks) => tasks.clone(),
            TaskRead::Retry(_) if self.cost >= RETRY_COST_MAX => Vec::new(),
            // Only the records show which other tasks of the pack the retry needs.
            TaskRead::Retry(selector) => {
                let Some(first) = views.first_unread_retry(selector) else { return Vec::new() };
                let members = views.pack_of(first).into_iter().flat_map(|pack| pack.tasks());
                let others = members.map(|(_queue, id)| id).filter(|id| *id != first);
                [first].into_iter().chain(others).collect()
            }
            TaskRead::Tree(root, limit) => {
                let tasks = views
                    .shard_of(*root)
                    .into_iter()
                    .flat_map(|it| it.shard.journals().walk(*root, it.shard.archive()));
                let shown = tasks.map(|(id, _depth)| id).filter(|id| !views.is_lost(*id));
                shown.take((*limit).max(1)).collect()
            }
            TaskRead::Page(search) => {
                let query = &search.query;
                let unread = views.page(search).map(|filled| filled.unread);
                // A selective query doubles the number in each round.
                let count = self.loaded.max(page_size(query));
                let following = |first: TaskId| {
                    let shard = &views.shard_of(first)?.shard;
                    Some(following(shard, query, first, count))
                };
                unread.unwrap_or_default().into_iter().filter_map(following).flatten().collect()
            }
            TaskRead::Links(group, query) => {
                views.group(*group).map(|shard| shard.unread_links(query)).unwrap_or_default()
            }
            TaskRead::Removal(selector) => {
                let TaskSelector::Matching { namespace, state, from, .. } = &**selector else {
                    return Vec::new();
                };
                let ledger = selector.group(views.layout).and_then(|group| views.group(group));
                let Some(shard) = ledger.map(|ledger| &ledger.shard) else { return Vec::new() };

                let terms = Terms::of_selector(selector);
                let after = from.and_then(|from| from.0.checked_sub(1)).map(TaskId);
                let is_finished =
                    |id: &TaskId| shard.task(*id).is_none_or(|it| it.finished().is_some());
                let is_wanted = |found| state.is_none_or(|wanted| wanted == found);
                let ids =
                    shard.listing().ids(namespace, is_wanted, &terms, after).filter(is_finished);
                ids.take(select::PAGE_MAX)
                    .filter(|id| !shard.archive().excludes(*id, &terms))
                    .collect()
            }
        }
    }

    /// Loads records from the content of a pack.
    ///
    /// # Errors
    /// Fails, and changes nothing, unless the content has all wanted records.
    pub fn load(&mut self, wanted: &WantedPack, content: &[u8]) -> Result<(), PackError> {
        let ledger = self.ledger_mut(wanted.first).ok_or(PackError::Lacks(wanted.first))?;
        let bytes = ledger.shard.unarchive(content, &wanted.tasks)?;
        self.cost += PACK_COST + bytes;
        self.loaded += wanted.tasks.len();
        Ok(())
    }

    /// Goes on without a pack that is lost. Returns false if the read has no answer without it.
    pub fn skip(&mut self, wanted: &WantedPack) -> bool {
        let may_skip = match &*self.read {
            TaskRead::Task(_) | TaskRead::Fields(_) => false,
            TaskRead::Tree(root, _limit) => wanted.first != *root,
            TaskRead::Retry(selector) => !matches!(**selector, TaskSelector::Id(_)),
            TaskRead::Page(_)
            | TaskRead::Reported(_)
            | TaskRead::Removal(_)
            | TaskRead::Links(..) => true,
        };
        if !may_skip {
            return false;
        }

        let Some(ledger) = self.ledger_mut(wanted.first) else { return false };
        ledger.shard.mark_lost(wanted.digest);
        self.cost += PACK_COST;
        true
    }

    /// This read's own copy of a task's shard.
    fn ledger_mut(&mut self, task: TaskId) -> Option<&mut Ledger> {
        let group = self.views.layout.group_of_task(task)?;
        self.views.groups.get_mut(usize::try_from(group.0).ok()?).map(Arc::make_mut)
    }

    /// Whether the read is a page that already has tasks, and can end before a pack that failed.
    pub fn has_partial_answer(&self) -> bool {
        let TaskRead::Page(search) = &*self.read else { return false };
        self.views.page(search).is_ok_and(|filled| !filled.page.tasks.is_empty())
    }

    /// The views with the loaded records in memory.
    pub fn into_views(self) -> Views {
        self.views
    }
}

/// A shard's archived tasks that may match a query, in its order and starting with `first`.
fn following(shard: &Shard, query: &TaskQuery, first: TaskId, count: usize) -> Vec<TaskId> {
    let archive = shard.archive();
    let terms = Terms::of_query(query);

    let mut tasks = vec![first];
    for (state, set) in archive.tasks_of(namespace_of(query)) {
        if query.filter.state.is_some_and(|wanted| wanted != state) {
            continue;
        }
        if query.newest_first {
            let earlier = |id: &TaskId| archive.before(set, &terms, *id);
            tasks.extend(std::iter::successors(earlier(&first), earlier).take(count));
        } else {
            tasks.extend(archive.after(set, &terms, first).take(count));
        }
    }

    tasks.sort_unstable_by_key(|id| id.0.abs_diff(first.0));
    tasks.truncate(count);
    tasks.retain(|id| !archive.excludes(*id, &terms));
    tasks
}
