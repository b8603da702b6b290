//! Tests of workflows whose tasks are archived.

use quorate_types::queue::TaskQuery;
use quorate_types::queue::TaskSearch;
use quorate_types::recovery::TaskSelector;
use quorate_types::workflow::GraphTask;
use quorate_types::{RequestError, Submission, TaskSpec};

use super::{Run, adds, awaits, child, spawn, step};
use crate::tests::fixture::{complete, task, text};
use crate::{ArchiveRead, Outcome, ShardCommand, TaskBatch, TaskRead};

#[test]
fn journal_and_tree_read_the_same_as_their_tasks_leave_memory() {
    let mut run = Run::new();
    let (root, token) = run.begin();
    run.write(awaits((root, token), [child("a"), child("b")]));
    let [a, b] = ["a", "b"].map(|name| run.child(root, name));
    let lease = run.lease(a);
    run.write(awaits(lease, [step("s", "1"), child("leaf")]));
    let leaf = run.child(a, "leaf");
    let all = [root, a, leaf, b];
    let read_all = |run: &Run| {
        let query = TaskQuery::default();
        let roots =
            run.views_for(TaskRead::Page(Box::new(TaskSearch::from(query.clone()).roots())));
        let fields = run.views_for(TaskRead::Fields(all.into()));
        (
            [2, 9]
                .map(|limit| run.views_for(TaskRead::Tree(root, limit)).system().tree(root, limit)),
            all.map(|id| {
                run.views_for(TaskRead::Task(id)).system().journal(id, 0).expect("a journal")
            }),
            all.map(|id| fields.system().workflow_fields(id).expect("fields")),
            roots.find_roots(&query),
        )
    };
    for id in [leaf, b, a, root] {
        run.finish(id, Some("done"));
        let before = read_all(&run);
        run.archive();
        assert!(run.views().is_archived(id));
        assert_eq!(read_all(&run), before, "after {id}");
    }
    assert!(run.ledger.shard.journals().is_empty());
}

#[test]
fn parent_stays_until_its_detached_child_has_ended() {
    let mut run = Run::new();
    let (root, token) = run.begin();
    run.write(adds((root, token), [spawn("loose", task(&["work"]), true), child("tied")]));
    let [loose, tied] = ["loose", "tied"].map(|name| run.child(root, name));
    run.apply(complete(root, token, ""));
    run.archive();
    assert!(!run.views().is_archived(root));
    run.finish(loose, Some("late"));
    run.archive();
    let journal = run.views_for(TaskRead::Task(root)).system().journal(root, 0).expect("a journal");
    assert!(run.views().is_archived(root) && journal.entries[1].value == Some(text("late")));
    let refusal = run.refusal(ShardCommand::RetryTasks(TaskSelector::Id(tied)));
    assert!(refusal.to_string().contains("has completed without it"), "{refusal}");
}

#[test]
fn retried_child_stays_until_its_parent_has_the_result() {
    let mut run = Run::new();
    let lease @ (root, _token) = run.begin();
    run.write(awaits(lease, [child("a")]));
    let a = run.child(root, "a");
    run.finish(a, None);
    run.finish(root, None);
    run.retry(a);
    run.finish(a, Some("fixed"));
    run.archive();
    run.retry(root);
    assert_eq!(run.entry(root, "a").value, Some(text("fixed")));
    run.archive();
    assert!(run.views().is_archived(a));
}

#[test]
fn archived_graph_deduplicates() {
    let mut run = Run::new();
    let graph = |name: &str| {
        let spec = TaskSpec { idempotency_key: Some("graph".into()), ..task(&["work"]) };
        let submission = Submission::new(spec, (1, 1, 1));
        ShardCommand::SubmitGraph(vec![GraphTask {
            name: name.into(),
            after: Default::default(),
            submission,
        }])
    };
    let Outcome::GraphSubmitted(first) = run.outcome(graph("a")) else { panic!("no graph") };
    run.finish(first.tasks["a"], Some(""));
    run.archive();
    let Outcome::GraphSubmitted(again) = run.outcome(graph("a")) else { panic!("no graph") };
    assert_eq!((again.tasks, again.existed, run.ledger.archived_tasks()), (first.tasks, true, 1));
    assert!(matches!(run.refusal(graph("b")), RequestError::Conflict(_)));
}

#[test]
fn graph_and_task_never_share_a_key() {
    let mut run = Run::new();
    let keyed = |key: &str| {
        let spec = TaskSpec { idempotency_key: Some(key.into()), ..task(&["work"]) };
        Submission::new(spec, (1, 1, 1))
    };
    let graph = |key| {
        let only = GraphTask { name: "a".into(), after: Vec::new(), submission: keyed(key) };
        ShardCommand::SubmitGraph(vec![only])
    };
    let Outcome::GraphSubmitted(first) = run.outcome(graph("graph")) else { panic!("no graph") };
    let single = run.try_submit(keyed("task")).expect("a task").id;
    let batch = || TaskBatch::group(vec![keyed("graph"), keyed("task")]);

    let assert_conflicts = |run: &mut Run| {
        let outcome = run.outcome(ShardCommand::SubmitTasks(batch()));
        let Outcome::Submitted(each) = outcome else { panic!("{outcome:?}") };
        assert!(matches!(each[0], Err(RequestError::Conflict(_))), "{each:?}");
        assert_eq!(each[1].as_ref().map(|again| again.id), Ok(single));
        assert!(matches!(run.refusal(graph("task")), RequestError::Conflict(_)));
    };
    assert_conflicts(&mut run);

    run.finish(first.tasks["a"], Some(""));
    run.finish(single, Some(""));
    run.archive();
    assert_eq!(run.ledger.archived_tasks(), 2);
    assert_conflicts(&mut run);
}

#[test]
fn tree_skips_a_lost_child_but_not_a_lost_root() {
    let mut run = Run::new();
    let (root, token) = run.begin();
    run.write(awaits((root, token), [child("a"), child("b")]));
    let [a, b] = ["a", "b"].map(|name| run.child(root, name));
    run.finish(a, Some("done"));
    run.archive();
    run.packs.clear();
    run.finish(b, Some("done"));
    run.archive();

    let views = run.views_for(TaskRead::Tree(root, 2));
    let (tree, skipped) = views.system().tree_with_skipped(root, 2).expect("a tree");
    assert_eq!(Vec::from_iter(tree.tasks.iter().map(|task| task.id)), [root, b]);
    assert_eq!((tree.truncated, skipped.ids), (false, vec![a]));

    let mut read = ArchiveRead::new(run.views(), TaskRead::Tree(a, 2));
    let wanted = read.wanted().remove(0);
    assert!(!read.skip(&wanted));
}
