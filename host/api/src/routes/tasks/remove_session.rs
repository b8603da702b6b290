//! Deletes a session, and then its turns with their descendants.
//!
//! The session goes first, because that ends its line. Its turns are found without it, so the same
//! request completes an interrupted removal, and removes the turns of a session that has expired.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use quorate_types::http::TasksRemoved;
use quorate_types::idempotency::Idempotency;
use quorate_types::problem::ProblemKind;
use quorate_types::queue::{LabelFilter, TaskQuery};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::service::{LinkState, SessionRequest, TaskFilter, op};
use quorate_types::session::{LABEL_SESSION, SessionId};
use quorate_types::{Request, RequestError, TaskId, Time};

use super::forest::Forest;
use super::remove::remove_forest;
use super::select::interrupted;
use super::sessions::named;
use crate::server::answer::NoContent;
use crate::server::{ApiResult, Input};

/// The largest page of a listing.
const PAGE_TASKS: u32 = 1000;
/// Cancels in flight, which is few beside a node's limit on pending requests.
const CANCELS_MAX: usize = 64;
/// A task can spawn a detached child until it is cancelled. After this many rounds of cancels, the
/// request fails and names a task that remains.
const CANCEL_ROUNDS_MAX: usize = 8;

pub(crate) async fn remove(input: &Input) -> ApiResult<NoContent> {
    let session = named(input)?;
    let force = input.params.flag("force")?.unwrap_or(false);

    let key = input.identity(&input.key_scope(), &deletion(&session, force));
    let count = input.once(key, remove_with_turns(input, &session, force, key)).await?;
    input.audit("count", count);
    Ok(NoContent)
}

fn deletion(session: &SessionId, force: bool) -> Request {
    Request::Session(SessionRequest::Remove { session: session.clone(), force })
}

/// Returns the number of tasks that were removed.
async fn remove_with_turns(
    input: &Input,
    session: &SessionId,
    force: bool,
    key: Option<Idempotency>,
) -> ApiResult<u64> {
    if !force {
        let turns = Turns::find(input, session).await?;
        check_finished(session, &Forest::read(input, &turns.ids()).await?)?;
    }

    let request = deletion(session, force).into();
    let deleted = input.write_as::<()>(key.map(|key| key.step(1)), request, input.deadline()).await;
    let existed = if_found(deleted)?.is_some();

    let mut turns = Turns::find(input, session).await?;
    // A message that has arrived since then belongs to a new session of the same name.
    if let Some(successor) =
        if_found(input.request(op::session(session.clone(), Linearizable)).await)?
    {
        turns.created.retain(|(_turn, created)| *created < successor.created);
    }
    if !existed && turns.created.is_empty() && turns.lost.is_none() {
        return Err(session.not_found().into());
    }

    let rounds = if force { CANCEL_ROUNDS_MAX } else { 0 };
    let forest = cancel_trees(input, &turns.ids(), rounds).await?;
    let mut removed = TasksRemoved::default();
    let result = remove_forest(input, &forest, &mut removed).await;
    result.map_err(|error| interrupted(error, removed.count))?;

    check_finished(session, &forest)?;
    if let Some(lost) = turns.lost.or_else(|| forest.in_state(LinkState::Lost).next()) {
        return Err(RequestError::Conflict(format!(
            "session `{session}` is deleted, but some of its tasks may remain, because the pack of \
             task {lost} is lost; run `quorate doctor`, or remove that task with `quorate task rm \
             --keep-children {lost}`, and then repeat the removal"
        ))
        .into());
    }
    Ok(removed.count)
}

fn if_found<T>(result: ApiResult<T>) -> ApiResult<Option<T>> {
    match result {
        Err(error) if error.problem().kind == ProblemKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn check_finished(session: &SessionId, forest: &Forest) -> Result<(), RequestError> {
    let Some(first) = forest.in_state(LinkState::Unfinished).next() else { return Ok(()) };
    let count = forest.in_state(LinkState::Unfinished).count();
    Err(RequestError::Conflict(format!(
        "session `{session}` has unfinished turns or children of turns: {count}, starting with \
         {first}; wait for them, or cancel them with `force`"
    )))
}

/// Reads the trees of these tasks, after at most `rounds` rounds of cancelling what is unfinished.
async fn cancel_trees(input: &Input, roots: &BTreeSet<TaskId>, rounds: usize) -> ApiResult<Forest> {
    let mut forest = Forest::read(input, roots).await?;
    for _round in 0..rounds {
        let unfinished: Vec<_> = forest.in_state(LinkState::Unfinished).collect();
        if unfinished.is_empty() {
            break;
        }

        for tasks in unfinished.chunks(CANCELS_MAX) {
            try_join_all(tasks.iter().map(|task| cancel(input, *task))).await?;
        }
        forest = Forest::read(input, roots).await?;
    }
    Ok(forest)
}

async fn cancel(input: &Input, task: TaskId) -> Result<(), RequestError> {
    match input.api.request_raw::<()>(Request::Cancel(task), input.deadline()).await {
        // The task has ended meanwhile.
        Err(RequestError::Conflict(_) | RequestError::NotFound(_)) => Ok(()),
        result => result,
    }
}

/// The stored turns of a session.
#[derive(Default)]
struct Turns {
    created: Vec<(TaskId, Time)>,
    /// A task that may be a turn too, but whose pack is lost.
    lost: Option<TaskId>,
}

impl Turns {
    async fn find(input: &Input, session: &SessionId) -> ApiResult<Self> {
        let namespace = session.namespace().to_owned();
        let name = Some(session.name().to_owned());
        let mut query = TaskQuery {
            labels: vec![LabelFilter { name: LABEL_SESSION.to_owned(), value: name }],
            capabilities: vec![session.capability().to_owned()],
            ..TaskFilter { namespace, limit: PAGE_TASKS, ..TaskFilter::default() }.into()
        };

        let mut turns = Self::default();
        loop {
            let request = op::find_tasks(query.clone(), Linearizable).with_skipped();
            let (page, skipped) = input.request(request).await?;

            // Any task can have the label, and another session's turn can need this capability too.
            let own =
                page.tasks.iter().filter(|it| SessionId::of(&it.spec).as_ref() == Some(session));
            turns.created.extend(own.map(|turn| (turn.id, turn.created)));
            turns.lost = turns.lost.or_else(|| skipped.ids.first().copied());

            query.filter.cursor = page.cursor;
            if query.filter.cursor.is_none() {
                return Ok(turns);
            }
        }
    }

    fn ids(&self) -> BTreeSet<TaskId> {
        self.created.iter().map(|(turn, _created)| *turn).collect()
    }
}
