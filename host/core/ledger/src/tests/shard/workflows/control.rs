//! Cancelling and retrying a task that has children.

use quorate_types::TaskState::{Cancelled, Completed, DeadLetter, Leased, Queued};
use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED};

use super::*;

fn cancel(id: TaskId, grace_ms: u64) -> ShardCommand {
    ShardCommand::CancelTasks(TaskSelector::Id(id), grace_ms)
}

/// A suspended root, its suspended child, and a grandchild that has not started.
fn three_levels(run: &mut Run) -> [TaskId; 3] {
    let root = run.begin();
    run.write(adds(root, [spawn("free", task(&["work"]), true)]));
    run.write(awaits(root, [child("c")]));
    let middle = run.lease(run.child(root.0, "c"));
    run.write(awaits(middle, [step("s", "kept"), child("c")]));
    [root.0, middle.0, run.child(middle.0, "c")]
}

#[test]
fn cancel_descends_to_attached_children_and_retry_brings_them_back() {
    let mut run = Run::new();
    let all @ [root, middle, leaf] = three_levels(&mut run);
    run.apply(ShardCommand::Cancel(root));
    assert_eq!(all.map(|id| run.state(id)), [Cancelled; 3]);
    assert_eq!(run.state(run.child(root, "free")), Queued);
    run.retry(root);
    assert_eq!(all.map(|id| (run.state(id), run.is_suspended(id))), [(Queued, false); 3]);
    assert_eq!((run.child(middle, "c"), run.entry(middle, "c").settled), (leaf, None));
    assert_eq!(run.entry(middle, "s").value, Some(text("kept")));
}

#[test]
fn completed_parent_cancels_the_children_that_it_left_behind() {
    let mut run = Run::new();
    let (id, token) = run.begin();
    run.write(adds((id, token), [child("slow")]));
    run.apply(complete(id, token, ""));
    let slow = run.child(id, "slow");
    assert_eq!(run.state(slow), Cancelled);
    let refusal = run.refusal(ShardCommand::RetryTasks(TaskSelector::Id(slow)));
    assert!(refusal.to_string().contains("has completed without it"), "{refusal}");
}

#[test]
fn large_cascade_continues_in_sweeps() {
    let mut run = Run::new();
    let root = run.begin();
    run.write(adds(root, (0..3).map(|nth| child(&nth.to_string()))));
    for nth in 0..3 {
        let middle = run.lease(run.child(root.0, &nth.to_string()));
        run.write(adds(middle, (0..600).map(|nth| child(&nth.to_string()))));
    }
    run.apply(ShardCommand::Cancel(root.0));
    assert_eq!(run.views().counts("default")[&Queued], 600);
    assert_eq!(run.ledger.next_due(), Some(run.now));
    run.restart();
    run.sweep_after(0);
    assert_eq!(run.views().counts("default"), [(Cancelled, 1804)].into());
}

#[test]
fn retry_repeats_only_the_failures_that_the_handler_did_not_deal_with() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    let names = ["good", "caught", "bad", "repaired", "removed"];
    run.write(awaits(lease, names.map(child)));
    let [good, caught, bad, repaired, removed] = names.map(|name| run.child(id, name));
    run.finish(good, Some("ok"));
    [caught, bad, repaired, removed].into_iter().for_each(|child| run.finish(child, None));
    let lease = run.lease(id);
    run.write(JournalWrite { handled: vec!["caught".into()], ..adds(lease, []) });
    run.apply(fail(id, lease.1, false));
    run.apply(ShardCommand::RemoveTasks(TaskSelector::Id(removed)));
    run.retry(repaired);
    run.finish(repaired, Some("fixed"));
    assert_eq!(run.entry(id, "repaired").error.as_deref(), Some("it broke"), "it settles once");

    run.retry(id);
    assert_eq!(
        [id, good, caught, bad].map(|id| run.state(id)),
        [Queued, Completed, DeadLetter, Queued]
    );
    assert!(run.entry(id, "caught").error.is_some() && run.entry(id, "bad").settled.is_none());
    assert_eq!(run.entry(id, "repaired").value, Some(text("fixed")));
    let lease = run.lease(id);
    run.write(adds(lease, [child("removed")]));
    assert_ne!(run.child(id, "removed"), removed);
}

#[test]
fn graceful_cancel_lets_each_handler_compensate_until_the_period_ends() {
    let mut run = Run::new();
    let all @ [root, middle, _leaf] = three_levels(&mut run);
    run.apply(cancel(root, 1000));
    assert_eq!(all.map(|id| run.state(id)), [Queued, Queued, Cancelled]);
    assert!(!run.is_suspended(root) && !run.is_suspended(middle));

    let lease = run.lease(root);
    let uninformed = awaits(lease, [expect("go", None)]);
    assert!(!run.write(uninformed).suspended, "the writer has not read the cancel");
    let after = run.entry(root, ENTRY_CANCEL).seq;
    let write = awaits(lease, [step(ENTRY_INTERRUPTED, "c"), child("undo")]);
    assert!(run.write(JournalWrite { after, ..write }).suspended);
    run.finish(run.child(root, "undo"), Some("undone"));
    run.finish(root, None);
    run.lease(middle);
    run.sweep_after(999);
    assert_eq!([root, middle].map(|id| run.state(id)), [Cancelled, Leased]);
    run.sweep_after(1);
    assert_eq!(run.state(middle), Cancelled);

    let refusal = run.refusal(ShardCommand::RetryTasks(TaskSelector::Id(root)));
    assert!(refusal.to_string().contains("has compensated"), "{refusal}");
    run.retry(middle);
    let journal = run.ledger.journal(middle, 0).expect("a task").entries;
    assert!(journal.iter().all(|entry| !entry.name.starts_with('$')), "{journal:?}");
}

#[test]
fn shorter_grace_period_reaches_the_children() {
    let mut run = Run::new();
    let all @ [root, ..] = three_levels(&mut run);
    run.apply(cancel(root, 3_600_000));
    run.apply(cancel(root, 1000));
    run.sweep_after(1000);
    assert_eq!(all.map(|id| run.state(id)), [Cancelled; 3]);
}

#[test]
fn retry_replaces_a_child_whose_deadline_has_passed() {
    let mut run = Run::new();
    let (lease, deadline) = (run.begin(), Some(run.now + Duration::from_millis(5)));
    run.write(awaits(lease, [spawn("c", TaskSpec { deadline, ..task(&[]) }, false)]));
    run.sweep_after(5);
    run.finish(lease.0, None);
    run.retry(lease.0);
    assert_eq!(run.ledger.journal(lease.0, 0).expect("a task").entries, []);
}

#[test]
fn plain_cancel_ends_a_grace_period_for_the_whole_tree() {
    let mut run = Run::new();
    let all @ [root, ..] = three_levels(&mut run);
    run.apply(cancel(root, 1000));
    run.apply(ShardCommand::Cancel(root));
    assert_eq!(all.map(|id| run.state(id)), [Cancelled; 3]);
    assert!(matches!(run.outcome(cancel(root, 5)), Outcome::TasksChanged(_)));
}

#[test]
fn filter_cancels_unfinished_tasks_and_a_listing_can_leave_out_children() {
    let mut run = Run::new();
    let [root, ..] = three_levels(&mut run);
    let other = run.submit(TaskSpec { queue: "other".into(), ..task(&[]) });
    let mut query = quorate_types::queue::TaskQuery::default();
    query.filter.limit = 10;
    let roots = run.views().find_roots(&query).expect("a page").tasks;
    assert_eq!(roots.iter().map(|task| task.id).collect::<Vec<_>>(), [root, other]);
    let selector = TaskSelector::Matching {
        namespace: "default".into(),
        state: None,
        queue: Some("default".into()),
        from: None,
        labels: Vec::new(),
        capabilities: Vec::new(),
    };
    run.apply(ShardCommand::CancelTasks(selector, 0));
    assert_eq!(run.views().counts("default"), [(Queued, 1), (Cancelled, 4)].into());
}

#[test]
fn listing_tells_waiting_tasks_from_queued_ones() {
    let mut run = Run::new();
    let [root, middle, leaf] = three_levels(&mut run);
    let free = run.child(root, "free");

    let listed = |waiting| {
        let mut search = quorate_types::queue::TaskSearch::default();
        search.query.filter.limit = 10;
        search.query.filter.state = Some(Queued);
        search.waiting = waiting;
        let (page, _skipped) = run.views().search(&search).expect("a page");
        let waits = |task: &quorate_types::view::TaskView| {
            task.workflow.as_ref().expect("read with the task").waiting.is_some()
        };
        page.tasks.iter().map(|task| (task.id, waits(task))).collect::<Vec<_>>()
    };

    assert_eq!(listed(Some(true)), [(root, true), (middle, true)]);
    assert_eq!(listed(Some(false)), [(free, false), (leaf, false)]);
    assert_eq!(listed(None).len(), 4);
}
