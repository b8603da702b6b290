//! Keeps a valid copy of every referenced blob on this server, so that one survivor has them all.
//!
//! Each step checks the references that the log has added, and fetches the blobs that no upload has
//! brought. A *scan* checks all references in the same way: at the start, after a server has
//! connected, and periodically. That is also how a cluster heals after an upgrade. `scrub` finds
//! corrupt copies, and `records` tells the log which digests in values are blobs. The keeper also runs
//! the syncs of a [`handover`](super::handover).

mod records;
mod scrub;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant, Select2};
use quorate_kernel::io::Input;
use quorate_ledger::{AttachmentIndex, Views};
use quorate_storage::BlobError;
use quorate_types::doctor::BlobFacts;
use quorate_types::{Digest, Disk, Network, NodeId};

use self::records::Unrecorded;
use self::scrub::Scrub;
use super::copy::{BATCH_DIGESTS, CopyError};
use super::frame::SyncReport;
use super::peers::has_majority;
use super::{BlobExchange, now, to_u64};
use crate::groups::Groups;
use crate::parts::Parts;
use crate::queue::Queue;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// The bounds of the pause between two scans, and between two retries of the missing blobs.
const SCAN_PAUSES: RangeInclusive<Duration> = Duration::from_secs(20)..=Duration::from_secs(3600);
const RETRY_PAUSES: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(30);
/// The unreadable packs that are reported, so that the report fits a frame.
const REPORTED_PACKS_MAX: usize = 100;
const EXAMPLES_MAX: usize = 10;
/// After this time, a sync is reported as a copy even while it only compares listings. That keeps
/// the operator's command waiting.
const SLOW_SYNC: Duration = Duration::from_secs(3);
/// The mentions that are looked up one by one. Most may be checksums, so with more than these, a
/// scan lists the servers' blobs instead.
const MENTIONS_MAX: usize = 256;

/// The outcome of asking the peers for some blobs.
#[derive(Default)]
struct Fetch {
    /// The servers that have answered for every blob.
    answered: BTreeSet<NodeId>,
    /// The failure of this server's store that ended the fetch.
    error: Option<BlobError>,
}

struct Keeper<RT: AsyncRuntime, D: Disk, W: Network> {
    blobs: BlobExchange<RT, D, W>,
    groups: Groups<RT, D>,
    inputs: Queue<Input>,
    /// The state whose references have been checked.
    seen: Views,
    seen_attachments: Arc<AttachmentIndex>,
    /// The blobs that records need, and that this server lacks.
    missing: BTreeSet<Digest>,
    /// The missing blobs that every server has answered for.
    lost: BTreeSet<Digest>,
    /// The digests in values that may be checksums, and that a reachable peer has yet to answer for.
    doubtful: BTreeSet<Digest>,
    /// Whether one of those has turned out to be a blob, or could not be stored, in the last fetch.
    /// The others are then reported as missing, or a copy after an upgrade would go unnoticed.
    has_doubtful_blobs: bool,
    /// The referenced blobs that an upload was still bringing in the last step.
    arriving: BTreeSet<Digest>,
    unrecorded: Unrecorded,
    /// The peers' changes that the last scan knew.
    peer_changes: u64,
    /// The time of the next periodic scan, and the earliest time of one that a change causes.
    scan_at: RT::Instant,
    scan_from: RT::Instant,
    retry_at: RT::Instant,
    /// The time from which the running sync is reported as a copy.
    sync_slow_at: Option<RT::Instant>,
    /// Whether the last sync has read too few servers. Repeating it is no progress.
    has_failed_sync: bool,
    scrub: Scrub<RT::Instant>,
    lacks_space: bool,
    reported: Option<BlobFacts>,
    reported_packs: Vec<Digest>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Keeper<RT, D, W> {
    async fn step(&mut self) {
        let must_sync = self.blobs.lock().runs.start();
        if must_sync {
            self.blobs.lock().syncs_begun += 1;
            self.sync_slow_at = (!self.has_failed_sync).then(|| now::<RT>() + SLOW_SYNC);
            let report = self.sync().await;
            self.sync_slow_at = None;
            self.has_failed_sync =
                self.blobs.reachable_servers().iter().any(|it| !report.sources.contains(it))
                    || !has_majority(&report.sources, self.blobs.lock().peers.voters());

            self.blobs.lock().syncs_ended += 1;
            self.blobs.lock().runs.finish(report);
        } else if self.is_scan_due() {
            self.scan().await;
        } else {
            self.follow_log().await;
        }

        self.unrecorded.record(&self.blobs, &self.groups, &self.inputs).await;
        self.report(0);
        self.report_packs();
        self.scrub.step(&self.blobs).await;
    }

    fn is_sync_slow(&self) -> bool {
        self.sync_slow_at.is_some_and(|at| now::<RT>() >= at)
    }

    fn is_scan_due(&self) -> bool {
        let has_news = self.blobs.lock().peers.changes() != self.peer_changes;
        now::<RT>() >= if has_news { self.scan_from } else { self.scan_at }
    }

    /// Checks every reference, and fetches what is missing.
    async fn scan(&mut self) -> Fetch {
        self.peer_changes = self.blobs.lock().peers.changes();
        self.seen = self.groups.views();
        self.seen_attachments = self.blobs.attachments();
        self.arriving.clear();

        // This can wait for a silent peer, which must not put the next scan off.
        let index = Arc::clone(&self.seen_attachments);
        let is_listed = index.mentions().nth(MENTIONS_MAX).is_some();
        let attachments =
            if is_listed { self.listed_attachments().await } else { index.mentions().collect() };
        let started = now::<RT>();
        let mut wanted = self.check(attachments).await;
        self.has_doubtful_blobs |= is_listed && !wanted.is_empty();
        for folder in 0..=u8::MAX {
            let range = folder_range(folder);
            let referenced = self.seen.ledgers().flat_map(|it| it.references_in(&range)).collect();
            wanted.extend(self.check(referenced).await);
        }
        self.missing.retain(|blob| wanted.contains(blob));
        self.doubtful.retain(|digest| wanted.contains(digest));
        let took = now::<RT>().saturating_duration_since(started);

        // An operator who waits for a clean `doctor` must see the blobs that are still to come.
        self.report(self.missing.len());
        let fetch = self.fetch(wanted).await;

        // With many references, scans take about a hundredth of the time.
        self.scan_at = now::<RT>() + clamp(took * 100, &SCAN_PAUSES);
        self.scan_from = now::<RT>() + took * 10;
        fetch
    }

    /// The mentioned digests for which a reachable server has a blob.
    async fn listed_attachments(&self) -> BTreeSet<Digest> {
        let (mut blobs, _answered) = self.blobs.list_reachable().await;
        blobs.retain(|blob| self.seen_attachments.refers_to(blob));
        blobs
    }

    /// Checks the references that are new since the last step, and retries the missing blobs.
    async fn follow_log(&mut self) {
        let views = self.groups.views();
        let mut due = std::mem::take(&mut self.arriving);
        for (now, then) in views.ledgers().zip(self.seen.ledgers()) {
            if !Arc::ptr_eq(now, then) {
                due.extend(now.references_since(then));
            }
        }
        let is_raised = views.system().feature_level() != self.seen.system().feature_level();
        self.seen = views;

        let attachments = self.blobs.attachments();
        let mentions = attachments.mentions_since(&self.seen_attachments);
        let mentions: Vec<Digest> = mentions.take(MENTIONS_MAX + 1).collect();
        // A scan finds the blobs among the further mentions, and those that only now can be recorded.
        if mentions.len() > MENTIONS_MAX || (is_raised && attachments.mentions().next().is_some()) {
            self.scan_at = self.scan_at.min(self.scan_from);
            self.blobs.wake_keeper();
        }
        due.extend(mentions);
        self.seen_attachments = attachments;

        let suspects = std::mem::take(&mut self.blobs.lock().suspects);
        for suspect in suspects {
            scrub::verify(&self.blobs, suspect).await;
            due.insert(suspect);
        }
        let started = now::<RT>();
        let is_retry = started >= self.retry_at;
        if is_retry {
            due.extend(self.missing.iter().chain(&self.doubtful));
        }

        let wanted = self.check(due).await;
        if !wanted.is_empty() {
            self.fetch(wanted).await;
        }
        self.lacks_space &= !(self.missing.is_empty() && self.doubtful.is_empty());
        if is_retry {
            let took = now::<RT>().saturating_duration_since(started);
            self.retry_at = now::<RT>() + clamp(took * 10, &RETRY_PAUSES);
        }
    }

    /// Looks for the blobs in the store, and returns those that must be fetched.
    async fn check(&mut self, mut digests: BTreeSet<Digest>) -> BTreeSet<Digest> {
        for digest in &digests {
            self.missing.remove(digest);
            self.doubtful.remove(digest);
        }
        digests.retain(|digest| {
            self.seen.refers_to(digest) || self.seen_attachments.is_in_container(digest)
        });
        // Before the store is read, or a blob that arrives in between would count as missing.
        let is_arriving = |digest: &Digest| self.blobs.lock().load.is_arriving(digest);
        let arriving: BTreeSet<Digest> = digests.iter().copied().filter(is_arriving).collect();
        let mut lacking = self.blobs.lacking(&digests).await;

        for digest in digests {
            if !lacking.contains(&digest) {
                self.on_stored(digest);
            } else if arriving.contains(&digest) {
                lacking.remove(&digest);
                self.arriving.insert(digest);
            } else if self.is_known_blob(&digest) {
                self.missing.insert(digest);
            } else {
                self.doubtful.insert(digest);
            }
        }
        lacking
    }

    /// Whether a referenced digest is certainly no checksum.
    fn is_known_blob(&self, digest: &Digest) -> bool {
        self.seen.needs_blob(digest)
            || self.seen.is_recorded_attachment(digest)
            || self.blobs.lock().corrupt.contains(digest)
    }

    fn on_stored(&mut self, blob: Digest) {
        self.missing.remove(&blob);
        self.doubtful.remove(&blob);
        self.lost.remove(&blob);
        self.unrecorded.on_stored(blob, &self.seen, &self.seen_attachments);
    }

    /// Asks one peer after another for the blobs, and decides what to do about those that none has.
    async fn fetch(&mut self, mut wanted: BTreeSet<Digest>) -> Fetch {
        let peers = self.blobs.peers_for(wanted.first().copied().unwrap_or_default());
        let mut fetch = Fetch { answered: [self.blobs.0.node].into(), ..Fetch::default() };
        for peer in &peers {
            match self.copy(*peer, &mut wanted).await {
                Ok(()) => _ = fetch.answered.insert(*peer),
                Err(CopyError::Silent) => {}
                Err(CopyError::Store(error)) => {
                    fetch.error = Some(error);
                    break;
                }
            }
        }

        let lacks_space = fetch.error.as_ref().is_some_and(BlobError::is_full);
        if let Some(error) = fetch.error.as_ref().filter(|_error| !self.lacks_space) {
            tracing::warn!(%error, "cannot store copies of the cluster's blobs");
        }
        self.lacks_space = lacks_space;

        self.has_doubtful_blobs = lacks_space;
        if self.blobs.lock().peers.servers().is_subset(&fetch.answered) {
            self.on_lost(&wanted);
        }

        // A server that connects later causes a scan, which asks for the digests again.
        if peers.iter().all(|peer| fetch.answered.contains(peer)) {
            self.doubtful.retain(|digest| !wanted.contains(digest));
        }
        fetch
    }

    fn on_lost(&mut self, nowhere: &BTreeSet<Digest>) {
        let is_new = |blob: &&Digest| self.missing.contains(blob) && !self.lost.contains(blob);
        let new: Vec<Digest> = nowhere.iter().filter(is_new).copied().collect();
        if let Some(first) = new.first() {
            tracing::warn!(count = new.len(), %first, "no server has a valid copy of some blobs");
        }
        self.lost.extend(new);
    }

    /// Copies the blobs that a peer has, and removes them from `wanted`.
    async fn copy(&mut self, peer: NodeId, wanted: &mut BTreeSet<Digest>) -> Result<(), CopyError> {
        // A blob that is fetched at once was never missing to an observer.
        let slow_at = now::<RT>() + STEP_INTERVAL;
        let blobs = self.blobs.clone();
        let digests: Vec<Digest> = wanted.iter().copied().collect();
        let mut left = digests.len();
        for batch in digests.chunks(BATCH_DIGESTS) {
            self.blobs.lock().runs.set_left(to_u64(left));
            let copied = blobs.copy_reporting(peer, batch, slow_at, || self.report(left)).await;
            self.blobs.lock().runs.set_left(0);
            for blob in copied? {
                wanted.remove(&blob);
                self.has_doubtful_blobs |= self.doubtful.contains(&blob);
                self.on_stored(blob);
            }
            left -= batch.len();
        }
        Ok(())
    }

    /// Copies every blob of every reachable server, referenced or not.
    async fn sync(&mut self) -> SyncReport {
        let failed = |error: BlobError| SyncReport {
            error: Some(error.to_string()),
            ..SyncReport::default()
        };

        // For each peer that has been read, its blobs that did not arrive.
        let mut listed = Vec::new();
        for peer in self.blobs.reachable_servers() {
            if self.is_sync_slow() {
                self.report(0);
            }
            match self.blobs.copy_marks(peer).await {
                Ok(true) => {}
                Ok(false) => continue,
                Err(error) => return failed(error),
            }
            let Ok(mut lacking) = self.blobs.lacking_of(peer).await else { continue };
            match self.copy(peer, &mut lacking).await {
                Ok(()) => listed.push((peer, lacking)),
                Err(CopyError::Silent) => {}
                Err(CopyError::Store(error)) => {
                    self.lacks_space = error.is_full();
                    return failed(error);
                }
            }
        }

        if let Some(error) = self.scan().await.error {
            return failed(error);
        }
        let mut sources = BTreeSet::from([self.blobs.0.node]);
        for (peer, undelivered) in listed {
            // A compaction may have deleted them. A new sync would only meet its next deletions.
            if self.blobs.has_or_peer_lacks(peer, &undelivered).await {
                sources.insert(peer);
            }
        }

        if let Err(error) = self.blobs.sync_all_folders().await {
            return failed(error);
        }

        let unavailable = to_u64(self.missing.difference(&self.lost).count());
        SyncReport { sources, unavailable, error: None }
    }

    /// Gives the kernel the facts, if they have changed. `copying` blobs are about to be copied.
    fn report(&mut self, copying: usize) {
        self.lost.retain(|blob| self.missing.contains(blob));
        let examples = self.lost.iter().chain(self.missing.difference(&self.lost));
        let doubtful = if self.has_doubtful_blobs { self.doubtful.len() } else { 0 };
        let facts = BlobFacts {
            missing: to_u64(self.missing.len() + doubtful),
            lost: to_u64(self.lost.len()),
            examples: examples.copied().take(EXAMPLES_MAX).collect(),
            copying: to_u64(copying).max(self.is_sync_slow().into()),
            lacks_space: self.lacks_space,
        };

        if self.reported.as_ref() != Some(&facts) {
            self.reported = Some(facts.clone());
            self.inputs.push_always(Input::BlobFacts(Box::new(facts)));
        }
    }

    fn report_packs(&mut self) {
        let mut packs = Vec::new();
        if !self.missing.is_empty() {
            let all = self.seen.shards().flat_map(|shard| shard.packs());
            packs.extend(all.filter(|pack| self.missing.contains(pack)).take(REPORTED_PACKS_MAX));
        }

        if packs != self.reported_packs {
            self.reported_packs.clone_from(&packs);
            self.inputs.push_always(Input::UnreadablePacks(packs));
        }
    }
}

/// The digests whose first byte is `folder`.
pub(crate) fn folder_range(folder: u8) -> RangeInclusive<Digest> {
    let mut first = [0; 32];
    let mut last = [u8::MAX; 32];
    first[0] = folder;
    last[0] = folder;
    Digest(first)..=Digest(last)
}

fn clamp(pause: Duration, bounds: &RangeInclusive<Duration>) -> Duration {
    pause.clamp(*bounds.start(), *bounds.end())
}

/// Runs until `ended` resolves. It must then exit promptly, because `parts` keep the data
/// directory locked.
pub(crate) async fn keep<RT: AsyncRuntime, D: Disk, W: Network>(
    parts: Parts<RT, D, W>,
    ended: impl Future + Send,
) {
    let start = now::<RT>();
    let Parts { blobs, groups, mailbox, wall, .. } = parts;
    // A server that restarts often would otherwise never verify its last folders.
    let first_folder = wall().as_millis().to_le_bytes()[0];
    let mut keeper = Keeper {
        seen: groups.views(),
        seen_attachments: blobs.attachments(),
        blobs,
        groups,
        inputs: mailbox.inputs,
        missing: BTreeSet::new(),
        lost: BTreeSet::new(),
        doubtful: BTreeSet::new(),
        has_doubtful_blobs: false,
        arriving: BTreeSet::new(),
        unrecorded: Unrecorded::default(),
        peer_changes: 0,
        scan_at: start,
        scan_from: start,
        retry_at: start,
        sync_slow_at: None,
        has_failed_sync: false,
        scrub: Scrub::new(start, first_folder),
        lacks_space: false,
        reported: None,
        reported_packs: Vec::new(),
    };

    let run = async move {
        loop {
            keeper.step().await;
            drop(RT::timeout(STEP_INTERVAL, keeper.blobs.0.wake.pop()).await);
        }
    };
    let (Select2::First(()) | Select2::Second(())) =
        RT::select2(async { drop(ended.await) }, run).await;
}
