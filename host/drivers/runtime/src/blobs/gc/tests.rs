//! Garbage collection tests on a single store, in virtual time.

use bytes::Bytes;
use openraft_rt_sim::SimRuntime;
use quorate_storage::{Blobs, MemoryDisk, VerifiedBlob};
use quorate_types::{Lane, NodeId, SendError};

use super::*;

#[derive(Clone)]
struct NullNetwork;

impl Network for NullNetwork {
    fn send(&self, _to: NodeId, _lane: Lane, _frame: Bytes) -> Result<(), SendError> {
        Ok(())
    }
}

type Exchange = BlobExchange<SimRuntime, MemoryDisk, NullNetwork>;

fn alone(scenario: impl AsyncFnOnce(Exchange)) {
    SimRuntime::with_seed(3).block_on(async {
        let store = Blobs::open(MemoryDisk::new()).await.expect("opens");
        scenario(Exchange::new(NodeId(1), [NodeId(1)].into(), store, NullNetwork)).await;
    });
}

async fn put(exchange: &Exchange, text: &'static str) -> Digest {
    let blob = VerifiedBlob::new(Bytes::from_static(text.as_bytes())).await.expect("small");
    exchange.store_local(&blob).await.expect("stored");
    blob.digest()
}

async fn scan(exchange: &Exchange, blob: Digest, referred: &[Digest]) -> Vec<Digest> {
    exchange.expired(blob.0[0], |one| referred.contains(one)).await
}

#[test]
fn unreferenced_blob_is_deleted_only_after_grace() {
    alone(async |exchange| {
        let blob = put(&exchange, "unused").await;
        assert_eq!(scan(&exchange, blob, &[]).await, [], "the grace period starts now");
        SimRuntime::sleep(GRACE - Duration::from_secs(1)).await;
        assert_eq!(scan(&exchange, blob, &[]).await, []);
        exchange.delete_expired(vec![blob]).await;
        assert!(exchange.has(blob).await, "the grace period cannot be cut short");
        SimRuntime::sleep(Duration::from_secs(1)).await;
        assert_eq!(scan(&exchange, blob, &[]).await, [blob]);
        exchange.delete_expired(vec![blob]).await;
        assert!(!exchange.has(blob).await);
    });
}

#[test]
fn reference_restarts_grace() {
    alone(async |exchange| {
        let blob = put(&exchange, "used").await;
        scan(&exchange, blob, &[]).await;
        SimRuntime::sleep(GRACE).await;
        assert_eq!(scan(&exchange, blob, &[blob]).await, [], "a task refers to it");
        exchange.delete_expired(vec![blob]).await;
        assert!(exchange.has(blob).await);
        assert_eq!(scan(&exchange, blob, &[]).await, [], "the reference has only just ended");
        SimRuntime::sleep(GRACE).await;
        assert_eq!(scan(&exchange, blob, &[]).await, [blob]);
    });
}

#[test]
fn upload_cancels_pending_deletion() {
    alone(async |exchange| {
        let blob = put(&exchange, "again").await;
        scan(&exchange, blob, &[]).await;
        SimRuntime::sleep(GRACE).await;
        let expired = scan(&exchange, blob, &[]).await;
        assert_eq!(expired, [blob]);
        put(&exchange, "again").await;
        exchange.delete_expired(expired).await;
        assert!(exchange.has(blob).await, "the upload restarts the grace period");
    });
}

#[test]
fn upload_during_deletion_survives() {
    alone(async |exchange| {
        let blob = put(&exchange, "race").await;
        scan(&exchange, blob, &[]).await;
        SimRuntime::sleep(GRACE).await;
        scan(&exchange, blob, &[]).await;
        // The deletion has started and is waiting for the disk.
        exchange.lock().candidates.dropping.insert(blob);
        let uploader = exchange.clone();
        let upload = SimRuntime::spawn(async move { put(&uploader, "race").await });
        SimRuntime::sleep(DROPPING_POLL * 3).await;
        assert!(exchange.0.store.remove(blob).await.expect("removed"));
        exchange.lock().candidates.dropping.remove(&blob);
        assert_eq!(upload.await.expect("no panic"), blob);
        assert!(exchange.has(blob).await, "the later upload survives");
    });
}

#[test]
fn scan_reports_bounded_batch() {
    alone(async |exchange| {
        let many: BTreeSet<Digest> = (0..=u8::MAX)
            .flat_map(|second| [0, 1].map(|third| (second, third)))
            .map(|(second, third)| {
                let mut blob = [7; 32];
                (blob[1], blob[2]) = (second, third);
                Digest(blob)
            })
            .collect();
        assert!(many.len() > EXPIRED_MAX);
        let before = <SimRuntime as AsyncRuntime>::Instant::now();
        assert_eq!(exchange.lock().candidates.seen(before, 7, &many), []);
        let expired = exchange.lock().candidates.seen(before + GRACE, 7, &many);
        assert_eq!(expired.len(), EXPIRED_MAX);
        let other_folder = exchange.lock().candidates.seen(before + GRACE, 8, &BTreeSet::new());
        assert_eq!((other_folder.len(), exchange.lock().candidates.since.len()), (0, many.len()));
    });
}
