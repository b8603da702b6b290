//! Finds the packs whose files have removed tasks or unused parts of sessions, and replaces those files.
//!
//! The state does not say which packs those are, so every file is read.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_ledger::{Ledger, ListedPack, SessionDraft};
use quorate_raft::run_blocking;
use quorate_types::service::Erasure;
use quorate_types::{Digest, Disk, GroupId, Network, NodeService as _, Request, RequestError};

use super::{Handle, REQUEST_MS, current_state, stopping};
use crate::session_packs;

#[derive(Default)]
pub(super) struct PackRewriter {
    /// The files that this compaction has read or written.
    checked: BTreeSet<Digest>,
    pub(super) rewritten: u64,
    pub(super) unreadable: u64,
}

impl PackRewriter {
    /// Checks the packs that are new since the last call. Returns whether it has rewritten any.
    pub(super) async fn rewrite_unchecked<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        handle: &Handle<RT, D, W>,
    ) -> Result<bool, RequestError> {
        let views = current_state(handle).await?;
        let shards: Vec<_> = views.shards().map(|it| (it.group(), it.listed_packs())).collect();
        let of_sessions: Vec<(GroupId, Vec<Digest>)> =
            views.shards().map(|it| (it.group(), it.session_packs().collect())).collect();
        drop(views);

        let before = self.rewritten;
        for (group, packs) in shards {
            for pack in packs {
                if self.checked.insert(pack.digest()) {
                    self.rewrite(handle, group, pack).await?;
                }
            }
        }
        for (group, packs) in of_sessions {
            for pack in packs {
                if self.checked.insert(pack) {
                    self.rewrite_of_sessions(handle, group, pack).await?;
                }
            }
        }
        Ok(self.rewritten > before)
    }

    async fn rewrite_of_sessions<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        handle: &Handle<RT, D, W>,
        group: GroupId,
        pack: Digest,
    ) -> Result<(), RequestError> {
        let ledger: Option<Arc<Ledger>> = handle.views().group(group).cloned();
        let Some(ledger) = ledger.filter(|ledger| ledger.needs_blob(&pack)) else { return Ok(()) };

        match session_packs::rewrite(handle.blobs(), ledger, pack).await {
            Ok(None) => {}
            Ok(Some(SessionDraft { content, pack: new })) => {
                self.checked.insert(handle.blobs().put(content).await?);
                handle
                    .request(Request::Erase(group, Erasure::SessionPack(new)), REQUEST_MS)
                    .await?;
                self.rewritten += 1;
            }
            Err(error) => self.note_unreadable(handle, pack, &error.to_string()),
        }
        Ok(())
    }

    fn note_unreadable<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        handle: &Handle<RT, D, W>,
        pack: Digest,
        error: &str,
    ) {
        // Otherwise the pack has expired, or another compaction has replaced its file.
        if handle.views().needs_blob(&pack) {
            tracing::warn!(%pack, error, "a compaction cannot read a pack");
            self.unreadable += 1;
        }
    }

    async fn rewrite<RT: AsyncRuntime, D: Disk, W: Network>(
        &mut self,
        handle: &Handle<RT, D, W>,
        group: GroupId,
        pack: ListedPack,
    ) -> Result<(), RequestError> {
        let digest = pack.digest();
        let rewritten = match handle.blobs().read(digest).await {
            Ok(content) => {
                let rewritten = run_blocking::<RT, _>(move || pack.rewrite(&content)).await;
                rewritten.map_err(|_stopped| stopping())?.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };

        match rewritten {
            Ok(None) => {}
            Ok(Some((content, rewrite))) => {
                self.checked.insert(handle.blobs().put(content).await?);
                handle.request(Request::Erase(group, Erasure::Pack(rewrite)), REQUEST_MS).await?;
                self.rewritten += 1;
            }
            Err(error) => self.note_unreadable(handle, digest, &error),
        }
        Ok(())
    }
}
