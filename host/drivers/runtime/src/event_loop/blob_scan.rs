//! The task that finds unreferenced blobs, and deletes the old versions of sessions.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _, Select2};
use quorate_kernel::io::Input;
use quorate_ledger::AttachmentIndex;
use quorate_types::{Digest, Disk, Network, RequestError};

use crate::handle::{Handle, compaction};
use crate::parts::Parts;

/// Interval between scans of one of the 256 blob folders; a pass takes 17 minutes.
const SCAN_INTERVAL: Duration = Duration::from_secs(4);

/// Scans the blob store for garbage until the event loop drops the sender of `ended`. The task must
/// exit promptly, because its `parts` keep the data directory locked.
pub(super) async fn scan_blobs<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: Handle<RT, D, W>,
    parts: Parts<RT, D, W>,
    mut ended: impl Future + Send + Unpin,
) {
    // A node that restarts often would otherwise never reach its last folders.
    let mut folder = (parts.wall)().as_millis().to_le_bytes()[0];
    loop {
        let scan_at = RT::Instant::now() + SCAN_INTERVAL;
        let pause = async {
            while let Select2::Second(versions) =
                RT::select2(RT::sleep_until(scan_at), parts.blobs.excess_versions()).await
            {
                if let Err(error) = delete_versions(&handle, &versions).await {
                    tracing::warn!(%error, "cannot delete old versions of sessions; keeping them");
                }
            }
        };
        let step = RT::select2(&mut ended, pause).await;
        let inputs = &parts.mailbox.inputs;
        if matches!(step, Select2::First(_)) || inputs.is_closed() {
            break;
        }

        let view = parts.groups.views();
        let index = parts.blobs.attachments();
        let is_referenced = |blob: &_| view.refers_to(blob) || index.is_in_container(blob);
        let mut expired = parts.blobs.expired(folder, is_referenced).await;
        // Until the initial raise, an earlier release may still run on this directory.
        if !view.system().needs_initial_raise() {
            parts.blobs.save_ages(folder).await;
        }

        let forget = async {
            handle.forget_deleted_blobs(folder).await?;
            handle.forget_attachments_in(folder).await
        };
        match RT::select2(&mut ended, forget).await {
            Select2::First(_) => break,
            Select2::Second(Ok(())) => {}
            Select2::Second(Err(error)) => {
                tracing::debug!(%error, "the records of unused blobs stay until the next pass");
            }
        }

        folder = folder.wrapping_add(1);
        if expired.is_empty() {
            continue;
        }

        match RT::select2(&mut ended, references(&handle, &expired)).await {
            Select2::First(_) => break,
            Select2::Second(Ok(state)) => expired.retain(|blob| !state.refers_to(blob)),
            Select2::Second(Err(error)) => {
                tracing::warn!(%error, "cannot tell which blobs are unreferenced; keeping them");
                continue;
            }
        }
        if !expired.is_empty() && inputs.push(Input::UnusedBlobs(expired)).is_err() {
            tracing::debug!("kernel mailbox full; unreferenced blobs stay until the next pass");
        }
    }
}

/// The current references, which leave no doubt about these blobs.
async fn references<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: &Handle<RT, D, W>,
    blobs: &[Digest],
) -> Result<Arc<AttachmentIndex>, RequestError> {
    let index = handle.blobs().attachments();
    if blobs.iter().any(|blob| index.is_in_doubt(blob)) {
        handle.blobs().resolve_doubts().await?;
    }
    compaction::current_references(handle).await
}

async fn delete_versions<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: &Handle<RT, D, W>,
    versions: &[Digest],
) -> Result<(), RequestError> {
    let sweep = handle.blobs().start_sweep();
    sweep.select_only(versions);

    let too_few = || RequestError::Unavailable("too few voters have answered".to_owned());
    sweep.spare_pending().await.ok_or_else(too_few)?;
    let state = references(handle, versions).await?;

    let swept = sweep.delete(versions, &state).await;
    swept.map(drop).map_err(|error| RequestError::Unavailable(error.to_string()))
}
