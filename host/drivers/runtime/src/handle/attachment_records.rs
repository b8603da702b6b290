//! Ends the log's records of the attachments that no value mentions any more.

use std::ops::RangeInclusive;

use openraft_rt::AsyncRuntime;
use quorate_kernel::io::Input;
use quorate_ledger::{AttachmentChange, AttachmentIndex};
use quorate_types::{Digest, Disk, GroupId, Network, RequestError};

use super::Handle;
use super::compaction::current_references;
use crate::blobs::{RECORDED_MAX, folder_range};

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    /// Forgets one folder's unmentioned attachments, in the shards that this node leads.
    pub(crate) async fn forget_attachments_in(&self, folder: u8) -> Result<(), RequestError> {
        let range = folder_range(folder);
        // A current state is costly, and is rarely needed.
        if self.unmentioned(&self.blobs().attachments(), &range).is_empty() {
            return Ok(());
        }

        let current = current_references(self).await?;
        self.forget_attachments(&current, &range);
        Ok(())
    }

    /// `current` must be a complete index. The keeper records a blob again if a later value mentions it.
    pub(super) fn forget_attachments(
        &self,
        current: &AttachmentIndex,
        range: &RangeInclusive<Digest>,
    ) {
        for (group, blobs) in self.unmentioned(current, range) {
            for some in blobs.chunks(RECORDED_MAX) {
                let change = AttachmentChange::Forget(some.to_vec());
                // If the mailbox is full, the records stay until the next pass.
                self.parts.mailbox.inputs.push(Input::Attachments(group, change)).ok();
            }
        }
    }

    /// The unmentioned attachments of each shard that this node leads, if it has any.
    fn unmentioned(
        &self,
        index: &AttachmentIndex,
        range: &RangeInclusive<Digest>,
    ) -> Vec<(GroupId, Vec<Digest>)> {
        let mut found = Vec::new();
        for ledger in index.views().shards() {
            let group = ledger.group();
            if !self.groups().get(group).is_some_and(|raft| raft.status().is_leader) {
                continue;
            }

            let recorded = ledger.attachments_in(range.clone());
            let blobs: Vec<Digest> = recorded.filter(|blob| !index.refers_to(blob)).collect();
            if !blobs.is_empty() {
                found.push((group, blobs));
            }
        }
        found
    }
}
