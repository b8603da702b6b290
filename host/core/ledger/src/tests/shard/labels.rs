//! Searches by label among the tasks in memory.

use quorate_types::queue::TaskQuery;
use quorate_types::recovery::TaskSelector;
use quorate_types::{TaskId, TaskSpec, TaskState};

use crate::ShardCommand;
use crate::tests::fixture::{World, task};

fn labelled(labels: &[(&str, usize)]) -> TaskSpec {
    let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), value.to_string()));
    TaskSpec { labels: labels.collect(), ..task(&[]) }
}

fn query(labels: &[&str], limit: u32) -> TaskQuery {
    let mut query = TaskQuery::default();
    query.labels.extend(labels.iter().map(|label| label.parse().expect("a filter")));
    query.filter.limit = limit;
    query
}

fn pages(world: &World, mut query: TaskQuery) -> Vec<Vec<TaskId>> {
    let mut pages = Vec::new();
    loop {
        let page = world.views().find_tasks(&query).expect("a page");
        pages.push(page.tasks.iter().map(|task| task.id).collect());
        query.filter.cursor = page.cursor;
        if query.filter.cursor.is_none() {
            return pages;
        }
    }
}

/// A page reads at most 10,000 records, so a scan would take two.
#[test]
fn rare_label_is_found_without_reading_other_tasks() {
    let mut world = World::with_node();
    let mut ids = Vec::new();
    world.repeat(10_100, |world| {
        ids.push(world.submit(labelled(&[("order", ids.len()), ("shop", 1)])));
    });

    for order in [0, 63, 64, 10_099, 10_100] {
        for newest_first in [false, true] {
            let query = query(&[&format!("order={order}"), "shop"], 100);
            let expected = Vec::from_iter(ids.get(order).copied());
            assert_eq!(pages(&world, TaskQuery { newest_first, ..query }), [expected]);
        }
    }
}

#[test]
fn search_by_label_agrees_with_a_scan_after_cancels_and_removals() {
    let mut world = World::with_node();
    let mut kept = Vec::new();
    for nth in 0..300 {
        let labels = [("a", nth % 2), ("b", nth % 7), ("c", nth)];
        let mut spec = labelled(&labels[..nth % 4]);
        spec.fairness_key = (nth % 11 == 0).then(|| "acme".to_owned());
        world.submit(TaskSpec { namespace: "other".into(), ..spec.clone() });

        let id = world.submit(spec.clone());
        let mut state = TaskState::Queued;
        if nth % 3 == 0 {
            world.apply(ShardCommand::CancelTasks(TaskSelector::Id(id), 0));
            state = TaskState::Cancelled;
        }
        if nth % 9 == 0 {
            world.apply(ShardCommand::RemoveTasks(TaskSelector::Id(id)));
        } else {
            kept.push((id, state, spec));
        }
    }

    let filters: [&[&str]; 5] =
        [&["a"], &["a=1", "b=3"], &["b=2", "c"], &["c=27"], &["quorate.fairness-key=acme"]];
    for labels in filters {
        for state in [None, Some(TaskState::Queued), Some(TaskState::Cancelled)] {
            let mut query = query(labels, 7);
            query.filter.state = state;
            let matching = kept.iter().filter(|(_id, own, spec)| {
                state.is_none_or(|state| state == *own) && query.matches(spec)
            });
            let mut expected: Vec<_> = matching.map(|(id, ..)| *id).collect();
            assert_eq!(pages(&world, query.clone()).concat(), expected, "{labels:?}");

            expected.reverse();
            query.newest_first = true;
            assert_eq!(pages(&world, query).concat(), expected, "{labels:?}");
        }
    }
}
