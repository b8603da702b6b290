//! Reads of journals, and of the trees that children form.

use quorate_types::TaskId;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::workflow::{
    EntryKind, JournalEntry, JournalPage, Waiting, WorkflowFields, WorkflowSummary,
};

use super::records::Entry;
use super::saves::SAVED;
use super::table::Journals;
use crate::clock::CivilClock;
use crate::shard::archive::Archive;
use crate::shard::cold::PackRef;
use crate::shard::listing::Listing;
use crate::shard::task::Task;

const PAGE_MAX: usize = 1000;
/// A page or a tree ends once it has this size, so that it fits a frame.
pub(crate) const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;
/// The names that describe a wait.
const WAITING_NAMES_MAX: usize = 3;

#[derive(PartialEq, Eq)]
enum PageEnd {
    Last,
    Full,
    OnDisk(PackRef),
}

fn entry_view(Entry { content, .. }: &Entry, clock: &CivilClock) -> JournalEntry {
    let display = |time| clock.display(time);
    JournalEntry {
        created: display(content.created),
        settled: content.settled.map(display),
        due: content.due.map(display),
        ..content.clone()
    }
}

impl Journals {
    /// A page ends early at an entry whose value is on disk.
    pub(crate) fn page(&self, task: TaskId, after: u64, clock: &CivilClock) -> JournalPage {
        let (entries, end) = self.page_entries(task, after);
        let entries = entries.into_iter().map(|entry| entry_view(entry, clock)).collect();
        JournalPage { entries, more: end != PageEnd::Last }
    }

    /// The value on disk at which a page would end early.
    pub(crate) fn page_on_disk(&self, task: TaskId, after: u64) -> Option<PackRef> {
        if self.size(task).cold == 0 {
            return None;
        }
        let (_entries, PageEnd::OnDisk(place)) = self.page_entries(task, after) else {
            return None;
        };
        Some(place)
    }

    fn page_entries(&self, task: TaskId, after: u64) -> (Vec<&Entry>, PageEnd) {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.entries(task, after).filter(|it| !it.content.name.starts_with(SAVED)) {
            if entries.len() == PAGE_MAX || bytes >= PAGE_BYTES_MAX {
                return (entries, PageEnd::Full);
            }
            if let Some(cold) = &entry.cold {
                return (entries, PageEnd::OnDisk(cold.place));
            }

            bytes += usize::try_from(entry.size().bytes).unwrap_or(PAGE_BYTES_MAX);
            entries.push(entry);
        }
        (entries, PageEnd::Last)
    }

    /// The first pending entries of a task's wait.
    pub(crate) fn awaited(&self, task: TaskId) -> impl Iterator<Item = &Entry> {
        let names = self.wait(task).into_iter().flat_map(|wait| &wait.on);
        let entries = names.filter_map(move |name| self.entry(task, name));
        entries.filter(|entry| entry.is_pending()).take(WAITING_NAMES_MAX)
    }

    /// Whether a task has no parent, or none that is still stored.
    pub(crate) fn is_root(&self, task: TaskId, listing: Listing<'_>) -> bool {
        self.parent(task).is_none_or(|parent| !listing.is_stored(parent.task))
    }

    /// The children that a task's journal names, whether or not they are still stored.
    pub(crate) fn spawned(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let entries = self.entries(task, 0).map(|entry| &entry.content);
        entries.filter(|it| it.kind == EntryKind::Child).filter_map(|it| it.task)
    }

    /// A task's stored children, in the order of their creation.
    pub(crate) fn stored_children(
        &self,
        task: TaskId,
        archive: &Archive,
    ) -> std::vec::IntoIter<TaskId> {
        let mut children: Vec<_> = self.children(task).collect();
        if !archive.is_empty() {
            children.extend(self.spawned(task).filter(|child| archive.contains(*child)));
            children.sort_unstable();
        }
        children.into_iter()
    }

    /// A task and its descendants in depth-first order, each with its depth. The descendants of an
    /// archived task are known only once it is loaded.
    pub(crate) fn walk(
        &self,
        root: TaskId,
        archive: &Archive,
    ) -> impl Iterator<Item = (TaskId, u32)> {
        let mut path = vec![vec![root].into_iter()];
        std::iter::from_fn(move || {
            loop {
                if let Some(id) = path.last_mut()?.next() {
                    let depth = u32::try_from(path.len() - 1).unwrap_or(u32::MAX);
                    path.push(self.stored_children(id, archive));
                    return Some((id, depth));
                }
                path.pop();
            }
        })
    }

    pub(crate) fn workflow_fields(&self, task: &Task) -> WorkflowFields {
        let Some(workflow) = self.get(task.id) else { return WorkflowFields::default() };
        let size = self.size(task.id);
        let parent = workflow.parent.as_ref();
        let summary = WorkflowSummary {
            parent: parent.map(|parent| parent.task),
            name: parent.map(|parent| parent.name.clone()),
            entries: size.entries,
            settled: size.settled,
            cancelling: workflow.cancel_by.is_some() && workflow.finished.is_none(),
        };
        let waiting = task.is_suspended().then(|| Waiting {
            need: workflow.missing,
            on: self.awaited(task.id).map(|entry| entry.content.name.clone()).collect(),
        });
        WorkflowFields { workflow: Some(summary), waiting }
    }
}
