//! Finds the packs whose files have removed tasks, and replaces those files.
//!
//! The state does not say which packs have lost tasks, so every file is read.

use std::collections::BTreeSet;

use openraft_rt::AsyncRuntime;
use quorate_ledger::ListedPack;
use quorate_raft::run_blocking;
use quorate_types::service::Erasure;
use quorate_types::{Digest, Disk, GroupId, Network, NodeService as _, Request, RequestError};

use super::{Handle, REQUEST_MS, current_state, stopping};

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
        drop(views);

        let before = self.rewritten;
        for (group, packs) in shards {
            for pack in packs {
                if self.checked.insert(pack.digest()) {
                    self.rewrite(handle, group, pack).await?;
                }
            }
        }
        Ok(self.rewritten > before)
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
            // The pack has expired, or another compaction has replaced its file.
            Err(_error) if !handle.views().needs_blob(&digest) => {}
            Err(error) => {
                tracing::warn!(pack = %digest, %error, "a compaction cannot read a pack");
                self.unreadable += 1;
            }
        }
        Ok(())
    }
}
