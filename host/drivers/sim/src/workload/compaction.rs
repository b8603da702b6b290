//! The compaction workload. Clients write marked keys, blobs and tasks and delete them again, while
//! an operator compacts the cluster. Some uploads get their reference only after a compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::compaction::Compaction;
use quorate_types::kv::{ClientId, KvOperation, KvRequest, Op, RequestId};
use quorate_types::recovery::TaskSelector;
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{
    Digest, NodeId, NodeService as _, Payload, Reply, Request, Submission, TaskSpec,
};

use super::lease_loop::pause;
use super::{Api, Endpoint};
use crate::checkers::erasure::{REMOVABLE, new_marker};
use crate::cluster::Cluster;
use crate::cluster::node::CAPABILITY;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed, spawn_at};

/// The size of some values, so that the log recycles segments between two compactions.
const PADDED_BYTES: usize = 60_000;
/// Well above the time for which a compaction waits after an upload.
const LATE_MS_MAX: u64 = 40_000;
/// A compaction that takes this long after the faults have ended is stuck.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(180);
const FINAL_TRIES: usize = 4;

/// Runs the clients and the operator. Returns once the last compaction has ended.
pub(crate) async fn run(api: Api, cluster: Cluster, mut rng: Rng) {
    api.world().update(|checkers| checkers.blobs.expect_compactions());
    drop(SimRuntime::spawn(start_owners(api.clone(), rng.fork())));
    loop {
        let gap = Duration::from_millis(rng.below(15_000));
        SimRuntime::sleep(gap.min(api.remaining())).await;
        if api.is_over() {
            return;
        }
        if let Some(endpoint) = api.any(&mut rng) {
            compact(&api, &cluster, &endpoint).await;
        }
    }
}

/// Checks that the healed cluster can compact all the nodes that `live` returns.
pub(crate) async fn check_final(
    api: &Api,
    cluster: &Cluster,
    rng: &mut Rng,
    live: impl Fn() -> BTreeSet<NodeId>,
) {
    let mut last = None;
    for _try in 0..FINAL_TRIES {
        if let Some(endpoint) = api.one_of(&live(), rng) {
            last = compact(api, cluster, &endpoint).await;
        }

        let live = live();
        let has_reached_all = last.as_ref().is_some_and(|compaction| {
            compaction.nodes.iter().all(|it| it.error.is_none() || !live.contains(&it.node))
        });
        if has_reached_all || api.world().has_violations() {
            return;
        }
        SimRuntime::sleep(Duration::from_secs(3)).await;
    }

    let message = format!("the healed cluster cannot be compacted: {last:?}");
    api.world().report(Invariant::Liveness, message);
}

async fn compact(api: &Api, cluster: &Cluster, endpoint: &Endpoint) -> Option<Compaction> {
    let world = api.world();
    let started = elapsed();
    let running = spawn_at(endpoint.node, endpoint.handle.compact());
    let answer = SimRuntime::timeout(api.remaining() + COMPACTION_TIMEOUT, running).await;
    if answer.is_err() && api.is_open(endpoint) {
        world.report(Invariant::Liveness, format!("a compaction at {} is stuck", endpoint.node));
    }

    // A compaction that has failed must not lose a blob either.
    world.check_blobs();
    let result = answer.ok()?.ok()?;
    world.annotate(|| format!("compaction at {} from {started:?}: {result:?}", endpoint.node));

    let compaction = result.ok()?;
    world.count(|stats| stats.packs_rewritten += compaction.packs_rewritten);
    if compaction.complete {
        check_disks(api, cluster, started, &compaction);
    }
    Some(compaction)
}

fn check_disks(api: &Api, cluster: &Cluster, started: Duration, compaction: &Compaction) {
    let files_of = |id| Some((id, cluster.on(id, |node| node.disk().files())?));
    let disks: BTreeMap<_, _> = cluster.ids().into_iter().filter_map(files_of).collect();
    let marks = disks.values().flatten().filter_map(|(path, _)| path.strip_prefix("uploads/"));
    let marked = marks.filter_map(|name| Some(name.split_once('-')?.0)).collect();

    let world = api.world();
    for result in &compaction.nodes {
        if let Some(files) = disks.get(&result.node) {
            world.check(|checkers| checkers.erasure.check(started, result, files, &marked));
        }
        world.count(|stats| stats.blobs_erased += result.blobs_deleted);
    }

    let searched = world.inspect(|checkers| checkers.erasure.deleted_before(started));
    world.count(|stats| stats.markers_searched += searched);
}

async fn start_owners(api: Api, mut rng: Rng) {
    while !api.is_over() {
        let owner = Owner {
            api: api.clone(),
            key: format!("marked-{}", rng.next_u64()),
            marker: new_marker(&mut rng),
            rng: rng.fork(),
        };
        drop(SimRuntime::spawn(owner.run()));
        pause(&mut rng, 500).await;
    }
}

/// The client that writes and deletes one marker. It gives up at the first error, because a write
/// with an unknown outcome may reach the log at any later time.
struct Owner {
    api: Api,
    rng: Rng,
    key: String,
    marker: String,
}

impl Owner {
    async fn run(mut self) -> Option<()> {
        match self.rng.below(9) {
            0 => self.in_key(self.marker.clone()).await,
            1 => self.in_key(format!("{:.<PADDED_BYTES$}", self.marker)).await,
            2 => self.in_task(Payload::Inline(self.content())).await,
            3 => {
                self.upload().await?;
                let size = u64::try_from(self.marker.len()).ok()?;
                self.in_task(Payload::Blob { digest: self.digest(), size }).await
            }
            4 => self.upload_twice().await,
            5 => {
                self.upload().await?;
                self.in_task(Payload::Inline(self.mention())).await
            }
            6 => self.attach_to_large_input().await,
            // Each further round uploads content that was deleted.
            _ => loop {
                self.upload().await?;
                self.in_key(self.digest().to_string()).await?;
                self.pause().await?;
            },
        }
    }

    fn content(&self) -> Bytes {
        self.marker.clone().into()
    }

    fn digest(&self) -> Digest {
        Digest::of(self.marker.as_bytes())
    }

    /// A value that has the blob as its attachment.
    fn mention(&self) -> Bytes {
        format!("see {}", self.digest()).into()
    }

    async fn attach_to_large_input(&mut self) -> Option<()> {
        self.upload().await?;
        let input = self.mention();
        self.api.put_blob(&mut self.rng, &input).await.then_some(())?;

        let size = u64::try_from(input.len()).ok()?;
        self.in_task(Payload::Blob { digest: Digest::of(&input), size }).await
    }

    /// Waits for a moment, or for long enough that a whole compaction can pass.
    async fn pause(&mut self) -> Option<()> {
        let ms_max = if self.rng.bernoulli(400_000) { LATE_MS_MAX } else { 300 };
        pause(&mut self.rng, ms_max).await;
        (!self.api.is_over()).then_some(())
    }

    async fn upload(&mut self) -> Option<()> {
        self.api.world().update(|checkers| checkers.erasure.written_again(&self.marker));
        let content = self.content();
        self.api.put_blob(&mut self.rng, &content).await.then_some(())?;
        self.pause().await
    }

    /// The reference for the first upload comes and goes while the second awaits its own.
    async fn upload_twice(&mut self) -> Option<()> {
        let content = self.content();
        for _upload in 0..2 {
            self.api.put_blob(&mut self.rng, &content).await.then_some(())?;
        }

        let key = self.key.clone();
        let digest = self.digest().to_string();
        let value = digest.as_str().into();
        self.write(vec![Op::Put { key: key.clone(), value, lease: None, expect: None }]).await?;
        self.write(vec![Op::Delete { key, expect: None }]).await?;

        self.pause().await?;
        self.in_key(digest).await
    }

    async fn in_key(&mut self, value: String) -> Option<()> {
        let key = self.key.clone();
        let value = value.as_str().into();
        let put = Op::Put { key: key.clone(), value, lease: None, expect: None };
        // The read puts the value into a recorded response.
        self.write(vec![put, Op::Get { key: key.clone() }]).await?;
        pause(&mut self.rng, 1_000).await;

        self.release_blob();
        self.write(vec![Op::Delete { key, expect: None }]).await?;
        self.note_deleted();
        Some(())
    }

    async fn in_task(&mut self, input: Payload) -> Option<()> {
        let spec = TaskSpec {
            capabilities: vec![CAPABILITY.to_owned()],
            labels: [(REMOVABLE.to_owned(), String::new())].into(),
            idempotency_key: Some(self.key.clone()),
            input,
            ..TaskSpec::default()
        };
        let submit = Request::Submit(vec![Submission::new(spec, (0, 0, 0))]);
        let Reply::Submitted(mut each) = self.send(submit).await? else { return None };
        let task = each.pop()?.ok()?.id;
        // Many tasks are archived in this time.
        pause(&mut self.rng, 12_000).await;

        self.release_blob();
        let remove = Request::RemoveTasks(TaskSelector::Id(task));
        let Reply::TasksChanged(changed) = self.send(remove).await? else { return None };
        changed.tasks.contains(&task).then(|| self.note_deleted())
    }

    fn release_blob(&self) {
        if !self.api.is_over() {
            for blob in [self.digest(), Digest::of(&self.mention())] {
                self.api.world().update(|checkers| checkers.blobs.release(blob));
            }
        }
    }

    fn note_deleted(&self) {
        let world = self.api.world();
        world.annotate(|| format!("deleted {} with digest {}", self.marker, self.digest()));
        world.update(|checkers| checkers.erasure.deleted(&self.marker, elapsed()));
    }

    async fn write(&mut self, operations: Vec<Op>) -> Option<()> {
        let client = ClientId(self.rng.next_u64().into());
        let request = KvRequest {
            namespace: NAMESPACE_DEFAULT.to_owned(),
            request_id: Some(RequestId { client, seq: 1, acked_below: 1 }),
            operations: operations.into_iter().map(KvOperation::Op).collect(),
        };
        let Reply::Kv(each) = self.send(Request::Kv(vec![request])).await? else { return None };
        each.iter().flatten().all(Result::is_ok).then_some(())
    }

    async fn send(&mut self, request: Request) -> Option<Reply> {
        if self.api.is_over() {
            return None;
        }
        self.api.request_any(&mut self.rng, "marked data", request).await?.ok()
    }
}
