//! Pagination: each page fits in a frame, and no item is skipped.

use quorate_types::cbor;
use quorate_types::kv::{KvRead, KvReadResult, LeaseId, LockKind, LockOp};
use quorate_types::limits::{FRAME_BYTES_MAX, KV_VALUE_BYTES_MAX};

use super::{SPACE, Store, lock};
use crate::kv::{KvLimits, merge_reads};

fn elections(names: impl IntoIterator<Item = u32>) -> Store {
    let mut store = Store::new(KvLimits::default());
    let lease = store.grant("app");
    let value = "x".repeat(KV_VALUE_BYTES_MAX);
    for name in names {
        let campaign = LockOp::Acquire { value: value.as_str().into() };
        let name = format!("app/{name:03}");
        store.act(lock(LockKind::Election, &name, lease, campaign)).expect("elected");
    }
    store
}

/// Reads all pages through `fetch`. Returns the page count and the names.
fn all(fetch: impl Fn(&KvRead) -> KvReadResult) -> (usize, Vec<String>) {
    let (mut pages, mut names, mut cursor) = (0, Vec::new(), None);
    loop {
        let (namespace, kind) = (SPACE.to_owned(), LockKind::Election);
        let found = fetch(&KvRead::Locks { namespace, kind, cursor, limit: 1000 });
        assert!(cbor::encode(&found).len() < FRAME_BYTES_MAX / 2, "well below a frame");
        let KvReadResult::Locks(page) = found else { panic!("{found:?}") };
        pages += 1;
        names.extend(page.seats.iter().map(|lock| lock.name.to_string()));
        cursor = page.cursor;
        if cursor.is_none() {
            return (pages, names);
        }
    }
}

fn named(names: impl IntoIterator<Item = u32>) -> Vec<String> {
    names.into_iter().map(|name| format!("app/{name:03}")).collect()
}

#[test]
fn election_pages_fit_in_frames() {
    let store = elections(0..35);
    let (pages, names) = all(|read| store.ledger.kv_read(read).expect("a list"));
    assert_eq!((pages, names), (3, named(0..35)), "pages of a MiB");
}

#[test]
fn merged_pages_skip_nothing_when_shard_cursors_differ() {
    // One shard has all of the early names, and the other has a few of the late ones.
    let shards = [elections((0..20).chain([30])), elections(20..30)];
    let fetch = |read: &KvRead| {
        let [one, other] = [0, 1].map(|at: usize| shards[at].ledger.kv_read(read).expect("a list"));
        merge_reads(read, one, other)
    };
    assert_eq!(all(fetch).1, named(0..31));
}

#[test]
fn leases_are_listed_after_cursor() {
    let mut store = Store::new(KvLimits::default());
    let granted = [(); 5].map(|()| store.grant("app"));
    let read = |after, limit| {
        let found =
            store.ledger.kv_read(&KvRead::Leases { namespace: SPACE.to_owned(), after, limit });
        let Ok(KvReadResult::Leases(leases)) = found else { panic!("{found:?}") };
        leases.iter().map(|info| info.lease).collect::<Vec<LeaseId>>()
    };
    assert_eq!(read(None, 3), granted[..3]);
    assert_eq!(read(Some(granted[2]), 3), granted[3..]);
}
