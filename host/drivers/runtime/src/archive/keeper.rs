//! Keeps a valid copy of every pack on this server, so that a single survivor has the whole archive.
//!
//! The keeper fetches the packs that the log adds and this server lacks. It also verifies one stored
//! pack a second, and those that a read has failed on, and replaces a bad copy with a peer's.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Select2};
use parking_lot::Mutex;
use quorate_kernel::io::Input;
use quorate_ledger::Views;
use quorate_types::{Digest, Disk, Network};

use crate::parts::Parts;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// The fewest steps from the start of one pass over all packs to the next.
const PASS_STEPS_MIN: u32 = 600;
/// The unreadable packs that one step tries again.
const RETRIED_MAX: usize = 16;
/// The unreadable packs that are reported, so that the report fits a frame.
const REPORTED_MAX: usize = 100;

/// The packs that reads have failed on since the keeper's last step. Clones share the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspects(Arc<Mutex<BTreeSet<Digest>>>);

impl Suspects {
    pub(super) fn add(&self, pack: Digest) {
        self.0.lock().insert(pack);
    }
}

struct Keeper<RT: AsyncRuntime, D: Disk, W: Network> {
    parts: Parts<RT, D, W>,
    suspects: Suspects,
    /// The state whose packs this server has, or has found unreadable.
    seen: Views,
    unverified: Vec<Digest>,
    steps_in_pass: u32,
    unreadable: BTreeSet<Digest>,
    /// The unreadable packs, in the order of their next attempts.
    retries: VecDeque<Digest>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Keeper<RT, D, W> {
    async fn step(&mut self) {
        let views = self.parts.groups.views();
        let added =
            views.shards().zip(self.seen.shards()).flat_map(|(now, then)| now.packs_since(then));
        let added: Vec<_> = added.collect();
        self.seen = views;
        for pack in added {
            if !self.parts.blobs.has(pack).await {
                self.verify(pack).await;
            }
        }
        if self.unverified.is_empty() && self.steps_in_pass >= PASS_STEPS_MIN {
            self.unverified = self.seen.shards().flat_map(|shard| shard.packs()).collect();
            self.steps_in_pass = 0;
        }
        self.steps_in_pass = self.steps_in_pass.saturating_add(1);
        let mut due = std::mem::take(&mut *self.suspects.0.lock());
        due.extend(self.unverified.pop());
        due.extend(self.retries.drain(..self.retries.len().min(RETRIED_MAX)));
        for pack in due {
            self.verify(pack).await;
        }
    }

    async fn verify(&mut self, pack: Digest) {
        // A replica that is catching up comes across packs that have expired since.
        let is_listed = self.parts.groups.views().refers_to(&pack);
        let failure = if is_listed { self.parts.blobs.get(pack).await.err() } else { None };
        self.retries.retain(|other| *other != pack);
        let is_news = match failure {
            Some(error) => {
                self.retries.push_back(pack);
                let is_new = self.unreadable.insert(pack);
                if is_new {
                    tracing::warn!(%pack, %error, "cannot get a valid copy of a pack of tasks");
                }
                is_new
            }
            None => self.unreadable.remove(&pack),
        };
        if is_news {
            let packs = self.unreadable.iter().copied().take(REPORTED_MAX).collect();
            self.parts.mailbox.inputs.push_always(Input::UnreadablePacks(packs));
        }
    }
}

/// Runs until `ended` resolves. It must then exit promptly, because `parts` keep the data
/// directory locked.
pub(crate) async fn keep<RT: AsyncRuntime, D: Disk, W: Network>(
    parts: Parts<RT, D, W>,
    suspects: Suspects,
    ended: impl Future + Send,
) {
    let seen = Views::new(parts.groups.layout());
    let (unverified, unreadable, retries) = Default::default();
    let steps_in_pass = PASS_STEPS_MIN;
    let mut keeper =
        Keeper { parts, suspects, seen, unverified, steps_in_pass, unreadable, retries };
    let run = async move {
        loop {
            RT::sleep(STEP_INTERVAL).await;
            keeper.step().await;
        }
    };
    let (Select2::First(()) | Select2::Second(())) =
        RT::select2(async { drop(ended.await) }, run).await;
}
