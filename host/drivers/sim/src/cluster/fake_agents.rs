//! Fake agents that take a random time and sometimes fail, and fake replicas of deployments.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::{SimRuntime, elapsed};
use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_kernel::{
    Hosting, LEASE_TTL_DEFAULT, Preparation, PreparationError, PreparedComponent, WorkFailure,
    WorkOrder,
};
use quorate_runtime::{BlobExchange, PluginHost};
use quorate_types::agent_log::{LogLine, LogQuery};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::progress::{AgentUpdate, Listener, ReadPosition};
use quorate_types::rng::Rng;
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, NodeId, Payload, RequestError, TaskId};

use crate::checkers::{BROADCAST, DEPLOYED, result_under};
use crate::disk::SimDisk;
use crate::invariant::Invariant;
use crate::network::SimRelay;
use crate::world::World;

type SimBlobs = BlobExchange<SimRuntime, SimDisk, SimRelay>;

/// An input with this prefix produces a result too large to store inline.
pub(crate) const LARGE: &[u8] = b"large-";

/// How often a replica's task looks at its lease.
const LEASE_POLL: Duration = Duration::from_millis(250);
/// The time by which a node may overrun a lease, through clock skew and frames in flight.
const LEASE_SLACK: Duration = Duration::from_secs(1);

/// The input of a replica's task that takes `duration`, but ends at the virtual time `until`.
pub(crate) fn slow_input(count: u64, duration: Duration, until: Duration) -> Bytes {
    format!("{} {} slow-{count}", duration.as_millis(), until.as_millis()).into()
}

/// The virtual time at which a task with a [`slow_input`] ends if it starts now.
fn end_of(input: &[u8]) -> Option<Duration> {
    let mut words = std::str::from_utf8(input).ok()?.split(' ');
    let mut next = || words.next()?.parse().ok().map(Duration::from_millis);
    Some((elapsed() + next()?).min(next()?))
}

/// Runs a replica's task until `end`. The result names the lease under which the work started.
async fn run_slowly(world: World, node: NodeId, task: TaskId, end: Duration) -> Payload {
    let lease = || world.inspect(|checkers| checkers.tasks.lease(task));
    let (token, mut overrun) = (lease(), Duration::ZERO);
    while elapsed() < end {
        SimRuntime::sleep(LEASE_POLL.min(end - elapsed())).await;
        // Polls are counted instead of time, because a paused node cannot stop its work.
        if token.is_none() || lease() != token {
            overrun += LEASE_POLL;
        }
        if overrun > LEASE_TTL_DEFAULT + LEASE_SLACK {
            let message = format!("{node} still runs {task}, {overrun:?} after its lease ended");
            world.report(Invariant::Fencing, message);
            break;
        }
    }
    let token = token.unwrap_or_default();
    world.update(|checkers| checkers.workers.finished(node, task, token));
    result_under(token)
}

pub(crate) fn output_of(input: &[u8]) -> Bytes {
    let digest = Digest::of(input).0;
    if input.starts_with(LARGE) {
        Bytes::from(digest.repeat(INLINE_BYTES_MAX / digest.len() + 1))
    } else {
        Bytes::copy_from_slice(&digest)
    }
}

pub(crate) fn result_of(input: &[u8]) -> Payload {
    let output = output_of(input);
    if output.len() <= INLINE_BYTES_MAX {
        return Payload::Inline(output);
    }
    let size = u64::try_from(output.len()).unwrap_or(u64::MAX);
    Payload::Blob { digest: Digest::of(&output), size }
}

/// The agents of one node incarnation.
pub(crate) struct FakeAgents {
    node: NodeId,
    world: World,
    ended: Arc<AtomicBool>,
    blobs: SimBlobs,
    rng: Mutex<Rng>,
    fault_ppm: u32,
}

impl FakeAgents {
    pub(crate) fn new(
        (node, world): (NodeId, World),
        ended: Arc<AtomicBool>,
        blobs: SimBlobs,
        seed: u64,
        fault_ppm: u32,
    ) -> Self {
        world.update(|checkers| checkers.deployments.started(node));
        Self { node, world, ended, blobs, rng: Mutex::new(Rng::new(seed)), fault_ppm }
    }
}

impl PluginHost for FakeAgents {
    fn run(
        &self,
        order: WorkOrder,
        listener: Listener,
        _position: ReadPosition,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        let (duration_ms, fails, retry) = {
            let mut rng = self.rng.lock();
            (5 + rng.below(96), rng.bernoulli(self.fault_ppm), rng.bernoulli(900_000))
        };
        let has_ended = self.ended.load(Ordering::Relaxed);
        let (node, world, blobs) = (self.node, self.world.clone(), self.blobs.clone());
        if order.agent > 0 && !has_ended {
            world.check(|checkers| checkers.deployments.runs(node, order.agent));
        }
        if let (None, Payload::Inline(body), false) = (order.task, &order.input, has_ended) {
            world.check(|checkers| {
                if body.starts_with(BROADCAST.as_bytes()) {
                    checkers.swarms.received(body, node, order.agent)
                } else {
                    checkers.calls.ran(body, order.attempt)
                }
            });
        }
        Box::pin(async move {
            listener(AgentUpdate::Started).ok();
            if let (Some(task), Payload::Inline(input)) = (order.task, &order.input)
                && let Some(end) = end_of(input)
            {
                return Ok(run_slowly(world, node, task, end).await);
            }
            SimRuntime::sleep(Duration::from_millis(duration_ms)).await;
            if fails {
                if let (Some(task), false) = (order.task, retry) {
                    world.update(|checkers| checkers.tasks.gave_up(task, node));
                }
                let failure = WorkFailure::retryable("drawn to fail".to_owned());
                return Err(WorkFailure { retry, ..failure });
            }
            let input = match order.input {
                Payload::Inline(input) => input,
                Payload::Blob { digest, .. } => {
                    let absent = |error: RequestError| WorkFailure::retryable(error.to_string());
                    blobs.get(digest).await.map_err(absent)?
                }
            };
            Ok(Payload::Inline(output_of(&input)))
        })
    }

    fn spawn(&self, task: ReplyFuture<()>) {
        drop(SimRuntime::spawn(task));
    }

    fn prepare(
        &self,
        preparation: Preparation,
        _component: Bytes,
    ) -> ReplyFuture<Result<PreparedComponent, PreparationError>> {
        let Some(load) = preparation.deployment else {
            return Box::pin(async { Ok(PreparedComponent::default()) });
        };
        let (node, world) = (self.node, self.world.clone());
        let compile_time = Duration::from_millis(self.rng.lock().below(300));
        Box::pin(async move {
            SimRuntime::sleep(compile_time).await;
            if let Some(key) = load.key {
                world.update(|checkers| checkers.deployments.loaded(node, key));
            }
            let (name, capabilities) = (load.id.name, vec![DEPLOYED.to_owned()].into());
            Ok(PreparedComponent { name, capabilities, ..PreparedComponent::default() })
        })
    }

    fn host(&self, change: Hosting) {
        if !self.ended.load(Ordering::Relaxed) {
            self.world.check(|checkers| checkers.deployments.hosts(self.node, change));
        }
    }

    fn logs(&self, _query: &LogQuery) -> Vec<LogLine> {
        Vec::new()
    }

    fn save_policy_state(&self, _state: Bytes) -> ReplyFuture<()> {
        Box::pin(async {})
    }
}
