//! `POST /v1/tasks:wait`: reports each of many tasks once it has ended.
//!
//! The wait subscribes to the tasks' events and then catches up with the leaders, so it misses no
//! end, and reports none from before a retry. If it loses events, it ends and the client asks again.
//!
//! Each shard has a wait of its own, so a shard without a leader delays no task of another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, stream};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, Source, op};
use quorate_types::view::{Submitted, TaskView};
use quorate_types::{Event, EventKind, GroupId, Request, RequestError, TaskId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::lost_packs::LostPackWatch;
use crate::server::access::Access;
use crate::server::response_body::inline_bytes;
use crate::server::response_budget::{Account, Share};
use crate::server::sse::{EventData, Events, sse_with_greeting};
use crate::server::{ApiError, ApiResult, Closing, Input, Shared};

/// The tasks of one request, which take about 100 bytes each.
const TASKS_MAX: usize = 10_000;
pub(crate) const WAIT_MS_MAX: u64 = 60_000;
/// The records that are read at once, if they fit the budget for responses.
const READS_MAX: usize = 64;
/// A record's input and result.
const RECORD_BYTES_MAX: usize = 2 * INLINE_BYTES_MAX;
/// A node that cannot catch up in this time ends the stream, so that the client tries another.
const CATCH_UP_MS: u64 = 3_000;

/// The tasks to wait for.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct WaitForTasks {
    /// The tasks.
    #[schemars(length(min = 1, max = TASKS_MAX))]
    ids: Vec<TaskId>,
    /// The time after which the stream ends, milliseconds; 30000 by default.
    #[serde(default = "default_wait_ms")]
    #[schemars(range(max = WAIT_MS_MAX))]
    wait_ms: u64,
}

const fn default_wait_ms() -> u64 {
    30_000
}

/// The end of the wait for one task.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Waited {
    /// The task's id.
    id: TaskId,
    /// The finished task, in the event `task`.
    #[serde(skip_serializing_if = "Option::is_none")]
    task: Option<TaskView>,
    /// The reason why the task cannot be read or cannot start, in the event `failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Problem>,
}

impl EventData for Waited {
    const NAMES: &'static [&'static str] = &["task", "failed"];

    fn name(&self) -> &'static str {
        if self.task.is_some() { "task" } else { "failed" }
    }
}

pub(crate) async fn wait(input: &Input, body: WaitForTasks) -> ApiResult<Events<Waited>> {
    if !(1..=TASKS_MAX).contains(&body.ids.len()) {
        let detail = format!("`ids` has {} tasks", body.ids.len());
        return Err(ApiError::invalid(detail, format!("name 1 to {TASKS_MAX} in each request")));
    }
    if input.after::<String>()?.is_some() {
        let detail = "the Last-Event-ID is invalid: this stream has no event ids";
        return Err(ApiError::invalid(detail, "omit it, and send the remaining ids"));
    }

    let until = Instant::now() + wait_time(body.wait_ms)?;
    let reader = Reader::of(input)?;
    let mut by_group = BTreeMap::<_, BTreeSet<_>>::new();
    for id in body.ids {
        by_group.entry(input.api.node.layout().group_of_task(id)).or_default().insert(id);
    }

    let mut shards = stream::SelectAll::new();
    for (group, ids) in by_group {
        let opening = Wait::open(reader.clone(), ids, until, group);
        let ends = opening.map_ok(|wait| {
            stream::unfold(wait, |mut wait| async move { Some((Ok(wait.next().await?), wait)) })
        });
        shards.push(ends.try_flatten_stream().boxed());
    }
    Ok(sse_with_greeting(stream::unfold(Some(shards), |shards| async move {
        let mut shards = shards?;
        let item = shards.next().await?;
        let rest = item.is_ok().then_some(shards);
        Some((item.map(|waited| (None, waited)), rest))
    })))
}

pub(super) fn wait_time(ms: u64) -> ApiResult<Duration> {
    if ms > WAIT_MS_MAX {
        let next = format!("wait for at most {WAIT_MS_MAX} ms, and then ask again");
        return Err(ApiError::invalid(format!("`wait_ms` is {ms}"), next));
    }
    Ok(Duration::from_millis(ms))
}

/// The task, if it ends in time. No error is returned, because the submission has succeeded.
pub(super) async fn finished(
    input: &Input,
    submitted: &Submitted,
    time: Duration,
) -> Option<TaskView> {
    // A new task cannot have been retried yet.
    let catch_up =
        input.api.node.layout().group_of_task(submitted.id).filter(|_group| submitted.existed);
    let opening =
        Wait::open(Reader::of(input).ok()?, [submitted.id].into(), Instant::now() + time, catch_up);
    let waited = async { opening.await.ok()?.next().await?.task };
    let in_time = tokio::time::timeout(time, waited);
    input.access.while_valid(&input.api, in_time).await.ok()?.ok()?
}

/// Reads tasks for one caller.
#[derive(Clone)]
struct Reader {
    api: Shared,
    access: Access,
    account: Account,
    namespace: Option<String>,
    deadline_ms: u64,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Reader {
    fn of(input: &Input) -> ApiResult<Self> {
        Ok(Self {
            api: Arc::clone(&input.api),
            access: input.access.clone(),
            account: input.account.clone(),
            namespace: input.named_namespace().map(str::to_owned),
            deadline_ms: input.deadline(),
            _permit: Arc::new(input.api.stream_permit()?),
        })
    }

    fn is_visible(&self, namespace: &str) -> bool {
        self.access.allows(namespace) && self.namespace.as_deref().is_none_or(|it| it == namespace)
    }

    /// Returns `None` for a task that is unfinished.
    async fn outcome(&self, id: TaskId) -> Option<Waited> {
        match self.read(id).await.and_then(|task| self.check(task)) {
            Ok(task) if !task.state.is_final() => None,
            Ok(task) => Some(Waited { id, task: Some(task), problem: None }),
            Err(error) => Some(Waited { id, task: None, problem: Some(error.problem().clone()) }),
        }
    }

    async fn read(&self, id: TaskId) -> ApiResult<TaskView> {
        let read = |consistency| self.api.request(op::task(id, consistency), self.deadline_ms);
        if self.api.node.holds_tasks()
            && let Ok((task, _stale)) = read(Consistency::Stale).await
            && task.state.is_final()
        {
            return Ok(task);
        }
        Ok(read(Consistency::Linearizable).await?.0)
    }

    fn check(&self, task: TaskView) -> ApiResult<TaskView> {
        let actual = &task.spec.namespace;
        if !self.access.allows(actual) {
            return Err(self
                .access
                .outside_namespaces(&format!("task {} is in another", task.id))
                .into());
        }
        if let Some(named) = self.namespace.as_ref().filter(|named| *named != actual) {
            let detail = format!("{} is not in namespace `{named}`, but in `{actual}`", task.id);
            return Err(Problem::new(ProblemKind::NotFound, detail, "pass no namespace").into());
        }
        Ok(task)
    }
}

struct Wait {
    reader: Reader,
    events: Box<dyn Source<Result<Event, RequestError>>>,
    /// The tasks whose end an event will announce.
    running: BTreeSet<TaskId>,
    /// The tasks that may have ended.
    unread: Vec<TaskId>,
    unsent: VecDeque<Waited>,
    /// Covers `unsent`.
    share: Share,
    until: Instant,
    closing: Closing,
    lost_packs: LostPackWatch,
}

impl Wait {
    async fn open(
        reader: Reader,
        ids: BTreeSet<TaskId>,
        until: Instant,
        catch_up: Option<GroupId>,
    ) -> ApiResult<Self> {
        let api = Arc::clone(&reader.api);
        let mut events = api.node.task_events(&ids);
        events.opened().await;
        if let Some(group) = catch_up {
            api.request(Request::ReadBarrier(vec![group]), CATCH_UP_MS).await?;
        }

        let mut unfinished = api.node.unfinished_tasks(&ids).await;
        unfinished.retain(|namespace, _tasks| reader.is_visible(namespace));
        let running: BTreeSet<TaskId> = unfinished.into_values().flatten().collect();

        Ok(Self {
            share: reader.account.empty_share(),
            reader,
            events,
            unread: ids.difference(&running).copied().collect(),
            running,
            unsent: VecDeque::new(),
            until,
            closing: api.closing(),
            lost_packs: LostPackWatch::new(),
        })
    }

    async fn next(&mut self) -> Option<Waited> {
        loop {
            if let Some(waited) = self.unsent.pop_front() {
                return Some(waited);
            }

            self.share.resize(0);
            if self.unread.is_empty() {
                self.await_events().await?;
            } else {
                self.read_some().await;
            }
        }
    }

    async fn read_some(&mut self) {
        let wanted = self.unread.len().min(READS_MAX);
        let count = if self.share.try_resize(wanted * RECORD_BYTES_MAX) { wanted } else { 1 };
        let ids = self.unread.split_off(self.unread.len() - count);

        let reader = &self.reader;
        let outcomes = join_all(ids.iter().map(|id| reader.outcome(*id))).await;
        for (id, outcome) in ids.into_iter().zip(outcomes) {
            match outcome {
                Some(waited) => self.unsent.push_back(waited),
                None => _ = self.running.insert(id),
            }
        }

        let tasks = self.unsent.iter().filter_map(|waited| waited.task.as_ref());
        let values = tasks.flat_map(|task| task.result.iter().chain([&task.spec.input]));
        self.share.resize(values.map(inline_bytes).sum());
    }

    /// Waits for an event, and takes all that are ready. Returns `None` if the wait is over.
    async fn await_events(&mut self) -> Option<()> {
        if self.running.is_empty() {
            return None;
        }

        let mut next = tokio::select! {
            biased;
            () = self.closing.wait() => return None,
            () = tokio::time::sleep_until(self.until) => return None,
            item = self.events.next() => Some(item),
            (id, error) = self.lost_packs.next(&*self.reader.api.node, &self.running) => {
                let problem = Some(Problem::from(error));
                self.running.remove(&id);
                self.unsent.push_back(Waited { id, task: None, problem });
                None
            }
        };
        while let Some(item) = next {
            if let EventKind::Task { task, state, .. } = item?.ok()?.kind
                && state.is_final()
                && self.running.remove(&task)
            {
                self.unread.push(task);
            }
            next = self.events.next().now_or_never();
        }
        Some(())
    }
}
