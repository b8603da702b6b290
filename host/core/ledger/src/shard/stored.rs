//! A task as snapshots store it and worker nodes receive it.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_types::attestation::Attestation;
use quorate_types::view::Decision;
use quorate_types::{Digest, TaskId, TaskSpec, Time, Token};

use super::spec::{SpecCache, body_digest};
use super::task::{NodeFailures, Phase, Progress, RecoveryState, Task};
use crate::command::SubmitNonce;
use crate::set_hash::RecordHash;

/// The fields are those of [`Task`] and [`Progress`]. Encoding borrows them, and decoding owns them.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredTask<'a, S> {
    id: TaskId,
    spec: S,
    nonce: Option<SubmitNonce>,
    created: Time,
    stage: Cow<'a, Phase>,
    attempts: u32,
    failures: u32,
    lost: u32,
    failed: Option<Token>,
    error: Option<Cow<'a, str>>,
    decisions: Cow<'a, [Decision]>,
    #[serde(rename = "found", default, skip_serializing_if = "<[_]>::is_empty")]
    attestations: Cow<'a, [Attestation]>,
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    blobs: Cow<'a, [Digest]>,
    #[serde(rename = "setbacks", default, skip_serializing_if = "<[_]>::is_empty")]
    node_failures: Cow<'a, [NodeFailures]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery: Option<Cow<'a, RecoveryState>>,
}

impl StoredTask<'_, TaskSpec> {
    pub(crate) fn into_task(self, specs: &mut SpecCache) -> Task {
        let progress = Progress {
            stage: self.stage.into_owned(),
            attempts: self.attempts,
            failures: self.failures,
            lost: self.lost,
            failed: self.failed,
            error: self.error.map(Cow::into_owned),
            decisions: self.decisions.into_owned(),
            attestations: self.attestations.into_owned(),
            blobs: self.blobs.into_owned(),
            node_failures: self.node_failures.into_owned(),
            wanted: None,
            hash: RecordHash::ZERO,
        };
        let body = body_digest(&self.spec);
        let mut task = Task::new(self.id, self.created, specs.compact(self.spec, self.nonce), body);
        task.recovery = self.recovery.map(|recovery| Box::new(recovery.into_owned()));
        if progress != *task.progress() {
            *task.progress_mut() = progress;
            // A decoded list has spare capacity.
            task.progress_mut().decisions.shrink_to_fit();
            task.derive_wanted();
        }
        task
    }
}

impl Serialize for Task {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let progress = self.progress();
        StoredTask {
            id: self.id,
            spec: &self.spec,
            nonce: self.spec.nonce(),
            created: self.created,
            stage: Cow::Borrowed(&progress.stage),
            attempts: progress.attempts,
            failures: progress.failures,
            lost: progress.lost,
            failed: progress.failed,
            error: progress.error.as_deref().map(Cow::Borrowed),
            decisions: Cow::Borrowed(&progress.decisions),
            attestations: Cow::Borrowed(&progress.attestations),
            blobs: Cow::Borrowed(&progress.blobs),
            node_failures: Cow::Borrowed(&progress.node_failures),
            recovery: self.recovery.as_deref().map(Cow::Borrowed),
        }
        .serialize(serializer)
    }
}

/// Decodes a single task, which shares nothing with others.
impl<'de> Deserialize<'de> for Task {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = StoredTask::<TaskSpec>::deserialize(deserializer)?;
        Ok(stored.into_task(&mut SpecCache::default()))
    }
}
