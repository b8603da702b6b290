//! Blob references in values, and per-agent quotas.

use quorate_types::Digest;
use quorate_types::kv::{KvOperation, Op, Txn};
use quorate_types::limits::KV_VALUE_BYTES_MAX;

use super::{SPACE, Store, put};
use crate::kv::KvLimits;

fn blob(name: &str) -> Digest {
    Digest::of(name.as_bytes())
}

impl Store {
    /// Returns whether blobs `one` and `two` are referenced, checking a restored snapshot too.
    fn referenced(&self) -> [bool; 2] {
        let referenced =
            |ledger: &crate::Ledger| ["one", "two"].map(|name| ledger.refers_to(&blob(name)));
        let found = referenced(&self.ledger);
        assert_eq!(referenced(&self.restored()), found);
        found
    }
}

#[test]
fn agent_cannot_exceed_quota() {
    let mut store = Store::new(KvLimits::default());
    let value = "x".repeat(KV_VALUE_BYTES_MAX);
    let fits = |store: &Store, restored: &crate::Ledger, key: &str, bytes| {
        let result = store.ledger.kv_check_quota(SPACE, key, bytes);
        assert_eq!(restored.kv_check_quota(SPACE, key, bytes), result);
        result.is_ok()
    };
    // After 511 values with their keys, less than one more value fits.
    let keys: Vec<String> = (100..611).map(|nth| format!("agent.one/{nth}")).collect();
    for some in keys.chunks(20) {
        assert!(store.ledger.kv_check_quota(SPACE, &some[0], value.len()).is_ok());
        store.request(None, some.iter().map(|key| put(key, &value, None, None)).collect());
    }
    let restored = store.restored();
    assert!(!fits(&store, &restored, "agent.one/new", value.len()), "over the quota");
    assert!(fits(&store, &restored, "agent.one/new", 100), "a small value fits");
    assert!(fits(&store, &restored, "agent.one/100", value.len()), "an overwrite fits");
    assert!(fits(&store, &restored, "agent.two/new", value.len()), "quotas are per agent");
    store
        .act(KvOperation::Op(Op::DeleteRange { prefix: "agent.one/1".to_owned() }))
        .expect("deleted");
    assert!(
        fits(&store, &store.restored(), "agent.one/new", value.len()),
        "deletes free the quota"
    );
}

#[test]
fn blob_is_referenced_until_last_key_is_gone() {
    let mut store = Store::new(KvLimits::default());
    assert_eq!(store.referenced(), [false, false]);
    store.put("agent.index/a", &blob("one").to_string()).expect("put");
    store.put("agent.index/b", &blob("one").to_string()).expect("put");
    assert_eq!(store.referenced(), [true, false]);
    store.put("agent.index/a", &blob("two").to_string()).expect("put");
    assert_eq!(store.referenced(), [true, true], "the other key still refers to it");
    store
        .act(KvOperation::Op(Op::DeleteRange { prefix: "agent.index/b".to_owned() }))
        .expect("deleted");
    assert_eq!(store.referenced(), [false, true]);
    store.put("agent.index/a", &blob("two").to_string()).expect("an identical put");
    assert_eq!(store.referenced(), [false, true]);
    store.put("agent.index/a", "").expect("put");
    assert_eq!(store.referenced(), [false, false]);
}

#[test]
fn recorded_blob_is_needed_until_last_key_is_gone() {
    let mut store = Store::new(KvLimits::default());
    let [one, checksum] = ["one", "two"].map(blob);
    let needed = |store: &Store| store.restored().blobs().collect::<Vec<_>>();
    store.put("a", &format!("{one} {checksum}")).expect("put");
    store.put("b", &one.to_string()).expect("put");
    assert_eq!(needed(&store), []);

    let before = store.ledger.clone();
    store.apply(crate::ShardCommand::RecordBlobs(vec![
        (one, 3),
        (one, 3),
        (blob("unmentioned"), 11),
    ]));
    assert_eq!(needed(&store), [one]);
    assert_eq!([one, checksum].map(|it| store.ledger.is_unrecorded(&it)), [false, true]);
    assert_eq!(store.ledger.references_since(&before), [one].into());

    store.put("a", "").expect("put");
    store.put("b", &format!("still {one}")).expect("put");
    assert_eq!(needed(&store), [one]);
    store.put("b", "").expect("put");
    assert_eq!(needed(&store), []);
    store.put("b", &one.to_string()).expect("put");
    assert!(store.ledger.is_unrecorded(&one), "the blob may have been collected meanwhile");
}

#[test]
fn digests_are_found_within_text() {
    let mut store = Store::new(KvLimits::default());
    let (one, two) = (blob("one"), blob("two"));
    let both = format!(r#"{{"parts":["{one}","{two}"],"bytes":5000000}}"#);
    store.put("agent.index/a", &both).expect("put");
    assert_eq!(store.referenced(), [true, true]);
    store.put("agent.index/a", &format!("/v1/blobs%2F{two}")).expect("put");
    assert_eq!(store.referenced(), [false, true]);
    store.put("agent.index/a", &format!("{one}{two}")).expect("put");
    assert_eq!(store.referenced(), [false, false], "a longer hex run is not a digest");
    store.put("agent.index/a", &one.to_string()[1..]).expect("put");
    assert_eq!(store.referenced(), [false, false]);
}

#[test]
fn digest_is_found_at_any_offset() {
    let mut store = Store::new(KvLimits::default());
    for (before, after) in (0..20).flat_map(|before| [0, 1, 9].map(|after| (before, after))) {
        let (before, after) = ("x".repeat(before), "x".repeat(after));
        store.put("agent.index/a", &format!("{before}{}{after}", blob("one"))).expect("put");
        assert_eq!(store.referenced(), [true, false], "{before} {after}");
    }
}

#[test]
fn rolled_back_transaction_references_no_blob() {
    let mut store = Store::new(KvLimits { keys_max: 1, ..KvLimits::default() });
    let ops = ["a", "b"].map(|key| {
        let KvOperation::Op(op) = put(key, &blob("one").to_string(), None, None) else {
            panic!("a put is one operation")
        };
        op
    });
    let txn = Txn { compare: Vec::new(), then: ops.to_vec(), otherwise: Vec::new() };
    store.act(KvOperation::Txn(txn)).expect_err("only one key fits");
    assert_eq!(store.referenced(), [false, false]);
}

#[test]
fn lease_end_drops_blob_references() {
    let mut store = Store::new(KvLimits::default());
    let lease = store.grant("agent.index");
    store.act(put("agent.index/a", &blob("one").to_string(), Some(lease), None)).expect("put");
    assert_eq!(store.referenced(), [true, false]);
    store.act(KvOperation::Revoke(lease)).expect("revoked");
    assert_eq!(store.referenced(), [false, false]);
}

#[test]
fn record_of_an_attachment_keeps_no_blob_and_lasts_until_it_is_forgotten() {
    use crate::AttachmentChange::{Forget, Record};
    use crate::ShardCommand::ChangeAttachments;

    let blob = Digest::of(b"attached");
    let mut store = Store::new(KvLimits::default());
    let before = store.ledger.clone();

    store.apply(ChangeAttachments(Record(vec![blob, blob])));
    let recorded = store.restored();
    assert_eq!(Vec::from_iter(recorded.attachments()), [blob]);
    assert_eq!(recorded.references_since(&before), [blob].into());
    assert_eq!(recorded.recompute_digest(), recorded.digest());
    assert!(!recorded.refers_to(&blob));

    store.apply(ChangeAttachments(Forget(vec![blob, Digest::of(b"unknown")])));
    assert_eq!(store.restored().attachments().count(), 0);
    assert_eq!(store.ledger.references_since(&recorded), [blob].into());
}
