//! Stubs, by which a repeated submission finds an archived task.
//!
//! A stub has 24 bytes: 12 of a hash of the task's idempotency key or nonce, 6 of a hash of its
//! specification, and 6 of its sequence number. Among 100 million stubs, the chance that a new key
//! is mistaken for a known one is 10^-21.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::{Digest, TaskId, TaskSpec, Time, TraceId};

use crate::command::SubmitNonce;
use crate::set_hash::{Canonical, HashWriter, digest_of};
use crate::shard::spec::{Identity, body_digest};
use crate::shard::task::Task;

/// A node repeats a nonce only until the deadline of its request. This adds a margin.
pub(super) const NONCE_WINDOW: Duration = Duration::from_millis(DEADLINE_MS_MAX + 60_000);

const STUB_BYTES: usize = 24;

fn truncated<const N: usize>(digest: Digest) -> [u8; N] {
    std::array::from_fn(|at| digest.0[at])
}

/// The hash of an idempotency key or a nonce.
#[derive(Clone, Copy, Debug)]
pub(super) struct Name([u8; 12]);

impl Name {
    pub(super) fn of_key(namespace: &str, key: &str) -> Self {
        Self(truncated(digest_of("stub-key", &(namespace.to_owned(), key.to_owned()))))
    }

    pub(super) fn of_nonce(nonce: SubmitNonce) -> Self {
        Self(truncated(digest_of("stub-nonce", &nonce)))
    }

    pub(super) const fn prefix(self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_be_bytes([a, b, c, d])
    }
}

/// The hash of what was submitted under a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint([u8; 6]);

impl Fingerprint {
    /// Leaves out the trace id, which differs for every request, and `not_before`, which a delay
    /// derives from a time of submission that the stub does not have.
    pub(crate) fn of_task(spec: TaskSpec) -> Self {
        let spec = TaskSpec { trace: TraceId::default(), not_before: None, ..spec };
        Self(truncated(body_digest(&spec)))
    }

    pub(crate) fn of_graph(digest: Digest) -> Self {
        Self(truncated(digest))
    }
}

/// Stubs in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Stubs(Bytes);

impl Canonical for Stubs {
    fn write(&self, out: &mut HashWriter) {
        self.0.write(out);
    }
}

impl Stubs {
    /// The stubs of keys, and those of nonces that may still be repeated. The first task of a graph
    /// comes with the graph's digest.
    pub(super) fn of<'a>(
        tasks: impl Iterator<Item = (&'a Task, Option<Digest>)>,
        now: Time,
    ) -> (Self, Self) {
        let (mut keys, mut nonces) = (Vec::new(), Vec::new());
        for (task, graph) in tasks {
            let graph = graph.map(Fingerprint::of_graph);
            match &task.spec.identity {
                Identity::Key(key) => {
                    let body = graph.unwrap_or_else(|| Fingerprint::of_task(task.spec.expand()));
                    keys.push(stub(Name::of_key(&task.spec.namespace, key), body, task.id));
                }
                Identity::Nonce(nonce) if now < task.created + NONCE_WINDOW => {
                    nonces.push(stub(Name::of_nonce(*nonce), graph.unwrap_or_default(), task.id));
                }
                Identity::Nonce(_) | Identity::None => {}
            }
        }
        let sorted = |mut stubs: Vec<[u8; STUB_BYTES]>| {
            stubs.sort_unstable();
            Self(Bytes::copy_from_slice(stubs.as_flattened()))
        };
        (sorted(keys), sorted(nonces))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn all(&self) -> &[[u8; STUB_BYTES]] {
        self.0.as_chunks().0
    }

    pub(super) fn prefixes(&self) -> impl Iterator<Item = u32> {
        self.all().iter().map(|&[a, b, c, d, ..]| u32::from_be_bytes([a, b, c, d]))
    }

    /// The sequence number of the task with this name, and its fingerprint.
    pub(super) fn find(&self, Name(name): Name) -> Option<(u64, Fingerprint)> {
        let all = self.all();
        let stub = &all[all.binary_search_by(|stub| stub[..12].cmp(&name)).ok()?];
        let sequence = stub[18..].iter().fold(0, |high, byte| high << 8 | u64::from(*byte));
        Some((sequence, Fingerprint(std::array::from_fn(|at| stub[12 + at]))))
    }
}

fn stub(Name(name): Name, Fingerprint(body): Fingerprint, id: TaskId) -> [u8; STUB_BYTES] {
    let mut stub = [0; STUB_BYTES];
    stub[..12].copy_from_slice(&name);
    stub[12..18].copy_from_slice(&body);
    stub[18..].copy_from_slice(&id.sequence().to_be_bytes()[2..]);
    stub
}
