//! openraft's state machine, built on the applier and the snapshot store.
//!
//! A snapshot is taken from a cheap frozen copy, written and synced off the apply path, and read
//! back when a follower needs it. An older snapshot never overwrites a newer one on disk.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use openraft_rt::{AsyncRuntime, Instant, Mutex as _};
use quorate_ledger::Ledger;
use quorate_storage::{SnapshotError, Snapshots};
use quorate_types::{Disk, GroupId, Index, Term};

use crate::apply::{Applier, FrozenState};
use crate::compaction::SnapshotThrottle;
use crate::log::record;
use crate::snapshot::SnapshotBody;
use crate::snapshot::decode::Decoder;
use crate::snapshot::send::{ActiveSends, BodyFile, OutgoingBody};
use crate::types::{
    Entry, Framed, LogId, Snapshot, SnapshotMeta, StoredMembership, Tc, index_or_none, log_id,
    term_of,
};

/// Maximum entries published as one view. openraft passes all committed
/// entries at once, which after a restart may be the whole log.
const BATCH_MAX: usize = 1_024;

/// Retry interval for a snapshot write on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Interval at which a new snapshot checks whether an older one is still being sent.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The group's snapshots, one writer at a time.
pub(crate) struct SnapshotStore<RT: AsyncRuntime, D: Disk> {
    group: GroupId,
    snapshots: Snapshots<D>,
    newest: RT::Mutex<Index>,
    pub(crate) sends: Arc<ActiveSends>,
    pub(crate) throttle: parking_lot::Mutex<SnapshotThrottle>,
    pub(crate) origin: RT::Instant,
}

impl<RT: AsyncRuntime, D: Disk> SnapshotStore<RT, D> {
    pub(crate) fn new(group: GroupId, snapshots: Snapshots<D>) -> Self {
        let (newest, origin) = (RT::Mutex::new(Index(0)), <RT::Instant as Instant>::now());
        Self {
            group,
            snapshots,
            newest,
            sends: Arc::default(),
            throttle: parking_lot::Mutex::default(),
            origin,
        }
    }

    /// Opens the latest snapshot for a follower.
    async fn open_latest(&self) -> io::Result<Option<Snapshot>> {
        let sending = self.sends.start();
        let latest = self.snapshots.open_latest(self.group).await.map_err(io::Error::other)?;
        let Some((meta, reader)) = latest else { return Ok(None) };

        let body = OutgoingBody::open(reader, sending).await.map_err(io::Error::other)?;
        Ok(Some(Snapshot { meta: decode_meta(&meta)?, snapshot: SnapshotBody::Outgoing(body) }))
    }

    async fn write(
        &self,
        meta: &SnapshotMeta,
        ledger: Arc<Ledger>,
        wanted: impl Fn() -> bool + Send,
    ) -> io::Result<()> {
        let parts = run_blocking::<RT, _>(move || ledger.snapshot_parts()).await?;
        self.write_parts(meta, (parts.total_bytes(), parts), wanted).await
    }

    /// Stores the snapshot as the latest. On a full disk, retries while it is `wanted`, because a
    /// snapshot frees log space and a failure would stop the group.
    async fn write_parts(
        &self,
        meta: &SnapshotMeta,
        (bytes, parts): (usize, impl Parts),
        wanted: impl Fn() -> bool + Send,
    ) -> io::Result<()> {
        let mut newest = self.newest.lock().await;
        let index = index_or_none(meta.last_log_id.as_ref());
        if index < *newest {
            return Ok(());
        }
        let term = meta.last_log_id.as_ref().map_or(Term(0), term_of);
        let membership = record::encode_membership(&meta.last_membership);
        let stored = quorate_storage::SnapshotMeta { index, term, membership };
        while let Err(error) = self.try_write(&stored, bytes, parts.clone()).await? {
            if !error.is_full() || !wanted() {
                return Err(io::Error::other(error));
            }
            tracing::warn!(group = %self.group, %error, "the disk is full; retrying the snapshot");
            RT::sleep(RETRY_AFTER).await;
        }
        *newest = index;
        self.throttle.lock().set_snapshot_bytes(bytes);
        Ok(())
    }

    /// The outer error means that the runtime has stopped.
    async fn try_write(
        &self,
        meta: &quorate_storage::SnapshotMeta,
        bytes: usize,
        mut parts: impl Parts,
    ) -> io::Result<Result<(), SnapshotError>> {
        let mut writer = match self.snapshots.start_write(self.group, meta, bytes).await {
            Ok(Some(writer)) => writer,
            other => return Ok(other.map(drop)),
        };
        loop {
            let encode_next = move || {
                let mut rest = parts.clone();
                rest.next().map(|part| (part, rest))
            };
            let Some((part, rest)) = run_blocking::<RT, _>(encode_next).await? else {
                return Ok(writer.finish().await);
            };
            if let Err(error) = writer.append(&part).await {
                return Ok(Err(error));
            }
            parts = rest;
        }
    }
}

/// The body of a snapshot, in parts that may take long to produce.
trait Parts: Iterator<Item = Bytes> + Clone + Send + Sync + 'static {}

impl<T: Iterator<Item = Bytes> + Clone + Send + Sync + 'static> Parts for T {}

/// Runs `work` on a blocking thread, since processing a large state takes seconds and must not
/// delay heartbeats. The simulated runtime has no threads and runs it inline.
pub async fn run_blocking<RT: AsyncRuntime, T: Send + 'static>(
    work: impl Fn() -> T + Clone + Send + 'static,
) -> io::Result<T> {
    match RT::spawn_blocking(work.clone()).await {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(work()),
        done => done,
    }
}

fn decode_meta(meta: &quorate_storage::SnapshotMeta) -> io::Result<SnapshotMeta> {
    let last_membership = record::decode_membership(&meta.membership).map_err(io::Error::other)?;
    Ok(SnapshotMeta { last_log_id: log_id(meta.index, meta.term), last_membership })
}

/// Injected bug: shifts the leader's timestamps by this node's own clock.
fn restamp(entries: &mut [Entry], since: Duration) {
    for entry in entries {
        if let EntryPayload::Normal(command) = &entry.payload
            && let Some((head, rest)) = command.entry().split_first_chunk::<4>()
            && let Some((at, body)) = rest.split_first_chunk::<8>()
        {
            let by_us = u64::try_from(since.as_micros()).unwrap_or(0);
            let at = u64::from_be_bytes(*at).saturating_add(by_us);
            let stamped = [head.as_slice(), &at.to_be_bytes(), body].concat();
            entry.payload = EntryPayload::Normal(Framed::command(&stamped));
        }
    }
}

pub(crate) struct StateMachine<RT: AsyncRuntime, D: Disk> {
    applier: Arc<Applier>,
    store: Arc<SnapshotStore<RT, D>>,
    generation: u64,
    /// Dropped with this instance, which cancels its pending snapshots.
    alive: Arc<()>,
    origin: RT::Instant,
}

impl<RT: AsyncRuntime, D: Disk> StateMachine<RT, D> {
    /// Fences the state machines of all earlier instances.
    pub(crate) fn new(applier: Arc<Applier>, store: Arc<SnapshotStore<RT, D>>) -> Self {
        let generation = applier.next_generation();
        let origin = <RT::Instant as Instant>::now();
        Self { applier, store, generation, alive: Arc::default(), origin }
    }

    /// Restores the latest snapshot on disk at startup. Only one part of it is in memory at a time.
    pub(crate) async fn restore(&self) -> io::Result<()> {
        let latest = self.store.snapshots.open_latest(self.store.group).await;
        let Some((meta, mut reader)) = latest.map_err(io::Error::other)? else { return Ok(()) };
        let meta = decode_meta(&meta)?;
        *self.store.newest.lock().await = index_or_none(meta.last_log_id.as_ref());
        let bytes = reader.remaining();
        self.store.throttle.lock().set_snapshot_bytes(bytes);

        let ledger = self.decode(&mut reader, bytes).await?;
        self.applier.install(self.generation, &meta, *ledger)
    }

    async fn decode(&self, file: &mut dyn BodyFile, bytes: usize) -> io::Result<Box<Ledger>> {
        let decoder = Decoder::new(&self.applier.empty_ledger());
        let mut offset = 0;
        while offset < bytes {
            let part = file.read_part(offset).await.map_err(io::Error::other)?;
            offset += part.len();
            decoder.enqueue(part);

            let decoder = Arc::clone(&decoder);
            run_blocking::<RT, _>(move || decoder.decode_pending()).await?;
        }
        decoder.finish().map_err(io::Error::other)
    }
}

impl<RT: AsyncRuntime, D: Disk> RaftStateMachine<Tc<RT>> for StateMachine<RT, D> {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = Builder<RT, D>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.applier.applied())
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Tc<RT>>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(BATCH_MAX);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.into_iter().collect::<Result<Vec<_>, io::Error>>()?;
            let (mut entries, responders): (Vec<_>, Vec<_>) = chunk.into_iter().unzip();
            if self.applier.restamps() {
                restamp(&mut entries, <RT::Instant as Instant>::now() - self.origin);
            }
            let batch = self.applier.apply(self.generation, entries).await?;
            // The view is already published, so a proposer can read its own write.
            for (responder, outcome) in responders.into_iter().zip(batch.outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
            }
            batch.failure.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<RT, D>> {
        if !force && self.store.sends.blocks_new_snapshots() {
            return None;
        }
        // openraft discards the body of a routine snapshot.
        Some(Builder { returns_body: force, ..self.get_snapshot_builder().await })
    }

    async fn get_snapshot_builder(&mut self) -> Builder<RT, D> {
        let (frozen, store) = (self.applier.freeze(), Arc::clone(&self.store));
        Builder { frozen, store, wanted: Arc::downgrade(&self.alive), returns_body: true }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBody,
    ) -> Result<(), io::Error> {
        let ledger = match snapshot {
            SnapshotBody::Received(decoded) => decoded.map_err(io::Error::other)?,
            // openraft's contract lets a snapshot pass between state machines without a network.
            SnapshotBody::Outgoing(mut body) => self.decode(&mut *body.file, body.bytes).await?,
            SnapshotBody::Stored => return Err(io::Error::other("the snapshot has no body")),
        };

        self.store.write(meta, Arc::from(ledger.clone()), || true).await?;
        self.applier.install(self.generation, meta, *ledger)
    }

    /// Opens the snapshot for a follower; the transfer counts as in flight until the body is
    /// dropped. An unreadable snapshot is rebuilt from the current state.
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        match self.store.open_latest().await {
            Ok(latest) => Ok(latest),
            Err(error) => {
                tracing::error!(group = %self.store.group, %error, "snapshot is unreadable; rebuilding it");
                // Applies are blocked meanwhile, so the build must wait neither for this transfer
                // nor for disk space. On a full disk the node stops instead.
                let mut builder = self.get_snapshot_builder().await;
                builder.wanted = Weak::new();
                builder.build_snapshot().await.map(Some)
            }
        }
    }
}

pub(crate) struct Builder<RT: AsyncRuntime, D: Disk> {
    frozen: FrozenState,
    store: Arc<SnapshotStore<RT, D>>,
    wanted: Weak<()>,
    /// Whether the snapshot is opened for sending, rather than only written.
    returns_body: bool,
}

impl<RT: AsyncRuntime, D: Disk> RaftSnapshotBuilder<Tc<RT>> for Builder<RT, D> {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let ledger = Arc::new(self.frozen.ledger.clone());
        let meta = self.frozen.meta.clone();
        let is_wanted = || self.wanted.strong_count() > 0;
        self.store.write(&meta, ledger, is_wanted).await?;

        // openraft purges the log when this returns, so wait for transfers of older snapshots.
        // A build that returns its body replaces a snapshot that the caller itself may still hold.
        let must_wait = self.store.sends.supersede();
        while !self.returns_body && must_wait() && is_wanted() {
            RT::sleep(POLL_INTERVAL).await;
        }

        if self.returns_body {
            let latest = self.store.open_latest().await?;
            return latest.ok_or_else(|| io::Error::other("the new snapshot has disappeared"));
        }
        Ok(Snapshot { meta, snapshot: SnapshotBody::Stored })
    }
}

#[cfg(test)]
mod tests;
