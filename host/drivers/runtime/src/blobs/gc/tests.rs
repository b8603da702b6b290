//! Garbage collection tests on a single store, in virtual time.

use bytes::Bytes;
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{Blobs, MemoryDisk};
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

async fn open(disk: &MemoryDisk) -> Exchange {
    let store = Blobs::open(disk.clone()).await.expect("opens");
    Exchange::new(NodeId(1), [NodeId(1)].into(), store, NullNetwork)
}

fn alone(scenario: impl AsyncFnOnce(Exchange)) {
    SimRuntime::with_seed(3).block_on(async { scenario(open(&MemoryDisk::new()).await).await });
}

async fn put(exchange: &Exchange, text: &'static str) -> Digest {
    let blob = exchange.0.store.hash(Bytes::from_static(text.as_bytes())).await.expect("small");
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

fn blobs_in_folder(folder: u8, count: u32) -> BTreeSet<Digest> {
    let numbered = |number: u32| {
        let mut blob = [folder; 32];
        blob[1..5].copy_from_slice(&number.to_be_bytes());
        Digest(blob)
    };
    (0..count).map(numbered).collect()
}

/// A node scans a folder every four seconds.
#[test]
fn scan_keeps_up_with_ten_thousand_uploads_a_second() {
    alone(async |exchange| {
        let many = blobs_in_folder(7, 4 * 10_000);
        let before = <SimRuntime as AsyncRuntime>::Instant::now();
        exchange.lock().candidates.seen(before, 7, &many);
        assert_eq!(exchange.lock().candidates.seen(before + GRACE, 7, &many).len(), many.len());
    });
}

#[test]
fn scan_reports_bounded_batch() {
    alone(async |exchange| {
        let many = blobs_in_folder(7, 70_000);
        assert!(many.len() > EXPIRED_MAX);
        let before = <SimRuntime as AsyncRuntime>::Instant::now();
        assert_eq!(exchange.lock().candidates.seen(before, 7, &many), []);
        let expired = exchange.lock().candidates.seen(before + GRACE, 7, &many);
        assert_eq!(expired.len(), EXPIRED_MAX);
        let other_folder = exchange.lock().candidates.seen(before + GRACE, 8, &BTreeSet::new());
        assert_eq!((other_folder.len(), exchange.lock().candidates.expires.len()), (0, many.len()));
    });
}

#[test]
fn grace_period_continues_after_each_crash() {
    SimRuntime::with_seed(3).block_on(async {
        let mut disk = MemoryDisk::new();
        let blob = put(&open(&disk).await, "unused").await;

        let mut expired = Vec::new();
        for _restart in 0..4 {
            disk = disk.crash();
            let exchange = open(&disk).await;
            SimRuntime::sleep(GRACE / 3 + Duration::from_secs(5)).await;
            expired.push(scan(&exchange, blob, &[]).await.len());
            exchange.save_ages(blob.0[0]).await;
        }
        assert_eq!(expired, [0, 0, 0, 1]);
    });
}

#[test]
fn upload_before_a_crash_restarts_the_saved_grace_period() {
    for is_deleted_first in [false, true] {
        SimRuntime::with_seed(3).block_on(async {
            let disk = MemoryDisk::new();
            let exchange = open(&disk).await;
            let blob = put(&exchange, "again").await;
            scan(&exchange, blob, &[]).await;
            SimRuntime::sleep(GRACE).await;
            exchange.save_ages(blob.0[0]).await;
            if is_deleted_first {
                exchange.delete_expired(vec![blob]).await;
            }

            put(&exchange, "again").await;
            assert_eq!(scan(&open(&disk.crash()).await, blob, &[]).await, []);
        });
    }
}
