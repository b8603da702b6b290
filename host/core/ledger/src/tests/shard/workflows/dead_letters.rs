//! Dead letters stay, in memory or on disk, until they are retried or removed.

use quorate_types::queue::TaskQuery;
use quorate_types::recovery::TasksChanged;
use quorate_types::task::chosen_retention_ms;
use quorate_types::view::Submitted;
use quorate_types::{Faults, RequestError, TaskState};

use super::*;
use crate::limits::Limits;
use crate::{ArchiveRead, Ledger, TaskLimits, TaskRead};

const DAY_MS: u64 = 24 * 3600 * 1000;

fn keeping() -> Run {
    let mut run = Run::new();
    run.apply(ShardCommand::KeepDeadLetters);
    run
}

fn keeping_within(limits: Limits) -> Run {
    let mut world = World::with(&Faults::none(), limits);
    world.apply(ShardCommand::KeepDeadLetters);
    Run { worker: world.with_agent(&["work"]), world }
}

fn keyed(key: &str) -> TaskSpec {
    TaskSpec { idempotency_key: Some(key.into()), ..task(&["work"]) }
}

fn in_namespace(namespace: &str) -> TaskSpec {
    TaskSpec { namespace: namespace.into(), ..task(&["work"]) }
}

fn matching(label: Option<&str>, from: Option<TaskId>) -> TaskSelector {
    TaskSelector::Matching {
        namespace: "default".into(),
        state: Some(TaskState::DeadLetter),
        queue: None,
        from,
        labels: label.iter().map(|it| it.parse().expect("a filter")).collect(),
        capabilities: Vec::new(),
    }
}

impl Run {
    /// Runs a task that records a payment, and then fails for good.
    fn pay_and_die(&mut self, spec: TaskSpec) -> TaskId {
        let id = self.submit(spec);
        let (id, token) = self.lease(id);
        self.apply(ShardCommand::WriteJournal(adds((id, token), [step("pay", "receipt")])));
        self.apply(fail(id, token, false));
        id
    }

    /// A dead parent, its dead child, and the child that had paid when it was cancelled with it.
    fn dead_family(&mut self) -> [TaskId; 3] {
        let (parent, token) = self.begin();
        self.write(adds((parent, token), [child("failed"), child("cancelled")]));
        let [failed, cancelled] = ["failed", "cancelled"].map(|name| self.child(parent, name));

        let lease = self.lease(cancelled);
        self.write(adds(lease, [step("pay", "receipt")]));
        self.finish(failed, None);
        self.apply(fail(parent, token, false));
        assert_eq!(self.state(cancelled), TaskState::Cancelled);
        [parent, failed, cancelled]
    }

    /// The command that the leader proposes for a retry, and the tasks that it skips.
    fn retry_command(&self, selector: TaskSelector, entry: Option<&str>) -> (ShardCommand, u64) {
        let views = self.views_for(TaskRead::Retry(Box::new(selector.clone())));
        views.system().retry_command(selector, entry.map(str::to_owned)).expect("a command")
    }

    fn change(&mut self, command: ShardCommand) -> TasksChanged {
        let outcome = self.outcome(command);
        let Outcome::TasksChanged(changed) = outcome else { panic!("{outcome:?}") };
        self.restart();
        changed
    }

    /// Retries page by page. Returns the retried tasks, the skipped ones and the number of pages.
    fn retry_matching(&mut self, label: Option<&str>) -> (Vec<TaskId>, u64, u32) {
        let (mut retried, mut skipped, mut from) = (Vec::new(), 0, None);
        for pages in 1..100 {
            let (command, lost) = self.retry_command(matching(label, from), None);
            let entry = crate::Command::from(command.clone()).encode(self.now);
            assert!(entry.len() < quorate_types::limits::COMMAND_BYTES_MAX);

            let changed = self.change(command);
            retried.extend(changed.tasks);
            skipped += lost + changed.skipped;
            from = changed.next;
            if from.is_none() {
                return (retried, skipped, pages);
            }
        }
        panic!("the pages do not end");
    }
}

#[test]
fn dead_letter_outlasts_eight_days_unless_its_owner_set_a_retention() {
    let mut run = Run::new();
    let stored_earlier = run.pay_and_die(keyed("earlier"));
    run.apply(ShardCommand::KeepDeadLetters);
    let dead = run.pay_and_die(keyed("later"));
    let limited = [1000, DAY_MS].map(|ms| {
        run.pay_and_die(TaskSpec { retention_ms: chosen_retention_ms(ms), ..task(&["work"]) })
    });
    let [completed, cancelled] = [(); 2].map(|()| run.submit(task(&["work"])));
    run.finish(completed, Some("done"));
    run.apply(ShardCommand::Cancel(cancelled));

    run.sweep_after(8 * DAY_MS);

    assert!(limited.into_iter().chain([completed, cancelled]).all(|id| run.ledger.was_purged(id)));
    assert_eq!(run.ledger.next_due(), None);
    assert_eq!(run.views().stuck_work(run.now, 100).dead_letters, [("default".to_owned(), 2)]);
    for (id, key) in [(stored_earlier, "earlier"), (dead, "later")] {
        assert_eq!(run.submit_with_nonce(keyed(key), 99), Ok(Submitted { id, existed: true }));
        run.retry(id);
        assert_eq!(run.entry(id, "pay").value, Some(text("receipt")));
        run.finish(id, Some("done"));
    }

    run.sweep_after(DAY_MS);
    assert_eq!(run.ledger.task_ids().count(), 0, "once completed, they expire");
}

#[test]
fn dead_letter_of_a_log_without_the_command_expires() {
    let mut run = Run::new();
    let dead = run.pay_and_die(task(&["work"]));
    run.sweep_after(DAY_MS);
    assert!(run.ledger.was_purged(dead));
}

#[test]
fn retry_after_eight_days_continues_the_same_children() {
    for (is_stored_earlier, is_archived) in [(false, false), (false, true), (true, true)] {
        let mut run = if is_stored_earlier { Run::new() } else { keeping() };
        let family @ [parent, failed, cancelled] = run.dead_family();
        run.apply(ShardCommand::KeepDeadLetters);
        run.sweep_after(8 * DAY_MS);
        if is_archived {
            run.archive();
            assert_eq!((run.ledger.task_ids().count(), run.ledger.archived_dead_letters()), (0, 3));
            assert_eq!(run.outcome(ShardCommand::Cancel(cancelled)), Outcome::Done);
        }

        let (command, _lost) = run.retry_command(TaskSelector::Id(parent), None);
        assert_eq!(run.change(command).tasks, [parent]);

        assert_eq!(family.map(|id| run.state(id)), [TaskState::Queued; 3]);
        assert_eq!(["failed", "cancelled"].map(|it| run.child(parent, it)), [failed, cancelled]);
        assert_eq!(run.entry(cancelled, "pay").value, Some(text("receipt")));
        assert_eq!(run.ledger.shard.archive(), &Default::default());
    }
}

#[test]
fn child_that_is_retried_alone_keeps_its_result_for_the_dead_parent() {
    let mut run = keeping();
    let [parent, failed, _cancelled] = run.dead_family();
    run.archive();

    let (command, _lost) = run.retry_command(TaskSelector::Id(failed), None);
    run.change(command);
    run.finish(failed, Some("second try"));
    run.sweep_after(8 * DAY_MS);
    run.archive();
    assert_eq!(run.ledger.archived_dead_letters(), 3);

    let (command, _lost) = run.retry_command(TaskSelector::Id(parent), None);
    run.change(command);
    assert_eq!(run.entry(parent, "failed").value, Some(text("second try")));
    run.sweep_after(0);
    assert!(run.ledger.was_purged(failed), "nothing needs it any more");
}

#[test]
fn cancelled_child_expires_once_its_dead_parent_is_removed() {
    let mut run = keeping();
    let [parent, failed, _cancelled] = run.dead_family();
    run.change(ShardCommand::RemoveTasks(TaskSelector::Id(parent)));
    run.sweep_after(DAY_MS);
    assert_eq!(Vec::from_iter(run.ledger.task_ids()), [failed]);
}

#[test]
fn family_stays_in_memory_if_a_member_changes_after_its_pack_was_written() {
    let mut run = keeping();
    let [_parent, failed, _cancelled] = run.dead_family();
    let command = run.pack().remove(0);
    run.retry(failed);
    run.apply(command);
    assert_eq!((run.ledger.task_ids().count(), run.ledger.packs().count()), (3, 0));
}

#[test]
fn archived_dead_letters_read_and_answer_as_before() {
    let mut run = keeping();
    let (signalled, token) = run.begin();
    run.apply(signal(signalled, "go", "yes"));
    run.apply(fail(signalled, token, false));
    for nth in 0..5 {
        run.pay_and_die(keyed(&nth.to_string()));
        let completed = run.submit(task(&["work"]));
        run.finish(completed, Some("done"));
    }
    let ids = Vec::from_iter(run.ledger.task_ids());

    let read_all = |run: &Run| {
        let tasks = ids.iter().map(|id| {
            let views = run.views_for(TaskRead::Task(*id));
            let commands = [signal(*id, "go", "yes"), ShardCommand::Cancel(*id)];
            let answers = commands.map(|command| views.system().dry_run(command));
            (views.task(*id), views.explain(*id), views.system().journal(*id, 0), answers)
        });
        let states = [None, Some(TaskState::DeadLetter), Some(TaskState::Completed)];
        let pages = states.into_iter().flat_map(|state| {
            [false, true].map(|newest_first| {
                let mut query = TaskQuery { newest_first, ..TaskQuery::default() };
                query.filter.state = state;
                query.filter.limit = 100;
                run.views_for(TaskRead::Page(Box::new(query.clone().into()))).find_tasks(&query)
            })
        });
        let queues: Vec<_> = run.views().queues("default", None, run.now).collect();
        (Vec::from_iter(tasks), Vec::from_iter(pages), queues)
    };
    let before = read_all(&run);
    run.archive();
    assert_eq!((run.ledger.archived_dead_letters(), run.ledger.archived_tasks()), (6, 5));
    assert_eq!((run.ledger.task_ids().count(), run.ledger.completed_memory()), (0, 0));
    assert_eq!(read_all(&run), before);
    assert!(Ledger::may_need_record(signalled, &run.refusal(signal(signalled, "go", "yes"))));

    run.apply(ShardCommand::TrimArchive(0));
    run.sweep_after(8 * DAY_MS);
    assert_eq!(run.ledger.counts("default"), [(TaskState::DeadLetter, 6)].into());
    let again = run.submit_with_nonce(keyed("0"), 99);
    assert_eq!(again, Ok(Submitted { id: ids[1], existed: true }));

    assert_eq!(run.change(ShardCommand::RemoveTasks(matching(None, None))).tasks.len(), 6);
    assert_eq!(run.ledger.blobs().count(), 0);
}

#[test]
fn retry_by_filter_takes_each_match_once_and_counts_those_of_a_lost_pack() {
    let mut run = keeping();
    let die = |run: &mut Run, nth: usize| {
        let labels = [("odd".to_owned(), (nth % 2).to_string())].into();
        run.pay_and_die(TaskSpec { labels, input: text(&"x".repeat(60_000)), ..task(&["work"]) })
    };
    let mut ids = Vec::from_iter((0..40).map(|nth| die(&mut run, nth)));
    run.archive();
    ids.extend((40..44).map(|nth| die(&mut run, nth)));
    assert_eq!(run.ledger.packs().count(), 3, "17 tasks fill a pack");

    let (odd, skipped, pages) = run.retry_matching(Some("odd=1"));
    assert_eq!((odd, skipped), (Vec::from_iter(ids.iter().copied().skip(1).step_by(2)), 0));
    assert!(pages > 1);
    assert_eq!(run.ledger.archived_dead_letters(), 20, "the others stay on disk");

    let mut read =
        ArchiveRead::new(run.views(), TaskRead::Retry(Box::new(TaskSelector::Id(ids[0]))));
    let lost = read.wanted().remove(0);
    assert!(!read.skip(&lost), "a retry by id fails without the pack");
    run.packs.remove(&lost.digest);

    let (even, skipped, _pages) = run.retry_matching(None);
    assert_eq!((even, skipped), (Vec::from_iter(ids[18..].iter().copied().step_by(2)), 9));
    assert_eq!(run.ledger.counts("default")[&TaskState::DeadLetter], 9);
}

#[test]
fn retry_that_was_built_from_an_earlier_state_restores_no_outdated_record() {
    let mut run = keeping();
    let id = run.pay_and_die(task(&["work"]));
    let (in_memory, _lost) = run.retry_command(TaskSelector::Id(id), None);
    run.archive();
    assert!(Ledger::is_retry_outdated(&run.refusal(in_memory)));

    let (command, _lost) = run.retry_command(TaskSelector::Id(id), None);
    run.change(command.clone());
    let lease = run.lease(id);
    run.write(adds(lease, [step("ship", "parcel")]));
    run.apply(fail(id, lease.1, false));
    run.archive();
    assert!(Ledger::is_retry_outdated(&run.refusal(command)));

    let (command, _lost) = run.retry_command(TaskSelector::Id(id), Some("ship"));
    run.change(command);
    let has_entry = |name| run.ledger.shard.journals().entry(id, name).is_some();
    assert_eq!(["pay", "ship"].map(has_entry), [true, false]);
}

#[test]
fn outdated_rewrite_of_a_pack_spares_dead_letters_that_have_returned_to_the_archive() {
    let mut run = keeping();
    let deadline = Some(run.now + Duration::from_secs(1));
    let [first, second] = [(); 2].map(|()| run.submit(TaskSpec { deadline, ..task(&["work"]) }));
    run.sweep_after(2000);
    run.archive();

    // Their deadline has passed, so each retry only brings its task back.
    let retry_in_vain = |run: &mut Run, id| {
        let (command, _lost) = run.retry_command(TaskSelector::Id(id), None);
        assert!(matches!(run.outcome(command), Outcome::Rejected(RequestError::Conflict(_))));
    };
    retry_in_vain(&mut run, first);
    let pack = run.ledger.listed_packs().remove(0);
    let rewritten = pack.rewrite(&run.packs[&pack.digest()]).expect("a valid pack");
    let (content, rewrite) = rewritten.expect("a task has left it");
    run.packs.insert(rewrite.new, content);

    retry_in_vain(&mut run, second);
    run.archive();
    run.apply(crate::Command::Erase(quorate_types::service::Erasure::Pack(rewrite)));

    for id in [first, second] {
        let task = run.views_for(TaskRead::Task(id)).task(id);
        assert_eq!(task.map(|task| task.state), Some(TaskState::DeadLetter));
    }
}

#[test]
fn dead_turn_leaves_memory_once_a_later_turn_has_run() {
    let mut run = keeping();
    let turn = || task(&["work"]).in_session("ann");
    let first = run.pay_and_die(turn());
    assert_eq!(run.pack(), []);

    let second = run.pay_and_die(turn());
    run.archive();
    assert!(run.views().is_archived(first));
    assert_eq!(Vec::from_iter(run.ledger.task_ids()), [second]);
}

#[test]
fn dead_letter_that_is_too_large_for_the_archive_moves_its_values() {
    let mut run = keeping();
    let (id, token) = run.begin();
    let steps = (0..20).map(|nth| step(&nth.to_string(), &"x".repeat(60_000)));
    run.write(adds((id, token), steps));
    run.apply(fail(id, token, false));
    run.restart();

    assert_eq!(run.pack(), []);
    assert_eq!(run.ledger.session_memory(), 20 * 60_000);
    assert_eq!(run.ledger.draft_session_packs(0, None).remainder, 0);
}

#[test]
fn limit_on_dead_letters_drops_nothing_and_refuses_the_largest_namespace_first() {
    let by_count = Limits { kept_max: 8, finished_max: 1, ..Limits::default() };
    let by_memory = Limits { finished_bytes_max: 8 * 1130, ..Limits::default() };
    for (limits, name) in [(by_count, "table of dead letters"), (by_memory, "memory for dead")] {
        let mut run = keeping_within(limits);
        let accepted = run.submit(in_namespace("busy"));
        let dead = [(); 8].map(|()| run.pay_and_die(in_namespace("busy")));
        let refusal = |run: &mut Run, namespace| {
            let error = run.submit_with_nonce(in_namespace(namespace), 99).expect_err("a refusal");
            assert!(matches!(error, RequestError::Full { .. }), "{error}");
            assert!(error.to_string().contains(name), "{error}");
        };

        refusal(&mut run, "busy");
        for _task in 0..2 {
            run.pay_and_die(in_namespace("quiet"));
        }
        refusal(&mut run, "quiet");

        let lease = run.lease(accepted);
        let written = run.outcome(ShardCommand::WriteJournal(adds(lease, [child("more")])));
        assert!(matches!(written, Outcome::JournalWritten(_)), "{written:?}");
        run.wait(Duration::from_millis(8 * DAY_MS)).apply(ShardCommand::Sweep);
        assert_eq!((run.ledger.task_ids().count(), run.ledger.evictions()), (12, None));
        assert!(run.views().stuck_work(run.now, 100).full[0].reason.contains(name));

        run.apply(ShardCommand::RetryTasks(TaskSelector::Id(dead[0])));
        for id in &dead[1..3] {
            run.apply(ShardCommand::RemoveTasks(TaskSelector::Id(*id)));
        }
        run.submit(in_namespace("busy"));
    }
}

#[test]
fn full_queue_refuses_the_largest_namespace_first_and_no_retry() {
    let mut run = keeping();
    let dead = Vec::from_iter((0..6).map(|_task| run.pay_and_die(task(&["work"]))));
    run.archive();
    run.apply(ShardCommand::SetLimits(TaskLimits { open_max: 8, ..TaskLimits::DEFAULT }));

    let mut nonces = 100..;
    let admitted = ["busy", "quiet"].map(|namespace| {
        let each = nonces.by_ref().take(20);
        each.filter(|nonce| run.submit_with_nonce(in_namespace(namespace), *nonce).is_ok()).count()
    });
    assert_eq!(admitted, [8, 2]);

    run.apply(ShardCommand::SetLimits(TaskLimits { open_max: 1, ..TaskLimits::DEFAULT }));
    assert_eq!(run.retry_matching(None), (dead, 0, 1));
}
