//! Removes tasks by filter, and trees of tasks.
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
use super::select::{check_filtered, filter, identity, interrupted};
use crate::server::answer::Json;
use crate::server::{ApiResult, Input, idempotency};

/// A filter's trees are removed once this many tasks are known, which take a few MiB. Each round
/// may have to scan the archive, so rounds are much larger than pages.
const ROUND_TASKS: usize = 50_000;

pub(crate) async fn tree(input: &Input) -> ApiResult<Json<TasksRemoved>> {
    let root = input.id()?;
    let key = tree_identity(input, TaskSelector::Id(root));
    input.once(key, remove_tree(input, root)).await.map(|removed| answer(input, removed))
}

pub(crate) async fn matching(input: &Input) -> ApiResult<Json<TasksRemoved>> {
    check_filtered(input, "remove every finished task")?;
    if input.params.flag("tree")? != Some(true) {
        return remove_only_matching(input).await.map(|removed| answer(input, removed));
    }

    let key = tree_identity(input, filter(input)?(None));
    let removal = async {
        let mut removed = TasksRemoved::default();
        let result = remove_matching_trees(input, &mut removed).await;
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
fn tree_identity(input: &Input, selector: TaskSelector) -> Option<Idempotency> {
    let read = op::task_links(LinkQuery::Selected(selector), Consistency::Linearizable);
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
             or remove that task alone first"
        );
        return Err(refusal(cause).into());
    }

    let mut removed = TasksRemoved::default();
    let result = remove_forest(input, &forest, &mut removed).await;
    result.map_err(|error| interrupted(error, removed.count))?;
    Ok(removed)
}

async fn remove_matching_trees(input: &Input, removed: &mut TasksRemoved) -> ApiResult<()> {
    let page_at = filter(input)?;
    // A task that stays may be met twice: as a descendant, and in a later round as a match.
    let mut unfinished = BTreeSet::new();
    let mut lost = BTreeSet::new();

    let mut forest = Forest::default();
    let mut shard = None;
    let mut from = None;
    loop {
        let page = read_links(input, LinkQuery::Selected(page_at(from))).await?;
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

async fn remove_forest(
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

/// Removes the matching tasks, and reports the children that remain.
async fn remove_only_matching(input: &Input) -> ApiResult<TasksRemoved> {
    let page_at = filter(input)?;
    let first = identity(input, &op::remove_tasks(page_at(None)));

    let mut removed = TasksRemoved::default();
    let mut orphaned = BTreeSet::new();
    let mut reads_links = true;
    let mut from = None;
    for step in 0.. {
        // The links only serve a warning, so the removal goes on without them, as below level 26.
        let read = op::task_links(LinkQuery::Removable(page_at(from)), Consistency::Stale);
        let links = if reads_links { input.request(read).await.ok() } else { None };
        reads_links = links.is_some();

        let key = if step == 0 { first } else { first.step(step) };
        let sent =
            input.write_as(Some(key), op::remove_tasks(page_at(from)), input.deadline()).await;
        let changed = sent.map_err(|error| interrupted(error, removed.count))?;
        removed.count += changed.tasks.len() as u64;
        removed.skipped += changed.skipped;

        let gone = BTreeSet::from_iter(changed.tasks);
        let parents = links.into_iter().flat_map(|page| page.tasks);
        orphaned.extend(parents.filter(|it| gone.contains(&it.id)).flat_map(|it| it.children));
        gone.iter().for_each(|id| _ = orphaned.remove(id));

        from = changed.next;
        if from.is_none() {
            break;
        }
    }

    removed.orphaned = orphaned.into_iter().collect();
    Ok(removed)
}
