//! `[[schedule]]`, whose keys follow the flags of `quorate schedule add`.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use quorate_types::routing::{LABEL_COST, LABEL_ROUTING_KEY};
use quorate_types::schedule::{Overlap, ScheduleSpec, TIME_ZONE_DEFAULT};
use quorate_types::task::{LABEL_FAIRNESS_KEY, chosen_retention_ms};
use quorate_types::{Digest, Payload, Retry, TaskSpec, Timeouts};
use serde::{Deserialize, Serialize};

use super::sources::Sources;
use super::values::{Millis, unless, unless_empty};
use super::{Artifact, Place};
use crate::commands::setup::Definition;

/// A longer input gets a file of its own, to keep the setup file readable.
const TEXT_BYTES_MAX: usize = 1024;

#[derive(Deserialize, Serialize)]
pub(super) struct ScheduleEntry {
    name: String,
    namespace: Option<String>,
    cron: String,
    time_zone: Option<String>,
    overlap: Option<Overlap>,
    pub(super) paused: Option<bool>,
    capabilities: Vec<String>,
    queue: Option<String>,
    priority: Option<u8>,
    input: Option<String>,
    input_file: Option<String>,
    content_type: Option<String>,
    fairness_key: Option<String>,
    routing_key: Option<String>,
    cost: Option<u32>,
    attempts: Option<u32>,
    backoff: Option<Millis>,
    backoff_max: Option<Millis>,
    jitter_ppm: Option<u32>,
    queue_timeout: Option<Millis>,
    start_timeout: Option<Millis>,
    heartbeat_timeout: Option<Millis>,
    run_timeout: Option<Millis>,
    retention: Option<Millis>,
    deterministic: Option<bool>,
    byzantine: Option<u8>,
    labels: Option<BTreeMap<String, String>>,
}

impl ScheduleEntry {
    pub(super) fn resolve(
        self,
        namespace: &str,
        sources: &mut Sources<'_>,
    ) -> anyhow::Result<Definition> {
        let input = match (self.input, self.input_file) {
            (Some(_), Some(_)) => bail!("`input` and `input_file` exclude each other; remove one"),
            (None, Some(file)) => sources.read(&file)?,
            (text, None) => text.unwrap_or_default().into(),
        };

        let mut labels = self.labels.unwrap_or_default();
        for (key, label, value) in [
            ("fairness_key", LABEL_FAIRNESS_KEY, self.fairness_key),
            ("routing_key", LABEL_ROUTING_KEY, self.routing_key),
            ("cost", LABEL_COST, self.cost.map(|cost| cost.to_string())),
        ] {
            let Some(value) = value else { continue };
            let is_new = labels.insert(label.to_owned(), value).is_none();
            ensure!(is_new, "`{key}` and the label `{label}` mean the same; remove one");
        }

        let default = TaskSpec::default();
        let task = TaskSpec {
            namespace: self.namespace.unwrap_or_else(|| namespace.to_owned()),
            queue: self.queue.unwrap_or(default.queue),
            capabilities: self.capabilities,
            content_type: self.content_type.unwrap_or(default.content_type),
            input: sources.payload(input),
            priority: self.priority.unwrap_or(default.priority),
            timeouts: Timeouts {
                queue_ms: self.queue_timeout.map(|it| it.0),
                start_ms: self.start_timeout.map(|it| it.0),
                heartbeat_ms: self.heartbeat_timeout.map(|it| it.0),
                run_ms: self.run_timeout.map(|it| it.0),
            },
            retry: Retry {
                attempts_max: self.attempts.unwrap_or(default.retry.attempts_max),
                backoff_ms: self.backoff.map_or(default.retry.backoff_ms, |it| it.0),
                backoff_max_ms: self.backoff_max.map_or(default.retry.backoff_max_ms, |it| it.0),
                jitter_ppm: self.jitter_ppm.unwrap_or(default.retry.jitter_ppm),
            },
            retention_ms: self
                .retention
                .map_or(default.retention_ms, |it| chosen_retention_ms(it.0)),
            deterministic: self.deterministic.unwrap_or(false),
            liars_max: self.byzantine.unwrap_or(0),
            ..default
        };

        let mut spec = ScheduleSpec::new(self.name, self.cron, task.with_all_labels(labels));
        spec.time_zone = self.time_zone.unwrap_or(spec.time_zone);
        spec.paused = self.paused.unwrap_or(false);
        spec.counts_lost = self.attempts.is_some();
        let overlap = self.overlap.unwrap_or(spec.overlap);
        Ok(Definition::Schedule(Box::new(spec.with_overlap(overlap))))
    }

    pub(super) fn of(spec: ScheduleSpec, place: Place<'_>) -> anyhow::Result<Self> {
        // A new field of a task must not compile here.
        let TaskSpec {
            namespace,
            queue,
            capabilities,
            content_type,
            input,
            priority,
            timeouts,
            retry,
            mut labels,
            fairness_key,
            retention_ms,
            deterministic,
            liars_max,
            // A schedule cannot have these, and each firing gets its own trace.
            not_before: _,
            deadline: _,
            idempotency_key: _,
            session: _,
            trace: _,
        } = spec.task;

        let mut in_file =
            |digest| place(Artifact::Input, &format!("{namespace}-{}", spec.name), digest);
        let (input, input_file) = match input {
            Payload::Inline(bytes) => match std::str::from_utf8(&bytes) {
                Ok(text) if text.len() <= TEXT_BYTES_MAX => (unless_empty(text.to_owned()), None),
                Ok(_) | Err(_) => (None, Some(in_file(Digest::of(&bytes))?)),
            },
            Payload::Blob { digest, .. } => (None, Some(in_file(digest)?)),
        };

        let routing_key = labels.remove(LABEL_ROUTING_KEY);
        let exact_number =
            |text: &String| text.parse().ok().filter(|it: &u32| it.to_string() == *text);
        let cost = labels.get(LABEL_COST).and_then(exact_number);
        if cost.is_some() {
            labels.remove(LABEL_COST);
        }

        let default = TaskSpec::default();
        Ok(Self {
            name: spec.name,
            namespace: Some(namespace),
            cron: spec.cron,
            time_zone: unless(spec.time_zone, TIME_ZONE_DEFAULT.to_owned()),
            overlap: unless(spec.overlap, Overlap::Allow),
            paused: unless_empty(spec.paused),
            capabilities,
            queue: unless(queue, default.queue),
            priority: unless(priority, default.priority),
            input,
            input_file,
            content_type: unless(content_type, default.content_type),
            fairness_key,
            routing_key,
            cost,
            attempts: spec.counts_lost.then_some(retry.attempts_max),
            backoff: unless(retry.backoff_ms, default.retry.backoff_ms).map(Millis),
            backoff_max: unless(retry.backoff_max_ms, default.retry.backoff_max_ms).map(Millis),
            jitter_ppm: unless(retry.jitter_ppm, default.retry.jitter_ppm),
            queue_timeout: timeouts.queue_ms.map(Millis),
            start_timeout: timeouts.start_ms.map(Millis),
            heartbeat_timeout: timeouts.heartbeat_ms.map(Millis),
            run_timeout: timeouts.run_ms.map(Millis),
            retention: unless(retention_ms, default.retention_ms).map(Millis),
            deterministic: unless_empty(deterministic),
            byzantine: unless_empty(liars_max),
            labels: unless_empty(labels),
        })
    }
}
