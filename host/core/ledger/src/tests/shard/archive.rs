//! Tests of the archive: a task behaves the same before and after it has left memory.

mod filters;

use std::time::Duration;

use quorate_types::queue::TaskQuery;
use quorate_types::recovery::TaskSelector;
use quorate_types::view::{Submitted, TaskView};
use quorate_types::{
    AgentId, Digest, Incarnation, Payload, RequestError, Submission, TaskId, TaskSpec, TaskState,
    TraceId,
};

use crate::tests::fixture::{World, complete, task, text};
use crate::{ArchiveRead, Outcome, PackError, ShardCommand, TaskRead};

const HOUR: Duration = Duration::from_secs(3600);

type Worker = (AgentId, Incarnation);

fn world() -> (World, Worker) {
    let mut world = World::with_node();
    let worker = world.with_agent(&[]);
    (world, worker)
}

fn run(world: &mut World, worker: Worker, spec: TaskSpec) -> TaskId {
    let id = world.submit(spec);
    let token = world.assign(id, worker);
    world.wait(Duration::from_millis(1)).apply(complete(id, token, "done"));
    id
}

fn keyed(key: &str) -> TaskSpec {
    TaskSpec { idempotency_key: Some(key.into()), input: text(key), ..task(&[]) }
}

/// Tasks in two queues, of which every fifth stays in memory, and whose packs interleave.
fn mixed(world: &mut World, worker: Worker) -> Vec<TaskId> {
    let one = |nth: u64| {
        let mut spec = keyed(&format!("key-{nth}"));
        spec.queue = format!("queue-{}", nth % 2);
        spec.retention_ms = 3_600_000 << (nth % 3);
        spec.labels.extend(nth.is_multiple_of(7).then(|| ("rare".to_owned(), String::new())));
        if nth.is_multiple_of(5) { world.submit(spec) } else { run(world, worker, spec) }
    };
    (0..90).map(one).collect()
}

fn list(world: &World, mut query: TaskQuery) -> Vec<Vec<TaskView>> {
    let mut pages = Vec::new();
    loop {
        let read = TaskRead::Page(Box::new(query.clone().into()));
        let page = world.views_for(read).find_tasks(&query).expect("a page");
        assert_eq!(page.counts, world.ledger.counts("default"));
        pages.push(page.tasks);
        query.filter.cursor = page.cursor;
        if query.filter.cursor.is_none() {
            return pages;
        }
    }
}

#[test]
fn reads_are_the_same_after_archiving() {
    let (mut world, worker) = world();
    let ids = mixed(&mut world, worker);
    let read_all = |world: &World| {
        let tasks = ids.iter().map(|id| {
            let views = world.views_for(TaskRead::Task(*id));
            (views.task(*id).expect("a task"), views.explain(*id), world.ledger.was_purged(*id))
        });
        let pages = (0..16).map(|case| {
            let mut query = TaskQuery { newest_first: case & 1 != 0, ..TaskQuery::default() };
            query.filter.limit = 4;
            query.filter.state = (case & 2 != 0).then_some(TaskState::Completed);
            query.filter.queue = (case & 4 != 0).then(|| "queue-1".into());
            query.labels.extend((case & 8 != 0).then(|| "rare".parse().expect("a filter")));
            list(world, query)
        });
        let queues: Vec<_> = world.views().queues("default", None, world.now).collect();
        (Vec::from_iter(tasks), Vec::from_iter(pages), queues, world.ledger.counts("default"))
    };
    let before = read_all(&world);
    world.archive();
    assert_eq!((world.ledger.archived_tasks(), world.ledger.packs().count()), (72, 3));
    assert_eq!((world.ledger.task_ids().count(), world.ledger.completed_memory()), (18, 0));
    assert_eq!(read_all(&world), before);
    assert!(world.ledger.snapshot_parts().collect::<Vec<_>>().concat() == world.ledger.snapshot());
}

#[test]
fn pages_account_for_each_task_of_a_lost_pack_once() {
    let (mut world, worker) = world();
    let ids = mixed(&mut world, worker);
    world.archive();
    let lost = ArchiveRead::new(world.views(), TaskRead::Task(ids[1])).wanted().remove(0).digest;
    world.packs.remove(&lost);

    // The packs divide the tasks by their retention, and so lie between each other.
    let is_lost = |nth: usize| nth % 3 == 1 && !nth.is_multiple_of(5);
    for case in 0..4 {
        let mut query = TaskQuery { newest_first: case & 1 != 0, ..TaskQuery::default() };
        query.filter.limit = 4;
        query.filter.queue = (case & 2 != 0).then(|| "queue-1".into());

        let mut listed = Vec::new();
        let mut skipped = Vec::new();
        loop {
            let read = TaskRead::Page(Box::new(query.clone().into()));
            let (page, left_out) =
                world.views_for(read).search(&query.clone().into()).expect("a page");
            assert_eq!(page.counts, world.ledger.counts("default"));
            listed.extend(page.tasks.iter().map(|task| task.id));
            skipped.extend(left_out.ids);
            query.filter.cursor = page.cursor;
            if query.filter.cursor.is_none() {
                break;
            }
        }
        if query.newest_first {
            listed.reverse();
            skipped.reverse();
        }

        let expected = |lost: bool| {
            let matching = (0..ids.len()).filter(|nth| case & 2 == 0 || nth % 2 == 1);
            Vec::from_iter(matching.filter(|nth| is_lost(*nth) == lost).map(|nth| ids[nth]))
        };
        assert_eq!((listed, skipped), (expected(false), expected(true)), "case {case}");
    }
}

#[test]
fn key_deduplicates_until_its_pack_expires() {
    let (mut world, worker) = world();
    let delayed = Submission { delay_ms: 1, ..Submission::new(keyed("later"), (1, 2, 1)) };
    let later = world.try_submit(delayed.clone()).expect("a task").id;
    let id = run(&mut world, worker, keyed("a"));
    let token = world.assign(later, worker);
    world.apply(complete(later, token, ""));
    world.archive();
    world.wait(23 * HOUR).apply(ShardCommand::Sweep);
    let again = world.submit_with_nonce(TaskSpec { trace: TraceId(9), ..keyed("a") }, 99);
    assert_eq!(again, Ok(Submitted { id, existed: true }));
    assert_eq!(world.try_submit(delayed), Ok(Submitted { id: later, existed: true }));
    let other = world.submit_with_nonce(TaskSpec { priority: 1, ..keyed("a") }, 99);
    assert!(matches!(other, Err(RequestError::Conflict(_))), "{other:?}");
    assert!(world.submit(TaskSpec { namespace: "other".into(), ..keyed("a") }) > id);
    assert!(world.ledger.next_due() <= Some(world.now + HOUR));
    world.wait(HOUR).apply(ShardCommand::Sweep);
    assert!(world.ledger.was_purged(id) && world.submit(keyed("a")) > id);
    assert_eq!(world.ledger.shard.archive(), &Default::default());
    assert_eq!((world.ledger.blobs().count(), world.ledger.evictions()), (0, None));
}

#[test]
fn nonce_deduplicates_while_a_node_may_repeat_it() {
    let (mut world, worker) = world();
    let id = run(&mut world, worker, task(&[]));
    world.archive();
    world.wait(Duration::from_secs(300)).apply(ShardCommand::Sweep);
    assert_eq!(world.submit_with_nonce(task(&[]), 1), Ok(Submitted { id, existed: false }));
    let with_stub = world.ledger.snapshot().len();
    world.wait(HOUR).apply(ShardCommand::Sweep);
    world.restart();
    assert!(world.ledger.snapshot().len() < with_stub && world.views().is_archived(id));
}

#[test]
fn archived_task_refuses_changes_and_keeps_its_blobs() {
    let (mut world, worker) = world();
    let digest = Digest::of(b"input");
    let spec = TaskSpec { input: Payload::Blob { digest, size: 5 }, ..task(&[]) };
    let id = run(&mut world, worker, spec);
    let commands = [
        ShardCommand::Cancel(id),
        ShardCommand::RetryTasks(TaskSelector::Id(id)),
        ShardCommand::CancelTasks(TaskSelector::Id(id), 5),
    ];
    let before = commands.clone().map(|command| world.refusal(command));
    world.archive();
    assert_eq!(commands.map(|command| world.refusal(command)), before);
    assert!(world.packs.keys().chain([&digest]).all(|blob| world.ledger.refers_to(blob)));
    world.apply(ShardCommand::RemoveTasks(TaskSelector::Id(id)));
    assert_eq!((world.ledger.was_purged(id), world.ledger.blobs().count()), (true, 0));
}

#[test]
fn removal_by_filter_takes_the_same_tasks_and_frees_their_keys() {
    for (queue, label) in [(Some("queue-1"), None), (None, Some("rare"))] {
        let selector = TaskSelector::Matching {
            namespace: "default".into(),
            state: None,
            queue: queue.map(Into::into),
            from: None,
            labels: label.iter().map(|it| it.parse().expect("a filter")).collect(),
            capabilities: Vec::new(),
        };
        let [plain, archived] = [false, true].map(|is_archived| {
            let (mut world, worker) = world();
            let ids = mixed(&mut world, worker);
            let mut command = ShardCommand::RemoveTasks(selector.clone());
            if is_archived {
                world.archive();
            }
            if is_archived && label.is_some() {
                let views = world.views_for(TaskRead::Removal(Box::new(selector.clone())));
                command = views.system().listed_removal(&selector).expect("a page").0;
            }
            let outcome = world.outcome(command);
            world.restart();
            assert!(world.submit(keyed("key-7")) > ids[89]);
            (outcome, list(&world, TaskQuery::default()))
        });
        assert!(matches!(&plain.0, Outcome::TasksChanged(it) if it.tasks.len() >= 10));
        assert_eq!(plain, archived);
    }
}

#[test]
fn task_that_went_after_its_pack_was_written_stays_gone() {
    let (mut world, worker) = world();
    let [gone, kept] = ["a", "b"].map(|key| run(&mut world, worker, keyed(key)));
    let command = world.pack().remove(0);
    world.apply(ShardCommand::RemoveTasks(TaskSelector::Id(gone)));
    // A new leader may commit its predecessor's command, and then its own.
    world.apply(command.clone());
    world.apply(command);
    assert!(world.ledger.was_purged(gone) && world.views().is_archived(kept));
    assert_eq!((world.ledger.archived_tasks(), world.ledger.packs().count()), (1, 1));
}

#[test]
fn only_the_oldest_completed_tasks_with_a_long_retention_leave() {
    let (mut world, worker) = world();
    let cancelled = world.submit(task(&[]));
    world.apply(ShardCommand::Cancel(cancelled));
    let short = run(&mut world, worker, TaskSpec { retention_ms: 59_999, ..task(&[]) });
    let ids = [(); 4].map(|()| run(world.wait(2 * HOUR), worker, task(&[])));
    let drafts = world.ledger.draft_packs(world.ledger.completed_memory() / 2);
    assert_eq!(drafts.packs.len(), 2, "a pack adds at most an eighth to a retention");
    drafts.packs.into_iter().for_each(|it| _ = world.apply(it.into_command(Digest::default())));
    assert_eq!(Vec::from_iter(world.ledger.task_ids()), [cancelled, short, ids[3]]);
    assert_eq!(drafts.remainder, world.ledger.completed_memory());
}

#[test]
fn full_archive_evicts_from_its_largest_namespace() {
    let (mut world, worker) = world();
    let all = ["quiet", "busy", "busy", "busy"].map(|namespace| {
        let id = run(&mut world, worker, TaskSpec { namespace: namespace.into(), ..task(&[]) });
        let earlier = world.ledger.clone();
        world.pack().into_iter().for_each(|command| _ = world.apply(command));
        let added = world.ledger.references_since(&earlier);
        assert_eq!(world.ledger.packs().filter(|pack| added.contains(pack)).count(), 1);
        id
    });
    world.apply(ShardCommand::TrimArchive(3));
    world.restart();
    assert_eq!(all.map(|id| world.ledger.was_purged(id)), [false, true, false, false]);
    let evictions = world.ledger.evictions().expect("an eviction");
    assert_eq!(
        (evictions.tasks, evictions.namespace.as_str(), evictions.from_archive),
        (1, "busy", true)
    );
    assert_eq!(Vec::from_iter(world.ledger.namespaces()), ["busy", "quiet"]);
}

#[test]
fn damaged_pack_is_an_error_and_never_a_panic() {
    let (mut world, worker) = world();
    let [first, _second] = ["a", "b"].map(|key| {
        let id = run(&mut world, worker, keyed(key));
        world.archive();
        id
    });
    let read = ArchiveRead::new(world.views(), TaskRead::Task(first));
    let wanted = read.wanted().remove(0);
    let load = |content: &[u8]| read.clone().load(&wanted, content);
    let content = world.packs.remove(&wanted.digest).expect("the pack").to_vec();
    assert_eq!(load(&content), Ok(()));
    assert_eq!(load(world.packs.values().next().expect("another")), Err(PackError::Lacks(first)));
    assert_eq!(load(&[b"QPAK\0\x02", &content[6..]].concat()), Err(PackError::Version(2)));
    for at in 0..content.len() {
        assert!(load(&content[..at]).is_err(), "cut at {at}");
        // The blob store rejects such content. Most changes still decode, to another record.
        let mut flipped = content.clone();
        flipped[at] ^= 0x55;
        assert!(load(&flipped).is_err() || at >= 10, "flipped at {at}");
    }
}

#[test]
fn labels_and_errors_count_towards_the_size_of_a_pack() {
    let (mut world, worker) = world();
    let mut spec = task(&[]);
    (spec.retry.attempts_max, spec.retry.backoff_ms, spec.retry.backoff_max_ms) = (20, 1, 1);
    world.repeat(40, |world| {
        let task = world.submit(spec.clone());
        for _attempt in 0..15 {
            let (token, error) = (world.assign(task, worker), "x".repeat(4096));
            world.apply(ShardCommand::Fail { task, token, error, retry: true });
            world.wait(Duration::from_millis(5));
        }
        let token = world.assign(task, worker);
        world.apply(complete(task, token, ""));
    });
    assert_eq!(world.pack().len(), 2, "2.5 MiB of errors");
}
