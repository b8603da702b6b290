//! Tests of copies of many blobs.

use quorate_sim_runtime::SimRuntime;
use quorate_storage::Blobs;

use super::*;
use crate::blobs::now;
use crate::blobs::pull::tests::{BlobNodes, READER, content, run};

const PEER: NodeId = NodeId(2);

/// Stores two hundred small blobs and a large one on the peer.
async fn fill(fixture: &BlobNodes) -> Vec<Digest> {
    let mut digests = vec![fixture.store_local(&[PEER], &content()).await];
    for number in 0..200 {
        digests.push(fixture.store_local(&[PEER], &format!("blob {number}").into()).await);
    }
    digests.sort_unstable();
    digests
}

#[test]
fn small_blobs_share_requests_and_survive_a_power_cut() {
    run(async |fixture| {
        let digests = fill(&fixture).await;
        let reader = fixture.node(READER);
        let lacking = reader.lacking_of(PEER).await.expect("listed");
        assert_eq!(Vec::from_iter(lacking), digests);

        let mut copied = reader.copy_from(PEER, &digests).await.expect("copied");
        copied.sort_unstable();
        assert_eq!(copied, digests);
        assert!(fixture.frames() < 60, "{} frames", fixture.frames());
        let store = Blobs::open(fixture.disk(READER).crash()).await.expect("opens");
        assert_eq!(store.list().await.expect("listed"), digests);
    });
}

#[test]
fn corrupt_copy_is_not_passed_on() {
    run(async |fixture| {
        let digest = fixture.store_local(&[PEER], &"some content".into()).await;
        let path = format!("blobs/{:02x}/{digest}", digest.0[0]);
        assert!(fixture.disk(PEER).tamper(&path, |bytes| bytes[0] ^= 1));

        assert_eq!(fixture.node(READER).copy_from(PEER, &[digest]).await.expect("answered"), []);
        assert_eq!(fixture.node(PEER).lock().suspects, [digest].into());
    });
}

#[test]
fn full_disk_ends_the_copy_without_temporary_files() {
    run(async |fixture| {
        let digests = fill(&fixture).await;
        fixture.disk(READER).fill_after(500);
        let failed = fixture.node(READER).copy_from(PEER, &digests).await;
        assert!(matches!(&failed, Err(CopyError::Store(error)) if error.is_full()), "{failed:?}");
        assert!(!fixture.disk(READER).paths().iter().any(|path| path.contains("tmp")));
    });
}

#[test]
fn worker_node_cannot_list_blobs() {
    run(async |fixture| {
        fill(&fixture).await;
        fixture.node(PEER).set_members([PEER].into(), [READER].into());
        let listed = fixture.node(READER).lacking_of(PEER).await;
        assert!(matches!(listed, Err(CopyError::Silent)), "{listed:?}");
    });
}

#[test]
fn one_slow_batch_is_reported_while_it_runs() {
    run(async |fixture| {
        let reader = fixture.node(READER);
        let is_reported = async |digest: Digest| {
            let mut is_slow = false;
            let slow_at = now::<SimRuntime>() + Duration::from_secs(1);
            reader.copy_reporting(PEER, &[digest], slow_at, || is_slow = true).await.ok();
            is_slow
        };
        assert!(!is_reported(fixture.store_local(&[PEER], &"small".into()).await).await);

        let large = fixture.store_local(&[PEER], &content()).await;
        fixture.stall(PEER, 10);
        assert!(is_reported(large).await);
    });
}
