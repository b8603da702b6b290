//! Uploads the files and submits a task for each.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use bytes::Bytes;
use code_index_format::{Input, encode_task};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, Payload, Retry, TaskSpec};
use tokio::task::{JoinError, JoinSet};

use super::context::Demo;
use super::latency::Submission;

/// Files per submission.
const BATCH: usize = 16;
/// Batches in flight.
const BATCHES: usize = 4;
/// Twice the indexers' slots on three nodes.
pub(crate) const BACKLOG_MIN: usize = 96;

/// Limit on acknowledged but incomplete tasks: enough to keep every agent busy, and small enough
/// that submissions continue through the kill and the swap.
fn backlog_max(total: usize) -> usize {
    (total / 8).clamp(BACKLOG_MIN, 512)
}

/// Submits the files, numbered from 0, as the gate allows. Returns once all are acknowledged.
pub(crate) async fn feed(demo: Arc<Demo>, files: Vec<Bytes>) -> anyhow::Result<()> {
    let backlog_max = backlog_max(files.len());
    let mut in_flight = JoinSet::new();
    let mut batches = Vec::new();
    for (id, content) in (0_u32..).zip(files) {
        if id % u32::try_from(BATCH).unwrap_or(1) == 0 {
            batches.push(Vec::with_capacity(BATCH));
        }
        if let Some(batch) = batches.last_mut() {
            batch.push((id, content));
        }
    }
    let mut started = 0;
    for batch in batches {
        started += batch.len();
        demo.pass_gate(started).await?;
        while in_flight.len() >= BATCHES {
            joined(in_flight.join_next().await)?;
        }
        let submitted = demo.record().submitted();
        demo.wait_completions(submitted.saturating_sub(backlog_max)).await?;
        in_flight.spawn(submit(Arc::clone(&demo), batch));
    }
    while !in_flight.is_empty() {
        joined(in_flight.join_next().await)?;
    }
    Ok(())
}

fn joined(result: Option<Result<anyhow::Result<()>, JoinError>>) -> anyhow::Result<()> {
    result.unwrap_or(Ok(Ok(())))?
}

async fn submit(demo: Arc<Demo>, batch: Vec<(u32, Bytes)>) -> anyhow::Result<()> {
    let mut tasks = Vec::new();
    let mut uploads = JoinSet::new();
    for (id, content) in batch {
        let demo = Arc::clone(&demo);
        uploads.spawn(async move { upload(&demo, id, content).await });
    }
    while let Some(upload) = uploads.join_next().await {
        tasks.push(upload??);
    }
    submit_stored(&demo, &tasks).await
}

/// An uploaded file whose task has not been submitted yet.
pub(crate) struct Stored {
    id: u32,
    digest: Digest,
    started: Instant,
    stored: Instant,
}

pub(crate) async fn upload(demo: &Demo, id: u32, content: Bytes) -> anyhow::Result<Stored> {
    let started = Instant::now();
    let put = demo.client.put_blob_in(NAMESPACE_DEFAULT, content, None).await;
    let digest = put.with_context(|| format!("cannot upload file {id}"))?.sha256;
    Ok(Stored { id, digest, started, stored: Instant::now() })
}

pub(crate) async fn submit_stored(demo: &Demo, files: &[Stored]) -> anyhow::Result<()> {
    let sent = Instant::now();
    let specs = files.iter().map(|file| spec(file, demo.byzantine)).collect();
    let responses = demo.client.submit_many(specs).await.context("cannot submit tasks")?;
    let acked = Instant::now();
    let mut record = demo.record();
    for (file, response) in files.iter().zip(responses) {
        let Stored { id, started, stored, .. } = *file;
        let submitted = response.map_err(|problem| {
            anyhow::anyhow!("the task for file {id} was rejected: {}", problem.detail)
        })?;
        record.ack(submitted.id, id, Submission { started, stored, sent, acked });
    }
    Ok(())
}

fn spec(file: &Stored, byzantine: u8) -> TaskSpec {
    let input = Input { id: file.id, digest: file.digest.0 };
    TaskSpec {
        capabilities: vec!["code-index".to_owned()],
        input: Payload::Inline(encode_task(&[input]).into()),
        idempotency_key: Some(format!("file-{}", file.id)),
        retry: Retry { attempts_max: 5, ..Retry::default() },
        deterministic: byzantine > 0,
        liars_max: byzantine,
        ..TaskSpec::default()
    }
}
