//! Keeps blobs to their namespaces, for the callers that are limited to some.
//!
//! Only a server has the references, so a worker node passes each question on. Until the cluster
//! can record owners, every caller reads every blob.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join;
use openraft_rt::AsyncRuntime;
use quorate_ledger::{AttachmentIndex, Views, mentions};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::layers::Layers;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::service::{BlobAccess, BlobRightsChange, ReplyFuture};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{
    Digest, Disk, GroupId, Network, NodeService as _, Payload, Request, RequestError,
};

use super::Handle;
use super::compaction::{REQUEST_MS, current_references, current_state};
use crate::blobs::{folder_range, mentions_in};

/// The digests in one question or one log entry, which take about 550 KiB.
const DIGESTS_MAX: usize = 16_384;

type Done = Result<(), RequestError>;

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    pub(super) fn start_screening(
        &self,
        namespaces: &BTreeSet<String>,
        values: Vec<Payload>,
        deadline_ms: u64,
    ) -> ReplyFuture<Done> {
        let is_plain = |value: &Payload| match value {
            Payload::Inline(it) => it.len() <= INLINE_BYTES_MAX && mentions(it).next().is_none(),
            Payload::Blob { .. } => false,
        };
        if values.iter().all(is_plain) {
            return Box::pin(std::future::ready(Ok(())));
        }

        let (this, namespaces) = (self.clone(), namespaces.clone());
        Box::pin(async move { this.screen(&namespaces, values, deadline_ms).await })
    }

    async fn screen(
        &self,
        namespaces: &BTreeSet<String>,
        values: Vec<Payload>,
        deadline_ms: u64,
    ) -> Done {
        let mut mentioned = BTreeSet::new();
        for value in values {
            match value {
                Payload::Blob { digest, .. } => {
                    self.access_blobs(namespaces, BlobAccess::Read(digest), deadline_ms).await?;
                }
                Payload::Inline(bytes) if bytes.len() <= INLINE_BYTES_MAX => {
                    mentioned.extend(mentions(&bytes));
                }
                Payload::Inline(bytes) => {
                    mentioned.extend(mentions_in::<RT>(Digest::default(), bytes, false).await?);
                }
            }
        }

        let mentioned = Vec::from_iter(mentioned);
        for some in mentioned.chunks(DIGESTS_MAX) {
            let mention = BlobAccess::Mention(some.iter().copied().collect());
            self.access_blobs(namespaces, mention, deadline_ms).await?;
        }
        Ok(())
    }

    pub(super) fn start_access(
        &self,
        namespaces: &BTreeSet<String>,
        access: BlobAccess,
        deadline_ms: u64,
    ) -> ReplyFuture<Done> {
        if self.feature_level() < FEATURE_LEVEL_SAFE_RUNS {
            return Box::pin(std::future::ready(Ok(())));
        }

        let (this, namespaces) = (self.clone(), namespaces.clone());
        Box::pin(async move {
            let answer = async {
                match this.remote() {
                    Some(remote) => remote.access_blobs(namespaces, access, deadline_ms).await,
                    None => this.serve_access(namespaces, access).await,
                }
            };
            let answer = RT::timeout(Duration::from_millis(deadline_ms), answer).await;
            let late = "the access to a blob was not checked in time";
            answer.unwrap_or_else(|_elapsed| Err(RequestError::Unavailable(late.to_owned())))
        })
    }

    async fn serve_access(&self, namespaces: BTreeSet<String>, access: BlobAccess) -> Done {
        // An owner without namespaces would be included in those of every caller.
        if namespaces.is_empty() {
            return Err(RequestError::Denied("the caller has no namespace here".to_owned()));
        }

        match access {
            BlobAccess::Read(blob) => {
                let unreadable = self.unreadable(&namespaces, [blob].into()).await?;
                if unreadable.is_empty() {
                    return Ok(());
                }
                // The same answer as for a blob that does not exist.
                Err(RequestError::NotFound(format!("blob {blob}")))
            }
            BlobAccess::Mention(mut digests) => {
                let views = self.views();
                digests.retain(|digest| !views.has_blob(&namespaces, *digest));

                // The other digests are checksums, which need no record.
                let blobs = self.blobs().acknowledged(digests).await?;
                let unreadable = self.unreadable(&namespaces, blobs).await?;
                self.bar(unreadable, &namespaces).await
            }
            BlobAccess::Upload(blob) => self.record_upload(namespaces, blob).await,
        }
    }

    /// Returns those of the blobs that the namespaces may not read. Each step costs more than the
    /// one before, and most blobs need only the first.
    async fn unreadable(
        &self,
        namespaces: &BTreeSet<String>,
        mut blobs: BTreeSet<Digest>,
    ) -> Result<BTreeSet<Digest>, RequestError> {
        let may_read = |blob, records: &Views, index: &AttachmentIndex, current: &Views| {
            current.has_blob(namespaces, blob)
                || records.blob_mentioners(blob, index, current).any(|it| namespaces.contains(&it))
        };

        let local = self.views();
        blobs.retain(|blob| !local.has_blob(namespaces, *blob));
        if blobs.is_empty() {
            return Ok(blobs);
        }

        let (index, current) = (self.blobs().attachments(), current_state(self).await?);
        blobs.retain(|blob| !may_read(*blob, &local, &index, &current));
        if blobs.is_empty() {
            return Ok(blobs);
        }

        let index = current_references(self).await?;
        let current = current_state(self).await?;
        let mut unreadable = BTreeSet::new();
        for blob in blobs {
            if may_read(blob, index.views(), &index, &current) {
                continue;
            }
            if self.is_layer_of(blob, current.releases_mentioning(blob, &index)).await? {
                continue;
            }

            // An upload that names no namespace is in the default one, until a record refers to it.
            // Its owner is recorded only now, so that the upload itself needs no log entry.
            let is_in_default = namespaces.contains(NAMESPACE_DEFAULT)
                && !current.is_blob_owned(blob)
                && !index.refers_to(&blob)
                && self.blobs().may_be_pending(blob).await?;
            if is_in_default {
                let own = BlobRightsChange::Own(blob, [NAMESPACE_DEFAULT.to_owned()].into());
                self.change_rights(current.group_of_blob(blob), own).await?;
            } else {
                unreadable.insert(blob);
            }
        }
        Ok(unreadable)
    }

    /// A release is published with its layers, but not with other blobs that its source mentions.
    async fn is_layer_of(&self, blob: Digest, releases: Vec<Digest>) -> Result<bool, RequestError> {
        for release in releases {
            if Layers::named_by(&self.get_blob(release).await?).any(|layer| layer == blob) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn record_upload(&self, owner: BTreeSet<String>, blob: Digest) -> Done {
        let own = BlobRightsChange::Own(blob, owner.clone());
        let own = self.change_rights(self.views().group_of_blob(blob), own);
        let ((), current) = try_join(own, current_state(self)).await?;

        // A mention that precedes its blob was accepted as a checksum, and must stay one.
        let index = self.blobs().attachments();
        let mentioners = current.blob_mentioners(blob, &index, &current);
        let others: BTreeSet<String> = mentioners.filter(|it| !owner.contains(it)).collect();
        if others.is_empty() || !self.blobs().acknowledged([blob].into()).await?.is_empty() {
            return Ok(());
        }
        self.bar([blob].into(), &others).await
    }

    async fn bar(&self, blobs: BTreeSet<Digest>, namespaces: &BTreeSet<String>) -> Done {
        let views = self.views();
        let mut by_group = BTreeMap::<GroupId, Vec<Digest>>::new();
        for blob in blobs {
            by_group.entry(views.group_of_blob(blob)).or_default().push(blob);
        }

        for (group, blobs) in by_group {
            self.change_rights(group, BlobRightsChange::Bar(blobs, namespaces.clone())).await?;
        }
        Ok(())
    }

    /// Drops the rights to one folder's deleted blobs, in the shards that this node leads.
    pub(crate) async fn forget_deleted_blobs(&self, folder: u8) -> Done {
        for group in self.layout().shards() {
            let leader = self.groups().get(group).and_then(|raft| raft.status().leader);
            if leader != Some(self.blobs().node()) {
                continue;
            }

            let mut old = self.groups().view(group).old_blob_rights(folder_range(folder));
            let index = self.blobs().attachments();
            old.retain(|blob| !index.refers_to(blob));

            let stored = self.blobs().acknowledged(old.clone()).await?;
            let deleted: Vec<Digest> = old.difference(&stored).copied().take(DIGESTS_MAX).collect();
            if !deleted.is_empty() {
                self.change_rights(group, BlobRightsChange::Forget(deleted)).await?;
            }
        }
        Ok(())
    }

    async fn change_rights(&self, group: GroupId, change: BlobRightsChange) -> Done {
        self.request(Request::ChangeBlobRights(group, change), REQUEST_MS).await.map(drop)
    }
}
