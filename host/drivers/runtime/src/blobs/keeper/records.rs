//! Has the log record which digests in values are blobs, so that a lost one can be reported.

use std::collections::BTreeSet;

use openraft_rt::AsyncRuntime;
use quorate_kernel::io::Input;
use quorate_ledger::{AttachmentChange, AttachmentIndex, Ledger, Views};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::{Digest, Disk, Network};

use crate::blobs::{BlobExchange, RECORDED_MAX};
use crate::groups::Groups;
use crate::queue::Queue;

/// The stored blobs that values mention, until the log records them.
#[derive(Default)]
pub(super) struct Unrecorded(BTreeSet<Digest>);

fn is_unrecorded_attachment(blob: &Digest, views: &Views, index: &AttachmentIndex) -> bool {
    let is_mentioned =
        index.is_in_container(blob) || views.ledgers().any(|it| it.has_inline_mention(blob));
    is_mentioned
        && views.system().feature_level() >= FEATURE_LEVEL_SAFE_RUNS
        && !views.is_recorded_attachment(blob)
}

fn is_unrecorded(blob: &Digest, views: &Views, index: &AttachmentIndex) -> bool {
    views.ledgers().any(|it| it.is_unrecorded(blob)) || is_unrecorded_attachment(blob, views, index)
}

impl Unrecorded {
    pub(super) fn on_stored(&mut self, blob: Digest, views: &Views, index: &AttachmentIndex) {
        if is_unrecorded(&blob, views, index) {
            self.0.insert(blob);
        }
    }

    /// Proposes the records of the groups that this server leads. If the mailbox is full or a
    /// proposal fails, the next call tries again.
    pub(super) async fn record<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        blobs: &BlobExchange<RT, D, W>,
        groups: &Groups<RT, D>,
        inputs: &Queue<Input>,
    ) {
        let views = groups.views();
        let index = blobs.attachments();
        self.0.retain(|blob| is_unrecorded(blob, &views, &index));
        if self.0.is_empty() {
            return;
        }

        let all = groups.iter().zip(views.ledgers());
        let led: Vec<_> =
            all.filter_map(|(raft, ledger)| raft.status().is_leader.then_some(ledger)).collect();
        for ledger in led {
            let group = ledger.group();
            let of_keys = self.in_keys(blobs, ledger).await;
            if !of_keys.is_empty() {
                inputs.push(Input::FoundBlobs(group, of_keys)).ok();
            }

            let is_due = |blob: &Digest| {
                views.group_of_blob(*blob) == group
                    && is_unrecorded_attachment(blob, &views, &index)
            };
            let attached: Vec<_> =
                self.0.iter().copied().filter(is_due).take(RECORDED_MAX).collect();
            if !attached.is_empty() {
                inputs.push(Input::Attachments(group, AttachmentChange::Record(attached))).ok();
            }
        }
    }

    /// The unrecorded blobs of a group's keys, with their sizes.
    async fn in_keys<RT: AsyncRuntime, D: Disk, W: Network>(
        &self,
        blobs: &BlobExchange<RT, D, W>,
        ledger: &Ledger,
    ) -> Vec<(Digest, u64)> {
        let own = self.0.iter().copied().filter(|blob| ledger.is_unrecorded(blob));
        let own: Vec<Digest> = own.take(RECORDED_MAX).collect();

        let mut found = Vec::new();
        for blob in own {
            if let Ok(Some((size, _bytes))) = blobs.0.store.part(blob, 0, 0).await {
                found.push((blob, size));
            }
        }
        found
    }
}
