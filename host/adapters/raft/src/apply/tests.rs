//! Fencing, failures, and batches on the apply thread.

use futures::FutureExt as _;
use openraft_rt::AsyncRuntime as _;
use openraft_rt_tokio::TokioRuntime;
use quorate_ledger::{Command, ShardCommand};
use quorate_types::{Payload, Submission, TaskSpec, Time};

use super::thread::{BACKLOG_BYTES_MAX, LARGE_BYTES};
use super::*;
use crate::tests::NoopObserver;
use crate::types::{CommittedLeaderId, Framed};

fn entry(index: u64, command: &[u8]) -> Entry {
    let log_id = LogId::new(CommittedLeaderId::new(1), index);
    Entry { log_id, payload: EntryPayload::Normal(Framed::command(command)) }
}

fn sweep(index: u64) -> Entry {
    entry(index, &Command::from(ShardCommand::Sweep).encode(Time(1)))
}

fn large(index: u64) -> Entry {
    let input = Payload::Inline(vec![7; LARGE_BYTES].into());
    let task = Submission::new(TaskSpec { input, ..TaskSpec::default() }, (1, 1, index));
    entry(index, &Command::from(ShardCommand::submit(vec![task])).encode(Time(1)))
}

fn applier(thread: Option<ApplyThread>) -> Applier {
    behind_by(0, thread)
}

fn behind_by(bytes: u64, thread: Option<ApplyThread>) -> Applier {
    let offload = thread.map(|thread| Offload { thread, bytes_after: Box::new(move |_| bytes) });
    let empty = Ledger::new(&Faults::none());
    Applier::new(empty, Faults::none(), Arc::new(NoopObserver), AllowList::default(), offload)
}

fn apply_here(applier: &Applier, generation: u64, entries: Vec<Entry>) -> io::Result<Batch> {
    applier.apply(generation, entries).now_or_never().expect("applied without the thread")
}

#[test]
fn only_the_newest_instance_applies() {
    let applier = applier(None);
    let old = applier.next_generation();
    assert!(apply_here(&applier, old, vec![sweep(0)]).is_ok_and(|it| it.failure.is_none()));
    let new = applier.next_generation();
    assert!(apply_here(&applier, old, vec![sweep(1)]).is_err());
    assert_eq!(applier.applied_index(), Index(1), "earlier entries stay applied");
    assert!(apply_here(&applier, new, vec![sweep(1)]).is_ok_and(|it| it.failure.is_none()));
    assert_eq!(applier.applied_index(), Index(2));
}

#[test]
fn apply_stops_at_unknown_entry() {
    let applier = applier(None);
    let generation = applier.next_generation();
    let entries = vec![sweep(0), entry(1, b"unknown kind"), sweep(2)];
    let batch = apply_here(&applier, generation, entries).expect("admitted");
    assert_eq!((batch.outcomes.len(), batch.failure.is_some()), (1, true));
    assert!(applier.failure().is_some());
    assert!(apply_here(&applier, generation, vec![sweep(2)]).is_err());
    assert_eq!((applier.applied_index(), applier.view().index()), (Index(1), Index(1)));
}

#[test]
fn large_batch_runs_on_the_thread_with_the_same_result() {
    let (thread, run) = ApplyThread::new();
    let (here, there) = (applier(None), applier(Some(thread)));
    for applier in [&here, &there] {
        apply_here(applier, 0, vec![sweep(0)]).expect("a small batch needs no thread");
    }
    let expected = apply_here(&here, 0, vec![large(1), sweep(2)]).expect("admitted");
    let mut waiting = Box::pin(there.apply(0, vec![large(1), sweep(2)]));
    assert!((&mut waiting).now_or_never().is_none(), "the thread has not started");
    assert_eq!(there.freeze().ledger.index(), Index(1), "a snapshot does not wait for the batch");
    let thread = std::thread::Builder::new().spawn(run).expect("a thread");
    assert_eq!(TokioRuntime::run(waiting).expect("admitted").outcomes, expected.outcomes);
    assert_eq!(there.view().digest(), here.view().digest());
    drop(there);
    thread.join().expect("the thread ends with its last handle");
}

#[test]
fn batch_of_an_instance_that_was_fenced_meanwhile_is_discarded() {
    let (thread, run) = ApplyThread::new();
    let applier = applier(Some(thread));
    let mut waiting = Box::pin(applier.apply(0, vec![large(0)]));
    assert!((&mut waiting).now_or_never().is_none());
    let new = applier.next_generation();
    std::thread::Builder::new().spawn(run).expect("a thread");
    assert!(TokioRuntime::run(waiting).is_err());
    assert_eq!(applier.applied().0, None);
    assert!(
        TokioRuntime::run(applier.apply(new, vec![large(0)])).is_ok_and(|it| it.failure.is_none())
    );
    assert_eq!(applier.applied_index(), Index(1));
}

#[test]
fn group_that_is_far_behind_applies_large_batches_itself() {
    let (thread, _never_run) = ApplyThread::new();
    let applier = behind_by(BACKLOG_BYTES_MAX + 1, Some(thread));
    apply_here(&applier, 0, vec![large(0)]).expect("admitted");
    assert_eq!(applier.applied_index(), Index(1));
}

#[test]
fn lost_thread_is_an_error_and_changes_nothing() {
    let applier = applier(Some(ApplyThread::new().0));
    assert!(TokioRuntime::run(applier.apply(0, vec![large(0)])).is_err());
    assert_eq!(applier.applied().0, None);
}
