//! Removes tasks with their descendants, by id or by filter.
//!
//! A tree is removed from its leaves upwards. After an interruption, each remaining task still has
//! its ancestors, so the same request finds it again.

use std::collections::BTreeSet;

use quorate_types::http::TasksRemoved;
use quorate_types::idempotency::Idempotency;
use quorate_types::recovery::TaskSelector;
use quorate_types::service::{Consistency, LINKS_MAX, LinkQuery, LinkState, op};
use quorate_types::{RequestError, TaskId};

use super::forest::{Forest, read_links};
use super::select::{by_filter, by_id, check_filtered, filter, identity, interrupted};
use crate::server::answer::{Json, NoContent};
use crate::server::{ApiResult, Input, idempotency};

/// A filter's trees are removed once this many tasks are known, which take a few MiB. Each round
/// may have to scan the archive, so rounds are much larger than pages.
const ROUND_TASKS: usize = 50_000;

pub(crate) async fn one(input: &Input) -> ApiResult<NoContent> {
    if input.params.flag("tree")? == Some(false) {
        return by_id(input, op::remove_tasks).await;
    }
    tree(input).await.map(|_removed| NoContent)
}

pub(crate) async fn tree(input: &Input) -> ApiResult<Json<TasksRemoved>> {
    let root = input.id()?;
    let key = tree_identity(input, LinkQuery::Selected(TaskSelector::Id(root)));
    input.once(key, remove_tree(input, root)).await.map(|removed| answer(input, removed))
}

pub(crate) async fn matching(input: &Input) -> ApiResult<Json<TasksRemoved>> {
    check_filtered(input, "remove every finished task")?;
    let mut removed = TasksRemoved::default();
    let select: fn(TaskSelector) -> LinkQuery = match input.params.flag("tree")? {
        None => LinkQuery::Removable,
        Some(true) => LinkQuery::Selected,
        Some(false) => {
            let Json(counts) = by_filter(input, op::remove_tasks).await?;
            (removed.count, removed.skipped) = (counts.count, counts.skipped);
            return Ok(Json(removed));
        }
    };

    let key = tree_identity(input, select(filter(input)?(None)));
    let removal = async {
        let result = remove_matching_trees(input, select, &mut removed).await;
        result.map_err(|error| interrupted(error, removed.count))?;
        Ok(removed)
    };
    input.once(key, removal).await.map(|removed| answer(input, removed))
}

fn answer(input: &Input, removed: TasksRemoved) -> Json<TasksRemoved> {
    input.audit("count", removed.count);
    Json(removed)
}

/// The writes differ between the attempts of a removal, so its first read identifies it.
fn tree_identity(input: &Input, query: LinkQuery) -> Option<Idempotency> {
    let read = op::task_links(query, Consistency::Linearizable);
    input.key.is_some().then(|| identity(input, &read))
}

async fn remove_tree(input: &Input, root: TaskId) -> ApiResult<TasksRemoved> {
    let page = read_links(input, LinkQuery::Removable(TaskSelector::Id(root))).await?;
    let mut forest = Forest::default();
    forest.select(page.tasks);
    forest.find_descendants(input, &page.namespace.unwrap_or_default()).await?;

    let refusal =
        |cause| RequestError::Conflict(format!("the tree of task {root} was not removed: {cause}"));
    if let Some(first) = forest.in_state(LinkState::Unfinished).next() {
        let count = forest.in_state(LinkState::Unfinished).count();
        let cause = format!("task {first} is unfinished ({count} in all); cancel it first");
        return Err(refusal(cause).into());
    }
    if let Some(lost) = forest.in_state(LinkState::Lost).next() {
        let cause = format!(
            "the pack of task {lost} is lost, so its children are unknown; run `quorate doctor`, \
             or first remove that task alone with `quorate task rm --keep-children {lost}`"
        );
        return Err(refusal(cause).into());
    }

    let mut removed = TasksRemoved::default();
    let result = remove_forest(input, &forest, &mut removed).await;
    result.map_err(|error| interrupted(error, removed.count))?;
    Ok(removed)
}

async fn remove_matching_trees(
    input: &Input,
    select: fn(TaskSelector) -> LinkQuery,
    removed: &mut TasksRemoved,
) -> ApiResult<()> {
    let page_at = filter(input)?;
    // A task that stays may be met twice: as a descendant, and in a later round as a match.
    let mut unfinished = BTreeSet::new();
    let mut lost = BTreeSet::new();

    let mut forest = Forest::default();
    let mut shard = None;
    let mut from = None;
    loop {
        let page = read_links(input, select(page_at(from))).await?;
        shard = page.tasks.first().map(|task| task.id.shard()).or(shard);
        from = page.next;
        forest.select(page.tasks);

        if from.map(|next| next.shard()) != shard || forest.size() >= ROUND_TASKS {
            forest.find_descendants(input, &input.namespace()).await?;
            remove_forest(input, &forest, removed).await?;
            unfinished.extend(forest.in_state(LinkState::Unfinished));
            lost.extend(forest.in_state(LinkState::Lost));
            forest = Forest::default();
        }
        if from.is_none() {
            break;
        }
    }

    removed.unfinished = unfinished.into_iter().collect();
    removed.skipped = lost.len() as u64;
    Ok(())
}

pub(super) async fn remove_forest(
    input: &Input,
    forest: &Forest,
    removed: &mut TasksRemoved,
) -> ApiResult<()> {
    for tasks in forest.removable().chunks(LINKS_MAX) {
        // The key keeps the count right if the node proposes the entry again after a failover.
        let request = op::remove_subtrees(tasks.to_vec());
        let key = idempotency::identity(&input.key_scope(), &input.api.ids.key(), &request.request);
        let changed = input.write_as(Some(key), request, input.deadline()).await?;
        removed.count += changed.tasks.len() as u64;
    }
    Ok(())
}
