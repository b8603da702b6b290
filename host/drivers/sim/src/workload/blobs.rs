//! Uploads that a key refers to, and the final checks of all workloads' blobs.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::kv::{KvOperation, KvRequest, Op};
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, NodeId, NodeService as _, Request};

use super::Api;
use super::lease_loop::pause;
use crate::cluster::node::SimHandle;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, spawn_at};
use crate::world::World;

/// Above the size up to which a blob travels in one frame.
const LARGE_BYTES: usize = 300_000;
/// The seconds that a server gets to fetch its blobs, once the faults have ended.
const FETCH_SECONDS_MAX: u32 = 60;

/// Uploads a blob, and writes its digest to a key beside a checksum. The write may come seconds
/// later, after a change of the voters, or never.
pub(crate) async fn in_key(api: Api, mut rng: Rng, count: u64) {
    let mut content = format!("value-{count}-").into_bytes();
    if rng.bernoulli(30_000) {
        content.resize(LARGE_BYTES, b'.');
    }
    let content = Bytes::from(content);
    if !api.put_blob(&mut rng, &content).await {
        return;
    }

    pause(&mut rng, 4_000).await;
    if api.is_over() || rng.bernoulli(200_000) {
        return;
    }
    let value = format!("{} {}", Digest::of(&content), Digest::of(&count.to_be_bytes()));
    let key = format!("blob-{count}");
    let put = Op::Put { key, value: value.as_str().into(), lease: None, expect: None };
    let request = KvRequest {
        namespace: NAMESPACE_DEFAULT.to_owned(),
        request_id: None,
        operations: vec![KvOperation::Op(put)],
    };
    api.request_any(&mut rng, "refer to a blob", Request::Kv(vec![request])).await;
}

/// Reads every acknowledged blob, through one node after another.
pub(crate) async fn read_all(world: &World, nodes: &[(NodeId, SimHandle)]) {
    let acknowledged = world.inspect(|checkers| checkers.blobs.acknowledged());
    for (digest, (node, handle)) in acknowledged.into_iter().zip(nodes.iter().cycle()) {
        let Ok(got) = spawn_at(*node, handle.get_blob(digest)).await else { continue };
        let got = got.map(|content| Digest::of(&content));
        world.check(|checkers| checkers.blobs.read(*node, digest, got));
    }
}

/// Checks that a server gets every referenced blob by itself, and that the log records exactly the
/// digests in keys that are blobs, and the attachments.
pub(crate) async fn await_copies(world: &World, node: NodeId, handle: SimHandle) {
    let acknowledged = world.inspect(|checkers| checkers.blobs.acknowledged());
    let acknowledged = BTreeSet::from_iter(acknowledged);
    let waiting = spawn_at(node, async move {
        for _second in 1..FETCH_SECONDS_MAX {
            if find_gap(&handle, &acknowledged).await.is_none() {
                break;
            }
            SimRuntime::sleep(Duration::from_secs(1)).await;
        }
        find_gap(&handle, &acknowledged).await
    });

    if let Ok(Some(gap)) = waiting.await {
        world.report(Invariant::Blob, format!("{node} {gap}"));
    }
}

async fn find_gap(handle: &SimHandle, acknowledged: &BTreeSet<Digest>) -> Option<String> {
    let views = handle.views();
    let in_keys = views.ledgers().flat_map(|ledger| ledger.kv_blob_refs());
    let in_keys: Vec<Digest> = in_keys.filter(|digest| acknowledged.contains(digest)).collect();
    if let Some(digest) = in_keys.iter().find(|digest| !views.needs_blob(digest)) {
        return Some(format!("has no record that {digest} in a key is a blob"));
    }

    let attached = views.ledgers().flat_map(|ledger| ledger.inline_mentions());
    let attached: Vec<Digest> = attached.filter(|digest| acknowledged.contains(digest)).collect();
    if views.system().feature_level() >= FEATURE_LEVEL_SAFE_RUNS
        && let Some(digest) = attached.iter().find(|digest| !views.is_recorded_attachment(digest))
    {
        return Some(format!("has no record that the attachment {digest} is a blob"));
    }

    // A recorded checksum shows here too, because no server can get its blob.
    let needed: Vec<Digest> = views.ledgers().flat_map(|ledger| ledger.blobs()).collect();
    for digest in needed.into_iter().chain(in_keys).chain(attached) {
        if !handle.blobs().has(digest).await {
            return Some(format!("lacks the referenced blob {digest}"));
        }
    }
    None
}
