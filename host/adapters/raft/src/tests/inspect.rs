//! Tests of the offline functions that decode and build log records.

use std::collections::BTreeSet;

use openraft_rt::AsyncRuntime;
use quorate_ledger::{Command, ShardCommand};
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{DirectoryId, LogOptions, LogReport};
use quorate_types::{Index, NodeId, Term};

use super::cluster::{Cluster, GROUP};
use crate::{
    LogEntry, bootstrap_membership, committed_mark, log_committed, log_entry, log_vote, self_vote,
    snapshot_voters,
};

#[test]
fn decodes_log_of_stopped_node() {
    SimRuntime::with_seed(7).block_on(async {
        let mut cluster = Cluster::<SimRuntime>::settled(3, 2).await;
        let leader = cluster.leader().await;
        let status = cluster.status(leader);
        cluster.kill(leader, None);

        let directory = DirectoryId([u8::try_from(leader.0).unwrap(); 16]);
        let disk = cluster.disk(leader).memory().clone();
        let survey = LogReport::inspect(&disk, &LogOptions::new(directory)).await.unwrap();
        let entries: Vec<LogEntry> =
            survey.records(GROUP).into_iter().map(|one| log_entry(one.payload).unwrap()).collect();
        let [initial_voters, blanks_and_commands @ ..] = entries.as_slice() else {
            panic!("no entry")
        };
        assert_eq!(*initial_voters, LogEntry::Voters(vec![[1, 2, 3].map(NodeId).into()]));
        assert_eq!(blanks_and_commands.first(), Some(&LogEntry::Blank), "a leader's first");
        let commands = blanks_and_commands.iter().filter_map(|entry| match entry {
            LogEntry::Command(command) => Some(Command::decode(command).unwrap().0),
            LogEntry::Blank | LogEntry::Voters(_) => None,
        });
        let commands: Vec<Command> = commands.collect();
        assert_eq!(commands.len(), 2);
        assert!(
            commands.iter().all(|one| matches!(one, Command::Shard(ShardCommand::SubmitTasks(_))))
        );

        let recovered = survey.recovered.unwrap();
        let group = &recovered.groups[&GROUP];
        assert_eq!(log_vote(group.vote.as_ref().unwrap()), Ok((status.term, leader, true)));
        let committed = log_committed(group.committed.as_ref().unwrap()).unwrap();
        assert!((Index(1)..=status.committed).contains(&committed), "{committed}");
    });
}

#[test]
fn built_records_round_trip() {
    let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
    let bootstrap = bootstrap_membership(&voters, Index(9), Term(2));
    assert_eq!(snapshot_voters(&bootstrap), Ok(voters.into_iter().collect()));
    assert_eq!(committed_mark(Index(0), Term(0)), None, "nothing is committed yet");
    let mark = committed_mark(Index(9), Term(2)).unwrap();
    assert_eq!(log_committed(&mark), Ok(Index(9)));
    let vote = self_vote(Term(5), NodeId(2));
    assert_eq!(log_vote(&vote), Ok((Term(5), NodeId(2), false)), "uncommitted vote");
    assert!(log_vote(&mark).is_err() && log_committed(&vote).is_err());
    assert!(snapshot_voters(&vote).is_err() && log_entry(vote).is_err());
}
