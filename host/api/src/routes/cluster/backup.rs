//! `/v1/cluster/backup`: streams a backup of the whole cluster as one file, and records the time of
//! the last one. Only the client knows whether a backup was stored, so a download records nothing.

use std::io;

use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use quorate_types::{Request, RequestError, Time};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::server::answer::{NoContent, raw_answer};
use crate::server::audit::AuditLine;
use crate::server::operation::OCTET_STREAM;
use crate::server::response_budget::SMALL_BYTES;
use crate::server::{ApiError, ApiResult, Closing, Input};

raw_answer! {
    /// A backup, as a stream.
    Backup, |operation| operation
        .bytes(200, OCTET_STREAM, "The backup. A failure aborts the response.")
        .header::<String>(200, "Content-Disposition", "A name for the file.")
}

pub(crate) async fn backup(input: &Input) -> ApiResult<Backup> {
    let (api, blobs) = (&input.api, input.params.flag("blobs")?.unwrap_or(true));
    let permit = api.backup_permit()?;
    let mut source = api.node.backup(blobs);
    // Wait for the first chunk before sending headers, so that an error keeps its status code.
    let first = match source.next().await {
        Some(first) => first?,
        None => {
            return Err(ApiError::from(RequestError::Unavailable(
                "this node is stopping".to_owned(),
            )));
        }
    };

    let audit = input.audit_line().map(AuditLine::streamed);
    let initial = Some((source, Some(first), api.closing(), permit, audit));
    let frames = stream::unfold(initial, |step| async move {
        let (mut source, peeked, mut closing, permit, audit) = step?;
        let next = match peeked {
            Some(piece) => Some(Ok(piece)),
            None => tokio::select! {
                next = source.next() => next,
                () = Closing::wait(&mut closing) => {
                    Some(Err(RequestError::Unavailable("this node is stopping".to_owned())))
                }
            },
        };
        match (&audit, &next) {
            (Some(audit), None) => audit.succeed(),
            (Some(audit), Some(Err(error))) => audit.fail(error.clone()),
            (None, _) | (_, Some(Ok(_))) => {}
        }

        match next? {
            // Small pieces hold no share of the budget, so a pause gets the full send timeout.
            Ok(mut rest) => {
                let piece = rest.split_to(rest.len().min(SMALL_BYTES));
                let rest = (!rest.is_empty()).then_some(rest);
                Some((Ok(Frame::data(piece)), Some((source, rest, closing, permit, audit))))
            }
            // Abort the response, so that the client cannot mistake it for a complete backup.
            Err(error) => {
                tracing::warn!(%error, "backup stream aborted");
                // The error closes the connection at once, so let buffered data flush first.
                tokio::task::yield_now().await;
                Some((Err::<Frame<Bytes>, _>(io::Error::other(error.to_string())), None))
            }
        }
    });
    let headers = [
        (CONTENT_TYPE, OCTET_STREAM),
        (CONTENT_DISPOSITION, "attachment; filename=\"quorate.backup\""),
    ];
    Ok(Backup((headers, Body::new(StreamBody::new(frames))).into_response()))
}

/// A complete backup that the caller has verified and stored.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredBackup {
    /// The start of the backup, in microseconds since 1970. A time in the future counts as now.
    taken: Time,
}

pub(crate) async fn record(input: &Input, backup: StoredBackup) -> ApiResult<NoContent> {
    input.audit("taken", backup.taken.0);
    input.commit(Request::RecordBackup(backup.taken)).await
}
