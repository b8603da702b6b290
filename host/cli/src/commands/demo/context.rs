//! State and operations shared by the demo's concurrent tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use code_index_format::Query;
use parking_lot::{Mutex, MutexGuard};
use quorate_client::{CallRequest, Client, EventStream};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, Payload, TaskId};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::record::Record;

/// Call deadline, long enough for a failover.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// If no task ends for this long, the open tasks count as lost. Twice the lease TTL.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(20);
const FETCH_CONCURRENCY: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct CallCounters {
    pub(crate) calls: AtomicU64,
    pub(crate) failed: AtomicU64,
    in_flight: watch::Sender<u64>,
    /// Replies compared with the scan.
    pub(crate) compared: AtomicU64,
    /// Replies that differed from the scan.
    pub(crate) wrong: AtomicU64,
}

impl CallCounters {
    pub(crate) fn in_flight(&self) -> u64 {
        *self.in_flight.borrow()
    }

    pub(crate) async fn until_in_flight(&self, count: u64) -> anyhow::Result<()> {
        self.in_flight.subscribe().wait_for(|calls| *calls >= count).await?;
        Ok(())
    }
}

/// The large files that were downloaded again at the end.
#[derive(Debug, Default)]
pub(crate) struct ReadBack {
    pub(crate) files: u64,
    /// The files that were missing or had changed.
    pub(crate) wrong: u64,
}

pub(crate) struct Demo {
    pub(crate) client: Client,
    pub(crate) counters: CallCounters,
    /// The number of Byzantine nodes that each task tolerates.
    pub(crate) byzantine: u8,
    record: Mutex<Record>,
    completed_seen: watch::Sender<usize>,
    events_seen: watch::Sender<u64>,
    /// The number of files that the feed may submit.
    gate: watch::Sender<usize>,
    set_status: Mutex<String>,
}

impl Demo {
    pub(crate) fn new(client: Client, byzantine: u8) -> Arc<Self> {
        Arc::new(Self {
            client,
            byzantine,
            counters: CallCounters::default(),
            record: Mutex::default(),
            completed_seen: watch::Sender::new(0),
            events_seen: watch::Sender::new(0),
            gate: watch::Sender::new(0),
            set_status: Mutex::default(),
        })
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }

    pub(crate) fn set_status(&self, text: impl Into<String>) {
        *self.set_status.lock() = text.into();
    }

    pub(crate) fn status(&self) -> String {
        self.set_status.lock().clone()
    }

    pub(crate) fn completions(&self) -> watch::Receiver<usize> {
        self.completed_seen.subscribe()
    }

    /// Allows the feed to submit up to this many files in total.
    pub(crate) fn open_gate(&self, files: usize) {
        self.gate.send_replace(files);
    }

    pub(crate) async fn pass_gate(&self, files: usize) -> anyhow::Result<()> {
        self.gate.subscribe().wait_for(|open| *open >= files).await?;
        Ok(())
    }

    pub(crate) async fn listen(self: Arc<Self>, mut events: EventStream) -> anyhow::Result<()> {
        while let Some(seen) = events.next().await {
            let seen = seen.context("the event stream failed")?;
            let completed_seen = {
                let mut record = self.record();
                record.observe(&seen.kind);
                record.completed_seen()
            };
            self.completed_seen
                .send_if_modified(|last| std::mem::replace(last, completed_seen) != completed_seen);
            self.events_seen.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    /// Waits until `condition` holds. It is checked after each event.
    pub(crate) async fn until(&self, condition: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        let mut events_seen = self.events_seen.subscribe();
        while !condition(self) {
            events_seen.changed().await?;
        }
        Ok(())
    }

    pub(crate) async fn wait_completions(&self, count: usize) -> anyhow::Result<()> {
        let mut completions = self.completions();
        while *completions.borrow_and_update() < count {
            tokio::time::timeout(STALL_TIMEOUT, completions.changed()).await.with_context(
                || format!("stalled: no task completed for {} s", STALL_TIMEOUT.as_secs()),
            )??;
        }
        Ok(())
    }

    /// Fetches the postings in these results, preserving their order.
    pub(crate) async fn postings(&self, results: Vec<Payload>) -> anyhow::Result<Vec<Bytes>> {
        let mut fetched = BTreeMap::new();
        let mut in_flight = JoinSet::new();
        for (index, result) in results.into_iter().enumerate() {
            match result {
                // A dropped completion shows up as an empty result.
                Payload::Inline(bytes) if bytes.is_empty() => {}
                Payload::Inline(bytes) => drop(fetched.insert(index, bytes)),
                Payload::Blob { digest, .. } => {
                    if in_flight.len() >= FETCH_CONCURRENCY {
                        join_one(&mut in_flight, &mut fetched).await?;
                    }
                    let client = self.client.clone();
                    in_flight.spawn(async move { (index, client.get_blob(digest).await) });
                }
            }
        }
        while !in_flight.is_empty() {
            join_one(&mut in_flight, &mut fetched).await?;
        }
        Ok(fetched.into_values().collect())
    }

    /// Downloads the uploaded files that are too large for the log, and compares them with `files`.
    pub(crate) async fn read_back(&self, files: &[Bytes]) -> ReadBack {
        let mut read_back = ReadBack::default();
        for file in files.iter().filter(|file| file.len() > INLINE_BYTES_MAX) {
            let digest = Digest::of(file);
            read_back.files += 1;
            match self.client.get_blob(digest).await {
                Ok(content) if content == *file => continue,
                Ok(_other) => tracing::error!(%digest, "a file was read back with other content"),
                Err(error) => tracing::error!(%digest, %error, "cannot read a file back"),
            }
            read_back.wrong += 1;
        }
        read_back
    }

    pub(crate) async fn store_index(
        &self,
        postings: &[Bytes],
        shards: u32,
    ) -> anyhow::Result<(Vec<Digest>, Vec<Bytes>)> {
        let (shards, _files) = code_index_format::merge(deduplicate(postings)?, shards)?;
        let mut digests = Vec::new();
        let mut stored = Vec::new();
        for shard in shards {
            let shard = Bytes::from(shard);
            let put = self.client.put_blob_in(NAMESPACE_DEFAULT, shard.clone(), None);
            digests.push(put.await?.sha256);
            stored.push(shard);
        }
        Ok((digests, stored))
    }

    pub(crate) async fn search(&self, shards: &[Digest], word: &[u8]) -> Option<Vec<(u32, u64)>> {
        let shards = shards.iter().map(|digest| digest.0).collect();
        let query = Query { shards, words: vec![word.to_vec()] };
        let mut call = CallRequest::new("code-search", query.encode());
        call.deadline = CALL_TIMEOUT;
        call.idempotent = true;
        self.counters.calls.fetch_add(1, Ordering::Relaxed);
        self.counters.in_flight.send_modify(|calls| *calls += 1);
        let reply = self.client.call(&call).await;
        self.counters.in_flight.send_modify(|calls| *calls -= 1);
        let decoded = match reply {
            Ok(reply) => code_index_format::decode_answer(&reply.body).ok(),
            Err(error) => {
                tracing::warn!(%error, "call failed");
                None
            }
        };
        let hits = decoded.and_then(|mut decoded| decoded.pop());
        if hits.is_none() {
            self.counters.failed.fetch_add(1, Ordering::Relaxed);
        }
        hits.map(|hits| hits.iter().map(|hit| (hit.file, hit.count)).collect())
    }

    pub(crate) async fn search_and_compare(
        &self,
        shards: &[Digest],
        word: &[u8],
        expected: &[(u32, u64)],
    ) {
        let Some(found) = self.search(shards, word).await else { return };
        self.counters.compared.fetch_add(1, Ordering::Relaxed);
        if found != expected {
            tracing::error!(word = %String::from_utf8_lossy(word), "wrong search result");
            self.counters.wrong.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Logs the cluster's view of the first few lost tasks, to help diagnosis.
    pub(crate) async fn explain(&self, lost: &[TaskId]) {
        for task in lost.iter().take(3) {
            match self.client.task(*task, quorate_types::service::Consistency::Linearizable).await {
                Ok(read) => tracing::error!(%task, state = %read.task.state, "task lost"),
                Err(error) => tracing::error!(%task, %error, "task lost"),
            }
        }
    }
}

type Fetched = (usize, Result<Bytes, quorate_client::ClientError>);

async fn join_one(
    in_flight: &mut JoinSet<Fetched>,
    fetched: &mut BTreeMap<usize, Bytes>,
) -> anyhow::Result<()> {
    if let Some(joined) = in_flight.join_next().await {
        let (index, bytes) = joined?;
        fetched.insert(index, bytes.context("cannot fetch a result")?);
    }
    Ok(())
}

/// Drops duplicate postings, which the merge would reject. They have already been counted.
fn deduplicate(postings: &[Bytes]) -> anyhow::Result<Vec<&[u8]>> {
    let mut seen = BTreeSet::new();
    let mut unique = Vec::new();
    for bytes in postings {
        let reader = code_index_format::PostingsReader::new(bytes)?;
        let ids: Vec<u32> = reader.files().iter().map(|file| file.id).collect();
        if ids.iter().all(|id| !seen.contains(id)) {
            seen.extend(ids);
            unique.push(bytes.as_ref());
        }
    }
    Ok(unique)
}
