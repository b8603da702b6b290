//! Answers the peers' requests, with bounded concurrency.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::{join, join_all};
use openraft_rt::AsyncRuntime;
use quorate_types::limits::{BLOB_BYTES_MAX, BLOB_CHUNK_BYTES};
use quorate_types::{Digest, Disk, Network, NodeId};

use super::frame::{Frame, PROBE, Precedents};
use super::pull::Pulled;
use super::{BlobExchange, WHOLE_BYTES_MAX, now, to_u64};

pub(super) const SERVED_MAX: usize = 64;
/// Limit on queued chunk reads. Each takes at most milliseconds, so the last is still on time.
/// Further requests are dropped, and their senders try another peer.
const QUEUED_MAX: usize = 1024;
/// Limit on the uploads that are being settled. The mark of a further one stays until it expires.
const SETTLES_MAX: usize = 4096;
/// A `Fetched` ends once its blobs have this size, so that a few in flight never fill the lane.
const FETCHED_BYTES: u64 = 512 << 10;
/// A `Listed` ends with the folder in which it reaches this many digests (256 KiB).
const LISTED_DIGESTS: usize = 8192;
/// A `Listed` also ends after this time, so that a slow disk cannot make every request time out.
const LISTED_TIME: Duration = Duration::from_secs(1);
/// The small folders that are listed at once.
const LISTED_AT_ONCE: usize = 16;

/// The kinds of requests that are refused when too many run. Each kind has its own limit, so that
/// two nodes that wait for each other cannot starve each other.
#[derive(Clone, Copy, Debug)]
enum Pool {
    Offers,
    Voters,
    /// Listings and fetches, which only servers may send.
    Copies,
}

/// A request for a chunk.
#[derive(Debug)]
struct ChunkRequest {
    from: NodeId,
    id: u64,
    digest: Digest,
    offset: u64,
}

/// The peers' requests in progress.
#[derive(Debug, Default)]
pub(super) struct Load {
    chunk_reads: usize,
    queued: VecDeque<ChunkRequest>,
    offers: usize,
    voters: usize,
    copies: usize,
    settles: usize,
    /// The blobs that offers are bringing. The keeper does not fetch them a second time.
    arriving: BTreeSet<Digest>,
}

impl Load {
    pub(super) fn is_arriving(&self, digest: &Digest) -> bool {
        self.arriving.contains(digest)
    }

    #[cfg(test)]
    pub(super) const fn chunk_reads(&self) -> usize {
        self.chunk_reads
    }

    /// The number of a pool's requests in progress, and its limit.
    const fn pool(&mut self, pool: Pool) -> (&mut usize, usize) {
        match pool {
            Pool::Offers => (&mut self.offers, 256),
            // These only wait for a round of heartbeats, which they share.
            Pool::Voters => (&mut self.voters, 4096),
            Pool::Copies => (&mut self.copies, 64),
        }
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    pub(super) fn handle(&self, from: NodeId, frame: Frame) {
        let is_server = || self.lock().peers.servers().contains(&from);
        match frame {
            Frame::Part { id, .. }
            | Frame::Absent { id }
            | Frame::Stored { id, .. }
            | Frame::Marked { id, .. }
            | Frame::Compared { id, .. }
            | Frame::Refused { id, .. }
            | Frame::Hello { id }
            | Frame::Voters { id, .. }
            | Frame::Listed { id, .. }
            | Frame::Fetched { id, .. }
            | Frame::Syncing { id, .. }
            | Frame::Compacting { id, .. }
            | Frame::Synced { id, .. } => self.complete(from, id, frame),
            Frame::Get { id, offset: PROBE, .. } => _ = self.send(from, &Frame::Hello { id }),
            Frame::Get { id, digest, offset } => {
                self.serve_chunk(ChunkRequest { from, id, digest, offset });
            }
            Frame::Offer { id, digest, total, inline, upload } => {
                self.spawn(from, id, Pool::Offers, move |this| async move {
                    this.lock().load.arriving.insert(digest);
                    let accepted = this.accept(from, digest, total, inline, upload).await;
                    this.lock().load.arriving.remove(&digest);
                    accepted.map(|precedents| Frame::Stored { id, precedents })
                });
            }
            Frame::Settle { digest, upload, precedents } => {
                self.spawn_settle(digest, upload, precedents)
            }
            Frame::GetVoters { id } => {
                // Only a worker's question is passed on, so that no question goes round in circles.
                let is_passed_on = self.lock().peers.is_worker(from);
                self.spawn(from, id, Pool::Voters, move |this| async move {
                    let sets = match is_passed_on {
                        true => this.voter_sets().await,
                        false => this.voter_sets_as_leader().await,
                    };
                    Ok(Frame::Voters { id, sets: sets.ok_or("no leader answered")? })
                });
            }
            // A digest gives access to its blob, so a restricted worker must not learn any.
            Frame::List { id, .. }
            | Frame::Fetch { id, .. }
            | Frame::Sync { id, .. }
            | Frame::ListMarked { id, .. }
            | Frame::CompareMarks { id, .. }
            | Frame::Compact { id, .. }
                if !is_server() =>
            {
                let reason = "only servers may copy blobs".to_owned();
                self.send(from, &Frame::Refused { id, reason });
            }
            Frame::List { id, folder } => {
                self.spawn(from, id, Pool::Copies, move |this| async move {
                    this.list_from(id, folder).await
                });
            }
            Frame::Fetch { id, digests } => {
                self.spawn(from, id, Pool::Copies, move |this| async move {
                    Ok(this.read_many(id, &digests).await)
                });
            }
            Frame::ListMarked { id, after } => {
                self.spawn(from, id, Pool::Copies, move |this| async move {
                    let uploads =
                        this.marked_after(after).await.ok_or("this server is starting")?;
                    Ok(Frame::Marked { id, uploads })
                });
            }
            Frame::CompareMarks { id, uploads } => {
                self.spawn(from, id, Pool::Copies, move |this| async move {
                    let comparison = this.compare(&uploads).ok_or("this server is starting")?;
                    Ok(Frame::Compared { id, comparison })
                });
            }
            Frame::Compact { id, run, step } => {
                self.spawn(from, id, Pool::Copies, move |this| async move {
                    let status = this.request_step(this.0.node, run, step).await;
                    Ok(Frame::Compacting { id, status: status.ok_or("this node is starting")? })
                });
            }
            Frame::Sync { id, run } => _ = self.send(from, &self.answer_sync(id, run)),
        }
    }

    /// Runs a request as a task, and sends its response or the reason for its refusal.
    fn spawn<F>(&self, from: NodeId, id: u64, pool: Pool, serve: impl FnOnce(Self) -> F)
    where
        F: Future<Output = Result<Frame, String>> + Send + 'static,
    {
        let is_admitted = {
            let load = &mut self.lock().load;
            let (running, limit) = load.pool(pool);
            try_acquire(running, limit)
        };
        if !is_admitted {
            let reason = "too many concurrent blob requests".to_owned();
            self.send(from, &Frame::Refused { id, reason });
            return;
        }

        let this = self.clone();
        let serving = serve(self.clone());
        drop(RT::spawn(async move {
            let response = serving.await.unwrap_or_else(|reason| Frame::Refused { id, reason });
            this.send(from, &response);
            *this.lock().load.pool(pool).0 -= 1;
        }));
    }

    pub(super) fn spawn_settle(&self, digest: Digest, upload: u64, precedents: Precedents) {
        if !try_acquire(&mut self.lock().load.settles, SETTLES_MAX) {
            return;
        }

        let this = self.clone();
        drop(RT::spawn(async move {
            if let Err(error) = this.settle(digest, upload, precedents).await {
                tracing::debug!(%digest, %error, "cannot settle an upload");
            }
            this.lock().load.settles -= 1;
        }));
    }

    fn serve_chunk(&self, request: ChunkRequest) {
        {
            let load = &mut self.lock().load;
            if !try_acquire(&mut load.chunk_reads, SERVED_MAX) {
                if load.queued.len() < QUEUED_MAX {
                    load.queued.push_back(request);
                } else {
                    tracing::warn!(from = %request.from, "dropped a blob read: the queue is full");
                }
                return;
            }
        }

        let this = self.clone();
        drop(RT::spawn(async move {
            let mut next = Some(request);
            while let Some(request) = next {
                let response = this.read_chunk(&request).await;
                this.send(request.from, &response);
                next = this.next_chunk_request();
            }
        }));
    }

    /// Takes the oldest queued read, or releases this task's permit if there is none.
    fn next_chunk_request(&self) -> Option<ChunkRequest> {
        let load = &mut self.lock().load;
        let next = load.queued.pop_front();
        load.chunk_reads -= usize::from(next.is_none());
        next
    }

    async fn read_chunk(&self, &ChunkRequest { id, digest, offset, .. }: &ChunkRequest) -> Frame {
        let uploading = self.lock().uploads.content(&digest);
        if let Some(content) = uploading {
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
            let end = content.len().min(start + BLOB_CHUNK_BYTES);
            let bytes = content.slice(start..end);
            return Frame::Part { id, total: to_u64(content.len()), bytes };
        }

        match self.0.store.part(digest, offset, BLOB_CHUNK_BYTES).await {
            Ok(Some((total, bytes))) => Frame::Part { id, total, bytes },
            Ok(None) if self.is_referenced(&digest) => {
                Frame::Refused { id, reason: "this server's copy is missing".to_owned() }
            }
            Ok(None) => Frame::Absent { id },
            Err(error) => {
                tracing::warn!(%digest, %error, "cannot read a blob");
                self.suspect(digest);
                Frame::Refused { id, reason: error.to_string() }
            }
        }
    }

    async fn accept(
        &self,
        from: NodeId,
        digest: Digest,
        total: u64,
        inline: Option<Bytes>,
        upload: Option<u64>,
    ) -> Result<Option<Precedents>, String> {
        if total > BLOB_BYTES_MAX {
            return Err(format!("{total} bytes; the limit is {BLOB_BYTES_MAX}"));
        }
        if self.lock().peers.is_worker(self.0.node) {
            return Err("a worker node holds no replicas".to_owned());
        }

        // The mark comes first, because the reference may be logged during a long transfer.
        let (marked, stored) =
            join(self.mark_upload(digest, upload), self.receive(from, digest, inline)).await;
        stored.and(marked.map_err(|error| error.to_string()))
    }

    async fn receive(
        &self,
        from: NodeId,
        digest: Digest,
        inline: Option<Bytes>,
    ) -> Result<(), String> {
        let blob = if let Some(content) = inline {
            self.0.store.verify(digest, content).await.map_err(|error| error.to_string())?
        } else if let Ok(Some(own)) = self.read_local(digest).await {
            own
        } else {
            match self.pull(from, digest, &mut BytesMut::new()).await {
                Pulled::Whole(blob) => blob,
                Pulled::Absent { .. } => {
                    return Err("no content matching the digest was received".to_owned());
                }
                Pulled::TimedOut => return Err("the transfer timed out".to_owned()),
            }
        };

        // Even an existing copy is stored again, which syncs its name and postpones its collection.
        self.store_local(&blob).await.map_err(|error| error.to_string())
    }

    async fn list_from(&self, id: u64, first: u8) -> Result<Frame, String> {
        let until = now::<RT>() + LISTED_TIME;
        let mut digests = Vec::new();
        let mut folders = first..=u8::MAX;
        let mut at_once = 1;
        loop {
            let some: Vec<u8> = folders.by_ref().take(at_once).collect();
            let lists = join_all(some.iter().map(|folder| self.list_valid(*folder))).await;
            for (folder, listed) in some.into_iter().zip(lists) {
                let listed = listed.map_err(|error| error.to_string())?;
                // The folders of a server that is still copying differ greatly in size.
                if digests.len() >= LISTED_DIGESTS {
                    return Ok(Frame::Listed { id, digests, next: Some(folder) });
                }
                at_once = (LISTED_DIGESTS / listed.len().max(1)).clamp(1, LISTED_AT_ONCE);
                digests.extend(listed);
            }

            if folders.is_empty() || digests.len() >= LISTED_DIGESTS || now::<RT>() >= until {
                return Ok(Frame::Listed { id, digests, next: folders.next() });
            }
        }
    }

    async fn read_many(&self, id: u64, digests: &[Digest]) -> Frame {
        // Most digests in values may be checksums, which one listing rules out.
        let lacking = self.lacking(&digests.iter().copied().collect()).await;

        let mut found = Vec::new();
        let mut bytes = 0;
        let mut answered = 0;
        for digest in digests {
            if bytes >= FETCHED_BYTES {
                break;
            }
            answered += 1;
            // A large blob is verified too, or a corrupt copy would be offered again and again.
            if !lacking.contains(digest)
                && let Ok(Some(blob)) = self.read_local(*digest).await
            {
                bytes += blob.size();
                let content = (blob.size() <= WHOLE_BYTES_MAX).then(|| blob.content().clone());
                found.push((*digest, content));
            }
        }
        Frame::Fetched { id, answered, found }
    }
}

/// Increments `in_flight` unless it has reached `limit`. Returns whether it did.
fn try_acquire(in_flight: &mut usize, limit: usize) -> bool {
    let available = *in_flight < limit;
    *in_flight += usize::from(available);
    available
}
