//! The simulated clients: task owners, callers, external workers, KV clients, lock contenders,
//! watchers and operators. Each picks a random node, moves to another when that one fails, and
//! checks that replies meet their deadline. A liveness probe checks recovery after each fault.

pub(crate) mod archive;
pub(crate) mod backlog;
pub(crate) mod blobs;
mod calls;
pub(crate) mod compaction;
mod deployments;
mod external_calls;
pub(crate) mod gossip;
pub(crate) mod keys;
mod lease_loop;
mod liveness_probe;
pub(crate) mod locks;
pub(crate) mod marked_sessions;
pub(crate) mod membership;
pub(crate) mod pinned_tasks;
mod policies;
pub(crate) mod quotas;
mod repeats;
pub(crate) mod rolling_upgrade;
pub(crate) mod schedules;
pub(crate) mod sessions;
mod swarms;
mod tasks;
pub(crate) mod watchers;
pub(crate) mod worker_nodes;
pub(crate) mod workers;
pub(crate) mod workflows;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::runtime::{SimInstant, SimRuntime, freezes, spawn_at};
use bytes::Bytes;
use openraft_rt::{AsyncRuntime as _, Instant as _};
use quorate_raft::Profile;
use quorate_types::kv::KvRecord;
use quorate_types::rng::Rng;
use quorate_types::{Digest, NodeId, NodeService as _, Reply, Request, RequestError};

use crate::checkers::PAIR;
use crate::cluster::node::{CAPABILITY, Handles, SimHandle};
use crate::invariant::Invariant;
use crate::world::World;

const TIMEOUT_MS: u64 = 2_000;
/// The allowance for a node's rounding of deadlines. Computation takes no virtual time.
const SLACK: Duration = Duration::from_millis(50);
/// A reply may also be late by its timeout divided by this, to allow for clock skew.
const SLACK_PART: u32 = 32;
/// A paused node replies this soon or never: pauses are shorter, and its deadline has passed.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);
/// A blob upload is retried, and each of its offers has its own timeout.
const BLOB_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 3;
const CONTENDERS: usize = 2;
/// One watcher per lock, and one for the keys that each lock guards.
const WATCHERS: u64 = 4;

/// The cluster as its clients see it. Clones share it.
#[derive(Clone)]
pub(crate) struct Api {
    world: World,
    handles: Handles,
    until: SimInstant,
    store_only: bool,
}

/// A handle to one incarnation of a node. Replies are lost once that incarnation ends.
pub(crate) struct Endpoint {
    node: NodeId,
    incarnation: u64,
    handle: SimHandle,
    freezes: (u64, bool),
}

impl Endpoint {
    /// Whether the node has been paused since this endpoint was picked, which excuses a late reply.
    fn was_paused(&self) -> bool {
        self.freezes.1 || self.freezes != freezes(self.node)
    }
}

impl Api {
    /// New requests start for `duration`. Requests in flight then run to completion.
    pub(crate) fn new(world: World, handles: Handles, duration: Duration) -> Self {
        Self { world, handles, until: SimInstant::now() + duration, store_only: false }
    }

    pub(crate) fn for_store(self, store_only: bool) -> Self {
        Self { store_only, ..self }
    }

    pub(crate) fn handle(&self, node: NodeId) -> Option<SimHandle> {
        self.handles.lock().get(&node).map(|(_, handle)| handle.clone())
    }

    pub(crate) fn world(&self) -> &World {
        &self.world
    }

    fn remaining(&self) -> Duration {
        self.until.saturating_duration_since(SimInstant::now())
    }

    /// Whether the workload has stopped starting requests.
    pub(crate) fn is_over(&self) -> bool {
        SimInstant::now() >= self.until
    }

    fn any(&self, rng: &mut Rng) -> Option<Endpoint> {
        self.draw(rng, |_node| true)
    }

    /// Picks a random available node among `nodes`.
    fn one_of(&self, nodes: &BTreeSet<NodeId>, rng: &mut Rng) -> Option<Endpoint> {
        self.draw(rng, |node| nodes.contains(&node))
    }

    fn draw(&self, rng: &mut Rng, which: impl Fn(NodeId) -> bool) -> Option<Endpoint> {
        let handles = self.handles.lock();
        let open = || handles.iter().filter(|(node, _)| which(**node));
        let count = u64::try_from(open().count()).unwrap_or(0);
        let drawn = usize::try_from(rng.below(count.max(1))).unwrap_or(0);
        let (node, (incarnation, handle)) = open().nth(drawn)?;
        let freezes = freezes(*node);
        Some(Endpoint { node: *node, incarnation: *incarnation, handle: handle.clone(), freezes })
    }

    fn is_open(&self, endpoint: &Endpoint) -> bool {
        let handles = self.handles.lock();
        let current = handles.get(&endpoint.node);
        current.is_some_and(|(incarnation, _)| *incarnation == endpoint.incarnation)
    }

    /// Sends a request, and returns `None` if the node stopped meanwhile. A paused node may be
    /// late, but its reply is still checked: a deposed leader must not answer for the current one.
    async fn request(
        &self,
        endpoint: &Endpoint,
        label: &str,
        request: Request,
        timeout_ms: u64,
    ) -> Option<Result<Reply, RequestError>> {
        let timeout = with_slack(timeout_ms);
        // The request runs as a task of the node, so it uses the node's clock and dies with it.
        let mut pending = spawn_at(endpoint.node, endpoint.handle.request(request, timeout_ms));
        let mut answer = SimRuntime::timeout(timeout, &mut pending).await;
        if answer.is_err() && endpoint.was_paused() {
            answer = SimRuntime::timeout(RESUME_TIMEOUT, pending).await;
        }
        if !self.is_open(endpoint) {
            return None;
        }
        if answer.is_err() && !endpoint.was_paused() {
            let message = format!("{} did not answer `{label}` in {timeout:?}", endpoint.node);
            self.world().report(Invariant::Deadline, message);
        }
        answer.ok()?.ok()
    }

    async fn request_any(
        &self,
        rng: &mut Rng,
        label: &str,
        request: Request,
    ) -> Option<Result<Reply, RequestError>> {
        self.request_with_timeout(rng, label, request, TIMEOUT_MS).await
    }

    pub(crate) async fn request_with_timeout(
        &self,
        rng: &mut Rng,
        label: &str,
        request: Request,
        timeout_ms: u64,
    ) -> Option<Result<Reply, RequestError>> {
        let endpoint = self.any(rng)?;
        self.request(&endpoint, label, request, timeout_ms).await
    }

    /// Like `put_blob`, for the component of a policy or a deployment.
    async fn put_component(&self, rng: &mut Rng, component: &Bytes) -> bool {
        let is_stored = self.put_blob(rng, component).await;
        self.world().update(|checkers| checkers.blobs.release_component(Digest::of(component)));
        is_stored
    }

    /// Uploads a blob to a random node. Returns whether the upload was acknowledged.
    async fn put_blob(&self, rng: &mut Rng, content: &Bytes) -> bool {
        let Some(endpoint) = self.any(rng) else { return false };
        let put = spawn_at(endpoint.node, endpoint.handle.put_blob(content.clone()));
        let answer = SimRuntime::timeout(BLOB_TIMEOUT, put).await;
        let digest = match answer {
            Ok(Ok(Ok(digest))) if self.is_open(&endpoint) => digest,
            Ok(Ok(Ok(_) | Err(_)) | Err(_)) | Err(_) => return false,
        };
        if digest != Digest::of(content) {
            let message = format!("{} returned the wrong digest {digest}", endpoint.node);
            self.world().report(Invariant::Blob, message);
        }
        self.world().blob_stored(digest);
        true
    }
}

/// How long to wait for a reply that is due within `timeout_ms` on the node's own clock.
fn with_slack(timeout_ms: u64) -> Duration {
    let timeout = Duration::from_millis(timeout_ms);
    timeout + timeout / SLACK_PART + SLACK
}

fn number_in(record: &KvRecord) -> Option<u64> {
    std::str::from_utf8(&record.value.0).ok()?.parse().ok()
}

/// Starts all workloads. Task owners and callers together send `rate` requests per second.
pub(crate) fn start(api: &Api, rng: &mut Rng, rate: u64, profile: Profile) {
    if !api.store_only {
        drop(SimRuntime::spawn(generate_requests(api.clone(), rng.fork(), rate)));
        for slot in policies::SLOTS {
            drop(SimRuntime::spawn(policies::run(api.clone(), rng.fork(), slot)));
        }
        drop(SimRuntime::spawn(repeats::run(api.clone(), rng.fork())));
        drop(SimRuntime::spawn(backlog::run_in_one_shard(api.clone(), rng.fork())));
    }
    drop(SimRuntime::spawn(liveness_probe::run(api.clone(), rng.fork(), profile)));
    // The KV clients together send at the same rate.
    let pause = Duration::from_micros(1_000_000 * CLIENTS / rate.max(1));
    for number in 1..=CLIENTS {
        drop(SimRuntime::spawn(keys::client(api.clone(), rng.fork(), number, pause)));
    }
    if api.store_only {
        return;
    }
    for _ in 0..CONTENDERS {
        drop(SimRuntime::spawn(locks::contend(api.clone(), rng.fork())));
    }
    for number in 0..WATCHERS {
        drop(SimRuntime::spawn(watchers::watch(api.clone(), rng.fork(), number)));
    }
    let [primary, standby] = PAIR;
    for worker in [(primary, None), ("outside-1", None), (standby, Some(primary))] {
        drop(SimRuntime::spawn(workers::work(api.clone(), rng.fork(), worker)));
    }
    drop(SimRuntime::spawn(workers::promote(api.clone(), rng.fork())));
}

/// Starts the workloads of the seeds that have worker nodes.
pub(crate) fn start_deployed(api: &Api, rng: &mut Rng) {
    drop(SimRuntime::spawn(deployments::run(api.clone(), rng.fork())));
    drop(SimRuntime::spawn(swarms::run(api.clone(), rng.fork())));
    drop(SimRuntime::spawn(external_calls::serve(api.clone(), rng.fork())));
    drop(SimRuntime::spawn(external_calls::call(api.clone(), rng.fork())));
    for slot in policies::SCOPED_SLOTS {
        drop(SimRuntime::spawn(policies::run(api.clone(), rng.fork(), slot)));
    }
}

async fn generate_requests(api: Api, mut rng: Rng, rate: u64) {
    let mean_us = 1_000_000 / rate.max(1);
    let mut count = 0_u64;
    while !api.is_over() {
        SimRuntime::sleep(Duration::from_micros(1 + rng.below(2 * mean_us))).await;
        count += 1;
        let (api, own) = (api.clone(), rng.fork());
        match rng.below(100) {
            0..60 => drop(SimRuntime::spawn(tasks::inline(api, own, count))),
            60..64 => drop(SimRuntime::spawn(tasks::with_blob(api, own, count))),
            64..65 => drop(SimRuntime::spawn(blobs::in_key(api, own, count))),
            65..74 => drop(SimRuntime::spawn(tasks::external(api, own, count))),
            _call => drop(SimRuntime::spawn(calls::call(api, own, CAPABILITY, count))),
        }
    }
}
