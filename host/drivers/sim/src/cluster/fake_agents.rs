//! Fake agents that take a random time and sometimes fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::SimRuntime;
use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_kernel::{Preparation, PreparationError, PreparedComponent, WorkFailure, WorkOrder};
use quorate_runtime::{BlobExchange, PluginHost};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::progress::{AgentUpdate, Listener};
use quorate_types::rng::Rng;
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, Payload, RequestError};

use crate::disk::SimDisk;
use crate::network::SimTransport;
use crate::world::World;

type SimBlobs = BlobExchange<SimRuntime, SimDisk, SimTransport>;

/// An input with this prefix produces a result too large to store inline.
pub(crate) const LARGE: &[u8] = b"large-";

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
    world: World,
    ended: Arc<AtomicBool>,
    blobs: SimBlobs,
    rng: Mutex<Rng>,
    fault_ppm: u32,
}

impl FakeAgents {
    pub(crate) fn new(
        world: World,
        ended: Arc<AtomicBool>,
        blobs: SimBlobs,
        seed: u64,
        fault_ppm: u32,
    ) -> Self {
        Self { world, ended, blobs, rng: Mutex::new(Rng::new(seed)), fault_ppm }
    }
}

impl PluginHost for FakeAgents {
    fn run(
        &self,
        order: WorkOrder,
        listener: Listener,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        let (duration_ms, fails, retry) = {
            let mut rng = self.rng.lock();
            (5 + rng.below(96), rng.bernoulli(self.fault_ppm), rng.bernoulli(900_000))
        };
        let has_ended = self.ended.load(Ordering::Relaxed);
        if let (None, Payload::Inline(body), false) = (order.task, &order.input, has_ended) {
            self.world.check(|checkers| checkers.calls.ran(body, order.attempt));
        }
        let blobs = self.blobs.clone();
        Box::pin(async move {
            listener(AgentUpdate::Started).ok();
            SimRuntime::sleep(Duration::from_millis(duration_ms)).await;
            if fails {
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

    fn prepare(
        &self,
        _preparation: Preparation,
        _component: Bytes,
    ) -> ReplyFuture<Result<PreparedComponent, PreparationError>> {
        Box::pin(async { Ok(PreparedComponent::default()) })
    }

    fn save_policy_state(&self, _state: Bytes) -> ReplyFuture<()> {
        Box::pin(async {})
    }
}
