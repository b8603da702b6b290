//! Unit tests of the log store.

use openraft::EntryPayload;
use quorate_ledger::{ClusterMember, Command, SystemCommand};
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{DirectoryId, LogOptions, MemoryDisk};
use quorate_types::{Term, Time};

use super::*;
use crate::types::{CommittedLeaderId, Framed, Payload};

const GROUP: GroupId = GroupId(0);
const NEW: NodeId = NodeId(4);

type Store = LogStore<SimRuntime, MemoryDisk>;

/// A log that holds these entries, all in term 1.
async fn store(payloads: &[Payload]) -> Store {
    let options = LogOptions::new(DirectoryId([1; 16]));
    let opened = Log::open(MemoryDisk::new(), options, &Faults::none()).await;
    let (log, _recovered) = opened.expect("a fresh disk");
    let record = |(nth, payload): (u64, &Payload)| Record {
        index: index_of(nth),
        term: Term(1),
        payload: record::encode_payload(payload),
    };
    let records = (0..).zip(payloads).map(record).collect();
    durable::<SimRuntime>(|done| log.append(GROUP, records, done)).await.expect("written");
    LogStore::new(log, GROUP)
}

fn indices(entries: io::Result<Vec<Entry>>) -> Vec<u64> {
    entries.expect("read").iter().map(|entry| entry.log_id.index).collect()
}

fn id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1), index)
}

#[test]
fn reads_respect_range_bounds() {
    SimRuntime::with_seed(1).block_on(async {
        let mut store = store(&vec![EntryPayload::Blank; 5]).await;
        assert_eq!(indices(store.try_get_log_entries(..).await), [0, 1, 2, 3, 4]);
        assert_eq!(indices(store.try_get_log_entries(1..3).await), [1, 2]);
        assert_eq!(indices(store.try_get_log_entries(1..=3).await), [1, 2, 3]);
        let after = (Bound::Excluded(2), Bound::Unbounded);
        assert_eq!(indices(store.try_get_log_entries(after).await), [3, 4]);
    });
}

#[test]
fn limited_read_fits_one_append_and_is_never_empty() {
    SimRuntime::with_seed(1).block_on(async {
        let large = |bytes| EntryPayload::Normal(Framed::command(&vec![7; bytes]));
        let half = large(APPEND_BYTES_MAX / 2 - 100);
        let sizes = [half.clone(), half.clone(), half, large(APPEND_BYTES_MAX + 1)];
        let mut store = store(&sizes).await;
        assert_eq!(indices(store.limited_get_log_entries(0, 4).await), [0, 1]);
        assert_eq!(indices(store.limited_get_log_entries(2, 4).await), [2]);
        assert_eq!(indices(store.limited_get_log_entries(3, 4).await), [3], "alone");
    });
}

#[test]
fn commit_index_is_clamped_to_log() {
    SimRuntime::with_seed(1).block_on(async {
        let mut store = store(&vec![EntryPayload::Blank; 3]).await;
        assert_eq!(store.read_committed().await.expect("read"), None);
        for (saved, read) in [(1, 1), (2, 2), (7, 2)] {
            store.save_committed(Some(id(saved))).await.expect("saved");
            assert_eq!(store.read_committed().await.expect("read"), Some(id(read)));
        }
    });
}

#[test]
fn finds_admissions_in_unapplied_entries() {
    SimRuntime::with_seed(1).block_on(async {
        let [name, peer, address] = ["n4", "peer", "10.0.0.4:4000"].map(str::to_owned);
        let member = ClusterMember { id: NEW, name, peer, address };
        let admit = Command::from(SystemCommand::AdmitMember(member)).encode(Time(1));
        let payloads = [EntryPayload::Blank, EntryPayload::Normal(Framed::command(&admit))];
        assert!(!store(&payloads[..1]).await.admits(NEW));
        let both = store(&payloads).await;
        assert!(both.admits(NEW) && !both.admits(NodeId(5)));
    });
}

#[test]
fn preparing_for_snapshot_truncates_only_conflicts() {
    // Log terms 1, 1, 3, 3, voted in term 3. Cases: snapshot, resulting last index and term.
    let cases = [
        ((2, 1), 4, 3),
        ((3, 3), 4, 3),
        ((9, 3), 4, 3),
        ((9, 2), 2, 3),
        ((4, 5), 3, 5),
        ((3, 2), 2, 3),
    ];
    for ((index, term), last, in_term) in cases {
        SimRuntime::with_seed(1).block_on(async {
            let mut store = store(&vec![EntryPayload::Blank; 2]).await;
            let payload = record::encode_payload(&EntryPayload::Blank);
            let entry = |at| Record { index: Index(at), term: Term(3), payload: payload.clone() };
            let later = [3, 4].map(entry);
            store.log.append(GROUP, later.into(), drop).expect("taken");
            store.save_vote(&Vote::new(3, 2)).await.expect("written");
            let meta = SnapshotMeta { index: Index(index), term: Term(term), membership: payload };
            prepare_log_for_snapshot(&store.log, (NEW, GROUP), &meta).await.expect("written");
            let vote = Vote::new(in_term, if in_term == 3 { 2 } else { NEW.0 });
            let found = (store.end(), store.read_vote().await.expect("read"));
            assert_eq!(found, (Index(last + 1), Some(vote)), "{meta:?}");
        });
    }
}
