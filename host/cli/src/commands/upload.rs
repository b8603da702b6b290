//! Uploads a blob with a progress bar.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_client::{Client, ClientError};
use quorate_types::http::Stored;

use crate::output::progress::{Progress, TICK};

pub(crate) async fn upload(client: &Client, content: Bytes) -> Result<Stored, ClientError> {
    upload_in(client, None, content).await
}

pub(super) async fn upload_in(
    client: &Client,
    namespace: Option<&str>,
    content: Bytes,
) -> Result<Stored, ClientError> {
    let total = content.len() as u64;
    let progress = Progress::bytes("uploading", Some(total));
    let sent = Arc::new(AtomicU64::new(0));
    let mut stored = pin!(async {
        let sent = Arc::clone(&sent);
        match namespace {
            Some(namespace) => client.put_blob_in(namespace, content, Some(sent)).await,
            None => client.put_blob_counting(content, sent).await,
        }
    });
    loop {
        if let Ok(stored) = tokio::time::timeout(TICK, &mut stored).await {
            return stored;
        }
        let sent = sent.load(Ordering::Relaxed);
        progress.set(sent);
        progress.describe(if sent < total { "uploading" } else { "replicating" });
    }
}
