//! The progress and output that a shard's leader keeps for the tasks of external workers.

use quorate_types::Token;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::service::{Page, Topic};
use quorate_types::worker::{OutputPart, OutputPosition, WorkerRequest};

use super::*;
use crate::io::SubscriptionId;

fn leased() -> (Harness, (AgentId, Incarnation), (TaskId, Token)) {
    let mut env = Harness::with_agents(&[]);
    let (worker, task) = (env.register("echo"), env.submit("echo"));
    let poll = env.take(worker, 0);
    let token = env.leases(poll)[0].lease.token;
    (env, worker, (task, token))
}

fn write((task, token): (TaskId, Token), offset: u64, text: &str) -> Request {
    let part = OutputPart { offset, bytes: text.to_owned().into() };
    Request::Worker(WorkerRequest::TaskOutput(task, token, part))
}

fn follow(env: &mut Harness, task: TaskId, attempt: u32, offset: u64) -> SubscriptionId {
    env.last_id += 1;
    let id = SubscriptionId(env.last_id);
    let topic = Box::new(Topic::Output(task, OutputPosition { attempt, offset }));
    env.feed(Input::Subscribe { id, topic, timeout: TIMEOUT });
    id
}

/// The pages that a reader has got so far.
fn pages(env: &Harness, reader: SubscriptionId) -> Vec<Page> {
    let own = env.pages.iter().filter(|(id, _page)| *id == reader);
    own.map(|(_id, page)| page.clone().expect("no error")).collect()
}

fn read(env: &mut Harness, task: TaskId, attempt: u32, offset: u64) -> Vec<Page> {
    let reader = follow(env, task, attempt, offset);
    pages(env, reader)
}

fn output(attempt: u32, offset: u64, text: &str) -> Page {
    Page::Output(attempt, OutputPart { offset, bytes: text.to_owned().into() })
}

#[test]
fn progress_and_output_reach_readers_without_the_log() {
    let (mut env, _worker, lease @ (task, token)) = leased();
    let before = env.index(GroupId::SYSTEM);
    let progress = Progress { done_ppm: 5, note: "started".to_owned() };
    env.reply(Request::Worker(WorkerRequest::Progress(task, token, progress.clone())));
    assert_eq!(env.reply(Request::Progress(task)), Reply::Progress(Some(progress)));

    let waiting = follow(&mut env, task, 0, 0);
    assert_eq!(pages(&env, waiting), []);
    env.reply(write(lease, 0, "one "));
    assert_eq!(pages(&env, waiting), [output(1, 0, "one ")]);
    for (offset, text) in [(0, "one "), (0, "one two "), (8, "three")] {
        env.reply(write(lease, offset, text));
    }
    assert_eq!(read(&mut env, task, 1, 4), [output(1, 4, "two three")]);
    assert_eq!(env.index(GroupId::SYSTEM), before);
}

#[test]
fn next_attempt_starts_over_and_the_old_lease_writes_nothing() {
    let (mut env, worker, old @ (task, token)) = leased();
    env.reply(write(old, 0, "first"));
    env.reply(Request::Worker(WorkerRequest::Progress(task, token, Progress::default())));
    env.reply(Request::Fail(task, token, "broken".to_owned(), true));
    let poll = env.take(worker, 5_000);
    env.advance(3 * SECOND);
    let new = (task, env.leases(poll)[0].lease.token);
    assert_eq!(env.reply(Request::Progress(task)), Reply::Progress(None));
    assert!(matches!(env.error(write(old, 5, "late")), RequestError::Conflict(_)));
    env.reply(write(new, 0, "second"));
    assert_eq!(read(&mut env, task, 1, 5), [output(2, 0, "second")]);
}

#[test]
fn reader_behind_the_kept_output_gets_nothing_rather_than_a_gap() {
    let (mut env, _worker, lease @ (task, _token)) = leased();
    env.reply(write(lease, 0, &"x".repeat(CALL_BYTES_MAX)));
    env.reply(write(lease, 1 << 20, "end"));
    assert_eq!(read(&mut env, task, 1, (1 << 20) - 1), [output(1, (1 << 20) - 1, "xend")]);
    let behind = follow(&mut env, task, 1, 2);
    env.advance(SECOND);
    assert_eq!(pages(&env, behind), []);

    env.reply(write(lease, 2 << 20, "after a gap"));
    assert_eq!(read(&mut env, task, 1, 2 << 20), [output(1, 2 << 20, "after a gap")]);
    let behind = follow(&mut env, task, 1, 1 << 20);
    assert_eq!(pages(&env, behind), []);
}
