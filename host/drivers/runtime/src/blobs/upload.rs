//! Stores a blob on a majority of the voters.
//!
//! The blob goes to this node's disk and to every reachable server at once. The voters that this
//! node knows may be out of date, or about to change. So once a majority has the blob, the node asks
//! the leader which voter sets count, and acknowledges only if the copies that were durable *before*
//! the question are a majority of each. A [`handover`](super::handover) that begins later finds the
//! blob on one of the old voters, and one that has begun adds the new voters to the answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join;
use futures::stream::FuturesUnordered;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_storage::AGENT_RESERVES;
use quorate_storage::VerifiedBlob;
use quorate_types::doctor::DiskSpace;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Digest, Disk, GroupId, Network, NodeId, RequestError};

use super::frame::{Frame, Precedents};
use super::old_versions::SHORT_AGE_MIN;
use super::peers::has_majority;
use super::{BlobExchange, REQUEST_TIMEOUT, WHOLE_BYTES_MAX, now, to_u64, unavailable};

/// After its first failure, an upload is retried for this long, which outlasts an election.
const RETRY_TIME: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The time for the leader to confirm its leadership and answer.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which an acknowledged upload is remembered. It is far shorter than the time after
/// which an unreferenced blob is collected.
const RECENT_TIME: Duration = Duration::from_secs(600);
/// The time after an upload in which a compaction deletes no blob. Another client may refer to the
/// same content without uploading it, and that reference counts for this upload.
const UPLOAD_HOLD: Duration = Duration::from_secs(10);
/// Limit on the remembered uploads, at about 100 bytes each. A reference to a forgotten one costs
/// another round of offers.
const RECENT_MAX: usize = 4096;

/// The uploads of this node that are in flight or were acknowledged recently.
#[derive(Debug)]
pub(super) struct Uploads<I> {
    /// The content of each blob in flight, with the number of its uploads. Peers pull from here, so
    /// they need not wait for this node's disk.
    in_flight: BTreeMap<Digest, (Bytes, usize)>,
    /// The size of each recent blob, and the time of its latest upload.
    recent: BTreeMap<Digest, (u64, I)>,
    recent_order: VecDeque<(I, Digest)>,
    /// The id of the latest upload. Each process starts at a random number.
    last_id: u64,
}

impl<I> Default for Uploads<I> {
    fn default() -> Self {
        Self {
            in_flight: BTreeMap::new(),
            recent: BTreeMap::new(),
            recent_order: VecDeque::new(),
            last_id: 0,
        }
    }
}

impl<I: Instant> Uploads<I> {
    pub(super) fn content(&self, digest: &Digest) -> Option<Bytes> {
        self.in_flight.get(digest).map(|(content, _uploads)| content.clone())
    }

    pub(super) const fn start_ids(&mut self, random: u64) {
        // The lowest and the highest id are reserved.
        self.last_id = random / 2;
    }

    const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn begin(&mut self, blob: &VerifiedBlob) {
        self.in_flight.entry(blob.digest()).or_insert_with(|| (blob.content().clone(), 0)).1 += 1;
    }

    fn end(&mut self, digest: &Digest) {
        let Some((_content, uploads)) = self.in_flight.get_mut(digest) else { return };
        *uploads -= 1;
        if *uploads == 0 {
            self.in_flight.remove(digest);
        }
    }

    fn remember(&mut self, now: I, blob: &VerifiedBlob) {
        if self.recent.insert(blob.digest(), (blob.size(), now)).is_none() {
            self.recent_order.push_back((now, blob.digest()));
        }
        self.expire(now);
    }

    pub(super) fn forget_recent(&mut self) {
        self.recent.clear();
        self.recent_order.clear();
    }

    /// The size of a recent blob, and the time since its latest upload.
    fn recent(&mut self, now: I, digest: &Digest) -> Option<(u64, Duration)> {
        self.expire(now);
        self.recent.get(digest).map(|(size, at)| (*size, now.saturating_duration_since(*at)))
    }

    fn expire(&mut self, now: I) {
        while let Some((at, oldest)) = self.recent_order.front()
            && (self.recent.len() > RECENT_MAX || now.saturating_duration_since(*at) > RECENT_TIME)
        {
            self.recent.remove(oldest);
            self.recent_order.pop_front();
        }
    }
}

/// Ends an upload in flight, also if its future is dropped.
struct InFlight<'a, RT: AsyncRuntime, D: Disk, W: Network>(&'a BlobExchange<RT, D, W>, Digest);

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for InFlight<'_, RT, D, W> {
    fn drop(&mut self) {
        self.0.lock().uploads.end(&self.1);
    }
}

/// The reason why a node has not stored a blob.
enum StoreFailure {
    /// This node's disk is full.
    Full,
    Other(String),
}

type StoreResult = Result<Option<Precedents>, StoreFailure>;

/// The copies of one upload.
#[derive(Default)]
struct Copies {
    durable: BTreeSet<NodeId>,
    in_flight: BTreeSet<NodeId>,
    failed: BTreeMap<NodeId, StoreFailure>,
    /// The precedents that the nodes in `reporters` have sent.
    precedents: Precedents,
    reporters: BTreeSet<NodeId>,
}

impl Copies {
    /// Notes that a node is asked to store the blob. Returns false if that is unnecessary.
    fn start(&mut self, node: NodeId) -> bool {
        !self.durable.contains(&node) && self.in_flight.insert(node)
    }

    fn finish(&mut self, node: NodeId, result: StoreResult) {
        self.in_flight.remove(&node);
        match result {
            Ok(precedents) => {
                self.durable.insert(node);
                self.failed.remove(&node);
                if let Some(precedents) = precedents {
                    self.reporters.insert(node);
                    self.precedents.merge(precedents);
                }
            }
            Err(failure) => _ = self.failed.insert(node, failure),
        }
    }

    fn is_full(&self, node: NodeId) -> bool {
        matches!(self.failed.get(&node), Some(StoreFailure::Full))
    }

    /// Explains why the copies are no majority of `voters`.
    fn shortfall(&self, voters: &BTreeSet<NodeId>) -> String {
        let cause = |voter: &NodeId| match self.failed.get(voter) {
            Some(StoreFailure::Full) => format!("{voter}: its disk is full"),
            Some(StoreFailure::Other(reason)) => format!("{voter}: {reason}"),
            None => format!("{voter}: not connected"),
        };
        let causes: Vec<_> = voters.difference(&self.durable).map(cause).collect();
        let stored = voters.len() - causes.len();
        format!("stored on only {stored} of {} voters ({})", voters.len(), causes.join("; "))
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Stores a blob on a majority of the voters, and offers it to the other servers.
    pub async fn put(&self, content: Bytes) -> Result<Digest, RequestError> {
        let got = to_u64(content.len());
        let blob = self.0.store.hash(content).await.map_err(|_too_large| {
            RequestError::TooLarge { what: "the blob".to_owned(), got, limit: BLOB_BYTES_MAX }
        })?;

        let hold = self.hold();
        let upload = self.lock().uploads.next_id();
        self.replicate(&blob, Some(upload)).await?;
        hold.end_after(UPLOAD_HOLD);
        Ok(blob.digest())
    }

    /// Like `put`, but fails before this node's disk is full, so that agents cannot exhaust it.
    pub async fn put_for_agent(&self, content: Bytes) -> Result<Digest, RequestError> {
        match self.0.store.check_space_for_agents(to_u64(content.len())).await {
            Ok(()) => self.put(content).await,
            Err(error) if error.is_full() => Err(self.disk_full()),
            Err(error) => Err(RequestError::Unavailable(format!("cannot store a blob: {error}"))),
        }
    }

    /// Like `put_for_agent`, but this node's disk does not matter while a majority has the space.
    /// Otherwise one leader's disk would keep everything in memory, until the shard refuses work.
    pub(crate) async fn put_pack(&self, content: Bytes) -> Result<Digest, RequestError> {
        let size = to_u64(content.len());
        let fits = |disk: DiskSpace| disk.free >= size + AGENT_RESERVES * disk.log_reserve();
        let has_space = self.lock().quorum_space.is_some_and(fits);

        if has_space { self.put(content).await } else { self.put_for_agent(content).await }
    }

    /// Makes sure that a majority of the voters store an existing blob, and returns its size. The
    /// blob's upload may have failed, or be so old that some servers have collected it. The caller
    /// must commit its reference `within` this time.
    pub async fn retain(&self, digest: Digest, within: Duration) -> Result<u64, RequestError> {
        let hold = self.hold();
        let size = self.make_durable(digest).await?;
        hold.end_after(within);
        Ok(size)
    }

    async fn make_durable(&self, digest: Digest) -> Result<u64, RequestError> {
        // Only storing a blob takes it out of the servers' sweeps. A value of a session's state
        // can become an old version, and be swept, before the caller has committed its reference.
        self.unmark_used();
        let is_marked = self.is_marked(&digest);
        let is_version = !is_marked && self.lock().old_versions.contains(&digest);
        let must_store = self.is_sweeping() || is_version;

        // A compaction that went on without this server may have deleted an upload that was used.
        // A worker node has no marks, and relies on the age that any old version must reach.
        let is_worker = self.lock().peers.is_worker(self.0.node);
        let is_safe = |age| {
            if is_worker {
                age < SHORT_AGE_MIN / 2
            } else {
                is_marked || self.is_referenced(&digest)
            }
        };
        let recent = self.lock().uploads.recent(now::<RT>(), &digest);
        if let Some((size, age)) = recent
            && is_safe(age)
            && !must_store
        {
            return Ok(size);
        }

        // Each edit of a worker refers to its layers again, and must not cost a read of them.
        if !must_store
            && self.is_kept_attachment(&digest)
            && let Ok(Some((size, _nothing))) = self.0.store.part(digest, 0, 0).await
        {
            return Ok(size);
        }

        let blob = self.find(digest).await?;
        // The keepers already look after a blob that another record needs.
        if must_store || !self.groups().is_some_and(|groups| groups.views().needs_blob(&digest)) {
            self.replicate(&blob, None).await?;
        }
        Ok(blob.size())
    }

    /// Whether the keepers look after a blob because a container mentions it, and have found no
    /// fault with this server's copy.
    fn is_kept_attachment(&self, digest: &Digest) -> bool {
        let index = self.attachments();
        index.is_in_container(digest)
            && index.views().is_recorded_attachment(digest)
            && !self.lock().corrupt.contains(digest)
    }

    /// Without the id of an `upload`, the servers are likely to have the blob already.
    async fn replicate(
        &self,
        blob: &VerifiedBlob,
        upload: Option<u64>,
    ) -> Result<(), RequestError> {
        let own = self.0.node;
        self.lock().uploads.begin(blob);
        let _in_flight = InFlight(self, blob.digest());

        let store = async |node| (node, self.store_at(node, blob, upload).await);
        let mut stores = FuturesUnordered::new();
        let mut copies = Copies::default();
        let mut sets = vec![self.lock().peers.voters().clone()];
        let mut first_failure = None;
        let mut pause = PAUSE_MIN;
        let result = loop {
            let nodes = self.offered_to().into_iter().chain([own]);
            stores.extend(nodes.filter(|node| copies.start(*node)).map(&store));

            let is_confirmed = loop {
                while self.short_set(&copies, &sets).is_some()
                    && let Some((node, result)) = stores.next().await
                {
                    copies.finish(node, result);
                }
                // No copy is counted while the leader answers.
                let Some(current) = self.voter_sets().await else { break false };
                sets = current;
                if stores.is_empty() || self.short_set(&copies, &sets).is_none() {
                    break true;
                }
            };

            let error = match self.short_set(&copies, &sets) {
                None if is_confirmed => break Ok(()),
                Some(_voters) if copies.is_full(own) => break Err(self.disk_full()),
                Some(voters) if !voters.is_empty() => copies.shortfall(voters),
                None | Some(_) => "no leader has confirmed its copies".to_owned(),
            };
            let since = *first_failure.get_or_insert_with(now::<RT>);
            if now::<RT>().saturating_duration_since(since) >= RETRY_TIME {
                break Err(unavailable(blob.digest(), error));
            }
            RT::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        };

        // The other peers go on by themselves, and pull a large blob from this node's disk.
        while copies.in_flight.contains(&own)
            && let Some((node, result)) = stores.next().await
        {
            copies.finish(node, result);
        }
        if result.is_ok() {
            self.lock().uploads.remember(now::<RT>(), blob);
        }
        if let Some(upload) = upload.filter(|_id| result.is_ok())
            && sets.iter().all(|voters| has_majority(&copies.reporters, voters))
        {
            self.settle_everywhere(blob.digest(), upload, copies.precedents);
        }
        result
    }

    /// Waits for no server, because one that misses the frame only keeps its mark for longer.
    fn settle_everywhere(&self, digest: Digest, upload: u64, precedents: Precedents) {
        for server in self.reachable_servers() {
            self.send(server, &Frame::Settle { digest, upload, precedents: precedents.clone() });
        }
        self.spawn_settle(digest, upload, precedents);
    }

    fn offered_to(&self) -> Vec<NodeId> {
        let mut servers = self.reachable_servers();
        let state = self.lock();
        if state.faults.injected().two_blob_copies {
            servers.retain(|server| state.peers.voters().contains(server));
            servers.truncate(2);
        }
        servers
    }

    /// The first of the sets of which the durable copies are no majority.
    fn short_set<'a>(
        &self,
        copies: &Copies,
        sets: &'a [BTreeSet<NodeId>],
    ) -> Option<&'a BTreeSet<NodeId>> {
        if self.lock().faults.injected().two_blob_copies && copies.durable.len() >= 2 {
            return None;
        }
        sets.iter().find(|voters| !has_majority(&copies.durable, voters))
    }

    async fn store_at(
        &self,
        node: NodeId,
        blob: &VerifiedBlob,
        upload: Option<u64>,
    ) -> StoreResult {
        if node == self.0.node {
            return self.store_here(blob.clone(), upload).await;
        }

        let digest = blob.digest();
        let total = blob.size();
        let is_inline = upload.is_some() && total <= WHOLE_BYTES_MAX;
        let inline = is_inline.then(|| blob.content().clone());
        // The peer's pull takes longer for large blobs; the peer times out each chunk itself.
        let timeout = REQUEST_TIMEOUT * (1 + u32::try_from(total >> 22).unwrap_or(u32::MAX));
        let offer = |id| Frame::Offer { id, digest, total, inline, upload };
        match self.request(node, timeout, offer).await {
            Some(Frame::Stored { precedents, .. }) => Ok(precedents),
            Some(Frame::Refused { reason, .. }) => Err(StoreFailure::Other(reason)),
            Some(_) | None => Err(StoreFailure::Other("no answer".to_owned())),
        }
    }

    /// Runs as a task of its own, so that the write goes on while the upload waits for the leader,
    /// and leaves no temporary file if the client goes away.
    async fn store_here(&self, blob: VerifiedBlob, upload: Option<u64>) -> StoreResult {
        let this = self.clone();
        let storing = RT::spawn(async move {
            let marking = this.mark_upload(blob.digest(), upload);
            let (marked, stored) = join(marking, this.store_local(&blob)).await;
            stored.and(marked)
        });
        match storing.await {
            Ok(Ok(precedents)) => Ok(precedents),
            Ok(Err(error)) if error.is_full() => Err(StoreFailure::Full),
            Ok(Err(error)) => Err(StoreFailure::Other(error.to_string())),
            Err(_stopped) => Err(StoreFailure::Other("it is stopping".to_owned())),
        }
    }

    fn disk_full(&self) -> RequestError {
        let what = format!("the disk of {}", self.0.node);
        RequestError::Busy { what, retry_after_ms: 1_000 }
    }

    /// The voter sets that the leader has at some time after this call, or `None` if no leader
    /// answers. A worker node knows no leader, so it asks a server to ask.
    pub(super) async fn voter_sets(&self) -> Option<Vec<BTreeSet<NodeId>>> {
        let groups = self.groups()?;
        let asked = match groups.get(GroupId::SYSTEM) {
            Some(raft) => raft.status().leader?,
            None => self.next_server()?,
        };
        if asked == self.0.node {
            return self.voter_sets_as_leader().await;
        }

        let response = self.request(asked, VOTERS_TIMEOUT, |id| Frame::GetVoters { id }).await;
        let Frame::Voters { sets, .. } = response? else { return None };
        Some(sets)
    }

    pub(super) async fn voter_sets_as_leader(&self) -> Option<Vec<BTreeSet<NodeId>>> {
        let raft = self.groups()?.get(GroupId::SYSTEM)?.clone();
        RT::timeout(VOTERS_TIMEOUT, raft.read_barrier()).await.ok()?.ok()?;

        // In this order, because a handover ends only after its voters are in the log.
        let planned = self.lock().rounds.planned_voters(now::<RT>());
        let mut sets = raft.voter_sets();
        if sets.is_empty() {
            return None;
        }
        sets.extend(planned);
        Some(sets)
    }

    /// A reachable server, which differs between calls so that a retry avoids a silent one.
    fn next_server(&self) -> Option<NodeId> {
        let servers = self.reachable_servers();
        let turn = self.lock().last_id.checked_rem(to_u64(servers.len()))?;
        servers.get(usize::try_from(turn).ok()?).copied()
    }
}
