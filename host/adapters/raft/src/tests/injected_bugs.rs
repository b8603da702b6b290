//! Checks that each injected bug takes effect only when enabled. The simulator tests detection.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use openraft::EntryPayload;
use openraft_rt::AsyncRuntime;
use quorate_ledger::{Command, Ledger, Outcome, ShardCommand};
use quorate_sim_runtime::SimRuntime;
use quorate_types::{Faults, Submission, TaskSpec, Time};

use super::NoopObserver;
use super::cluster::{Cluster, Settings};
use crate::allow_list::AllowList;
use crate::apply::Applier;
use crate::types::{CommittedLeaderId, Entry, Framed, LogId, Membership, StoredMembership};

fn applier(faults: Faults) -> Applier {
    Applier::new(Ledger::new(&faults), faults, Arc::new(NoopObserver), AllowList::default(), None)
}

fn entry(index: u64, payload: crate::types::Payload) -> Entry {
    Entry { log_id: LogId::new(CommittedLeaderId::new(1), index), payload }
}

#[test]
fn apply_swapped_reorders_commands() {
    // The first command is rejected and the second accepted.
    let submit = |priority| {
        let spec = TaskSpec { priority, ..TaskSpec::default() };
        let submission = Submission::new(spec, (1, 1, u64::from(priority)));
        let command = Command::from(ShardCommand::submit(vec![submission])).encode(Time(1));
        EntryPayload::Normal(Framed::command(&command))
    };
    let taken = |faults| {
        let applier = applier(faults);
        let generation = applier.next_generation();
        let batch = applier.apply(generation, vec![entry(0, submit(99)), entry(1, submit(1))]);
        let batch = batch.now_or_never().expect("no thread").expect("admitted");
        let outcomes = batch.outcomes.into_iter().flatten();
        let taken = outcomes.map(|outcome| {
            let Outcome::Submitted(answers) = outcome else { panic!("{outcome:?}") };
            answers[0].is_ok()
        });
        taken.collect::<Vec<_>>()
    };
    assert_eq!(taken(Faults::none()), [false, true]);
    assert_eq!(taken(Faults::none().with(|bugs| bugs.apply_swapped = true)), [true, false]);
}

#[test]
fn snapshot_forgets_members_drops_membership() {
    let voters = Membership::new_with_defaults(vec![[1, 2, 3].into()], []);
    let kept = |faults| {
        let applier = applier(faults);
        let entry = entry(0, EntryPayload::Membership(voters.clone()));
        let batch = applier.apply(applier.next_generation(), vec![entry]);
        batch.now_or_never().expect("no thread").expect("admitted");
        applier.freeze().meta.last_membership
    };
    assert_eq!(kept(Faults::none()).membership(), &voters);
    let forgetful = Faults::none().with(|bugs| bugs.snapshot_forgets_members = true);
    assert_eq!(kept(forgetful), StoredMembership::default());
}

#[test]
fn read_unconfirmed_lets_partitioned_leader_read() {
    let read_alone = |read_unconfirmed| {
        SimRuntime::with_seed(7).block_on(async move {
            let faults = Faults::none().with(|bugs| bugs.read_unconfirmed = read_unconfirmed);
            let settings = Settings { faults, ..Settings::default() };
            let mut cluster = Cluster::<SimRuntime>::start(3, 1, settings).await;
            cluster.submit(3).await;
            cluster.settle().await;
            let (leader, follower) = (cluster.leader().await, cluster.follower().await);
            assert!(cluster.handle(follower).read_barrier().await.is_err());
            cluster.isolate(leader);
            let applied = cluster.status(leader).applied;
            cluster.handle(leader).read_barrier().await == Ok(applied)
        })
    };
    assert_eq!([false, true].map(read_alone), [false, true]);
}

#[test]
fn clock_in_apply_restamps_commands() {
    let time_of = |clock_in_apply| {
        SimRuntime::with_seed(7).block_on(async move {
            let faults = Faults::none().with(|bugs| bugs.clock_in_apply = clock_in_apply);
            let settings = Settings { faults, ..Settings::default() };
            let mut cluster = Cluster::<SimRuntime>::start(1, 1, settings).await;
            cluster.submit(1).await;
            SimRuntime::sleep(Duration::from_secs(5)).await;
            cluster.submit(1).await;
            let leader = cluster.leader().await;
            cluster.handle(leader).view().time()
        })
    };
    assert_eq!(time_of(false), Time(2), "as their leader stamped them");
    assert!(time_of(true) > Time(5_000_000));
}
