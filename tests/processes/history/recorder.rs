//! A key-value workload that records every call and return.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_client::{ClientError, StreamSession};
use quorate_types::Time;
use quorate_types::history::{Completion, History, Invocation};
use quorate_types::kv::{Expect, Op, OpResult};
use quorate_types::problem::ProblemKind;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use tokio::task::JoinSet;

use super::caller::Caller;
use super::meter::Meter;

const NAMESPACE: &str = "default";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Clients, each with a connection of its own.
    pub(crate) clients: u32,
    /// The size of the active key set.
    pub(crate) keys: u64,
    /// The rotation interval of the key set. Unknown outcomes make long histories slow to check.
    pub(crate) rotation: Duration,
    pub(crate) deletes: bool,
    /// Seeds the choice of operations.
    pub(crate) seed: u64,
}

/// A client's transport.
#[derive(Debug)]
pub(crate) enum Transport {
    /// The native stream, which retries with deduplication.
    Stream(StreamSession),
    Http(Caller),
}

/// The history that running clients append to.
#[derive(Debug)]
pub(crate) struct Recorder {
    history: Mutex<History>,
    pub(crate) started_at: Instant,
    /// Acknowledged puts so far.
    pub(crate) puts: AtomicU64,
    meter: Arc<Meter>,
    stopped: AtomicBool,
}

impl Recorder {
    pub(crate) fn new(meter: Arc<Meter>) -> Arc<Self> {
        let (history, stopped) = (Mutex::default(), AtomicBool::new(false));
        Arc::new(Self {
            history,
            started_at: Instant::now(),
            puts: AtomicU64::new(0),
            meter,
            stopped,
        })
    }

    pub(crate) fn start(self: &Arc<Self>, transports: Vec<Transport>, load: Load) -> JoinSet<()> {
        assert_eq!(transports.len(), usize::try_from(load.clients).expect("in range"));
        (0..)
            .zip(transports)
            .map(|(number, transport)| one_client(transport, Arc::clone(self), load, number))
            .collect()
    }

    /// Waits for each client's last operation, and returns the history.
    pub(crate) async fn stop(&self, mut running: JoinSet<()>) -> History {
        self.stopped.store(true, Ordering::Relaxed);
        while let Some(ended) = running.join_next().await {
            ended.expect("no panic");
        }
        self.with(|history, _now| std::mem::take(history))
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started_at.elapsed()
    }

    fn with<T>(&self, act: impl FnOnce(&mut History, Time) -> T) -> T {
        let mut history = self.history.lock();
        // Read the clock under the lock, so that the history is sorted by time.
        act(&mut history, self.now())
    }
}

async fn one_client(mut transport: Transport, recorder: Arc<Recorder>, load: Load, number: u32) {
    let mut rng = Rng::new(load.seed ^ u64::from(number) << 32);
    let mut name = number;
    let mut versions = BTreeMap::new();
    let (mut nth, mut rotation) = (0_u64, 0);
    while !recorder.stopped.load(Ordering::Relaxed) {
        nth += 1;
        let now = recorder.started_at.elapsed().as_millis() / load.rotation.as_millis().max(1);
        if now != rotation {
            rotation = now;
            versions.clear();
        }
        let key = format!("app/{rotation}.{}", rng.below(load.keys));
        let value = format!("{number}.{nth}");
        let requested = match rng.below(20) {
            0..8 => Invocation::Get,
            8..15 => Invocation::Put(value),
            15..19 => {
                Invocation::PutIf { version: versions.get(&key).copied().unwrap_or(0), value }
            }
            _rest if load.deletes => Invocation::Delete,
            _rest => Invocation::Get,
        };
        let index =
            recorder.with(|history, now| history.invoke(name, &key, requested.clone(), now));
        let end = match &mut transport {
            Transport::Stream(link) => send(link, &key, requested).await,
            Transport::Http(caller) => caller.send(&key, &requested).await,
        };
        match &end {
            Completion::Found(found) => {
                versions.insert(key, found.as_ref().map_or(0, |(_value, version)| *version));
            }
            Completion::Put(version) => {
                versions.insert(key, *version);
                recorder.puts.fetch_add(1, Ordering::Relaxed);
            }
            // The operation may overlap later ones, so continue as a new logical client.
            Completion::Unknown => name += load.clients,
            Completion::Mismatch | Completion::Deleted(_) | Completion::Failed => {}
        }
        let served = !matches!(end, Completion::Unknown | Completion::Failed);
        recorder.with(|history, now| history.complete(index, end, now));
        recorder.meter.served(u64::from(served));
    }
}

async fn send(link: &StreamSession, key: &str, requested: Invocation) -> Completion {
    let put = |value: String, expect| Op::Put {
        key: key.to_owned(),
        value: value.as_str().into(),
        lease: None,
        expect,
    };
    let op = match requested {
        Invocation::Get => {
            let read = link.get(NAMESPACE, key, Consistency::Linearizable).await;
            // A failed read has no effect.
            return read.map_or(Completion::Failed, |(record, _as_of)| {
                Completion::Found(record.map(|record| {
                    (String::from_utf8_lossy(&record.value.0).into_owned(), record.version)
                }))
            });
        }
        Invocation::Put(value) => put(value, None),
        Invocation::PutIf { version, value } => put(value, Some(Expect::Version(version))),
        Invocation::Delete => Op::Delete { key: key.to_owned(), expect: None },
    };
    match link.op(NAMESPACE, op).await {
        Ok(OpResult::Put { version, .. }) => Completion::Put(version),
        Ok(OpResult::Deleted { count, .. }) => Completion::Deleted(count > 0),
        Ok(OpResult::Got(_)) => unreachable!("reads go beside the log"),
        Err(error) => of_error(&error),
    }
}

fn of_error(error: &ClientError) -> Completion {
    match error.kind() {
        Some(ProblemKind::Conflict) => Completion::Mismatch,
        Some(ProblemKind::Busy | ProblemKind::Invalid | ProblemKind::TooLarge) => {
            Completion::Failed
        }
        Some(_) | None => Completion::Unknown,
    }
}
