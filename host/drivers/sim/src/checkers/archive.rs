//! Checks that a completed task reads the same for ever, by remembering it as it completed.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ledger::{ArchiveRead, Ledger, TaskRead, Views};
use quorate_types::rng::Rng;
use quorate_types::view::TaskView;
use quorate_types::{
    Digest, EventKind, Reply, Request, RequestError, TaskId, TaskState, Time, Token,
};

use super::erasure::REMOVABLE;
use crate::invariant::{Invariant, Verdict};

/// A task as it completed.
#[derive(Clone)]
pub(crate) struct Completed {
    pub(crate) task: TaskView,
    token: Option<Token>,
    /// The graph whose idempotency key the task holds. Only that request repeats the key.
    pub(crate) graph: Option<Request>,
}

/// A correction of the cluster's clock changes the times that a task shows. A reply has the fields
/// of the workflow and the run, and the remembered task does not.
fn timeless(mut task: TaskView) -> TaskView {
    (task.created, task.finished, task.spec.not_before) = (Time::ZERO, None, None);
    task.workflow = None;
    task.run = None;
    task
}

impl Completed {
    /// Checks the answer to a linearizable read, a page or a resubmission that concerns this task.
    pub(crate) fn check(&self, answer: &Result<Reply, RequestError>) -> Verdict {
        let (id, is_this) =
            (self.task.id, |task: &TaskView| timeless(task.clone()) == timeless(self.task.clone()));
        let is_right = match answer {
            Ok(Reply::Task(task, _stale)) => is_this(task),
            Ok(Reply::Tasks(page)) => page.tasks.first().is_some_and(is_this),
            Ok(Reply::Explanation(why)) => {
                why.history.decisions.iter().any(|it| Some(it.token) == self.token)
            }
            Ok(Reply::Submitted(each)) => each.iter().all(|one| match one {
                Ok(again) => again.id == id,
                Err(error) => is_transient(error),
            }),
            Ok(Reply::GraphSubmitted(again)) => {
                again.existed && again.tasks.values().any(|task| *task == id)
            }
            Ok(_) => false,
            Err(error) => is_transient(error),
        };
        if is_right {
            return Ok(());
        }
        Invariant::Archive.violated(format!("{id} has completed, but a client got {answer:?}"))
    }
}

const fn is_transient(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Unavailable(_) | RequestError::Timeout(_) | RequestError::Busy { .. }
    )
}

#[derive(Default)]
pub(crate) struct Archive {
    /// Empty unless the run has the workload.
    completed: Option<Vec<Completed>>,
    packs: BTreeMap<Digest, Bytes>,
    /// Submissions of graphs, by idempotency key.
    graphs: BTreeMap<String, Request>,
}

impl Archive {
    pub(crate) fn expect(&mut self) {
        self.completed = Some(Vec::new());
    }

    pub(crate) fn expect_graph(&mut self, key: String, request: Request) {
        self.graphs.insert(key, request);
    }

    pub(crate) fn observe(&mut self, event: &EventKind, view: &Ledger) {
        if let Some(completed) = &mut self.completed
            && let EventKind::Task { task, state: TaskState::Completed, token, ref labels, .. } =
                *event
            && !labels.contains_key(REMOVABLE)
        {
            completed.extend(view.task(task).map(|task| {
                let key = task.spec.idempotency_key.as_ref();
                let graph = key.and_then(|key| self.graphs.get(key)).cloned();
                Completed { task, token, graph }
            }));
        }
    }

    pub(crate) fn draw(&self, rng: &mut Rng) -> Option<Completed> {
        let completed = self.completed.as_ref().filter(|all| !all.is_empty())?;
        completed.get(usize::try_from(rng.below(completed.len() as u64)).ok()?).cloned()
    }

    pub(crate) fn add_pack(&mut self, digest: Digest, content: Bytes) {
        self.packs.insert(digest, content);
    }

    /// Brings every archived task back for the final checks, which find those that cannot be.
    pub(crate) fn load_all(&self, views: &Views) -> Views {
        let tasks: Vec<TaskId> = views.shards().flat_map(|shard| shard.archived_ids()).collect();
        tasks.into_iter().fold(views.clone(), |views, task| {
            let mut read = ArchiveRead::new(views, TaskRead::Task(task));
            for wanted in read.wanted() {
                self.packs.get(&wanted.digest).map(|content| read.load(&wanted, content));
            }
            read.into_views()
        })
    }
}
