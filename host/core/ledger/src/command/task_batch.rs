//! Submissions that share one template. The log holds the template once, and each replica decodes
//! it and looks up its shared parts once.
//!
//! Both types are encoded as CBOR arrays, in the order that their `serialize` lists, so that even a
//! batch of one task is spared the field names of a [`Submission`].

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_types::session::SessionTarget;
use quorate_types::{Payload, Retry, Submission, TaskSpec, Timeouts, TraceId, cbor};

use super::ShardCommand;

/// The (node, incarnation, sequence number) of a submission.
pub(crate) type SubmitNonce = (u64, u64, u64);

/// Submissions that differ only in their input, idempotency key, trace and nonce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskBatch {
    /// The specification, with defaults in the fields that each task has for itself.
    pub(crate) template: TaskSpec,
    pub(crate) counts_lost: bool,
    pub(crate) delay_ms: u64,
    pub(crate) tasks: Vec<BatchedTask>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchedTask {
    pub(crate) input: Payload,
    pub(crate) idempotency_key: Option<String>,
    pub(crate) trace: TraceId,
    pub(crate) nonce: SubmitNonce,
}

impl ShardCommand {
    /// The command that submits these tasks.
    pub fn submit(submissions: Vec<Submission>) -> Self {
        Self::SubmitTasks(TaskBatch::group(submissions))
    }
}

impl TaskBatch {
    /// Groups neighbouring submissions that have the same template, and keeps their order.
    pub fn group(submissions: Vec<Submission>) -> Vec<Self> {
        let mut batches: Vec<Self> = Vec::new();
        for Submission { spec: mut template, nonce, counts_lost, delay_ms } in submissions {
            let task = BatchedTask {
                input: std::mem::take(&mut template.input),
                idempotency_key: template.idempotency_key.take(),
                trace: std::mem::take(&mut template.trace),
                nonce,
            };
            let is_alike = |last: &&mut Self| {
                (last.counts_lost, last.delay_ms) == (counts_lost, delay_ms)
                    && last.template == template
            };
            match batches.last_mut().filter(is_alike) {
                Some(last) => last.tasks.push(task),
                None => batches.push(Self { template, counts_lost, delay_ms, tasks: vec![task] }),
            }
        }
        batches
    }

    /// An upper bound on the size of the templates once each task has its own copy, bytes.
    pub fn expanded_bytes(&self) -> usize {
        cbor::length(&self.template).saturating_mul(self.tasks.len())
    }

    /// Reverses [`Self::group`].
    pub fn into_submissions(self) -> impl Iterator<Item = Submission> {
        let Self { template, counts_lost, delay_ms, tasks } = self;
        tasks.into_iter().map(move |BatchedTask { input, idempotency_key, trace, nonce }| {
            let spec = TaskSpec { input, idempotency_key, trace, ..template.clone() };
            Submission { spec, nonce, counts_lost, delay_ms }
        })
    }
}

impl Serialize for TaskBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { template, counts_lost, delay_ms, tasks } = self;
        let TaskSpec {
            namespace,
            queue,
            capabilities,
            content_type,
            input: _,
            priority,
            not_before,
            deadline,
            timeouts: Timeouts { queue_ms, start_ms, heartbeat_ms, run_ms },
            retry: Retry { attempts_max, backoff_ms, backoff_max_ms, jitter_ppm },
            idempotency_key: _,
            labels: _,
            fairness_key: _,
            trace: _,
            retention_ms,
            deterministic,
            liars_max,
            session,
        } = template;
        (
            (namespace, queue, capabilities, content_type, priority, template.all_labels()),
            (not_before, deadline, delay_ms, retention_ms),
            (queue_ms, start_ms, heartbeat_ms, run_ms),
            (attempts_max, backoff_ms, backoff_max_ms, jitter_ppm, counts_lost),
            Tail { deterministic: *deterministic, liars_max: *liars_max, session: session.clone() },
            tasks,
        )
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TaskBatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (
            (namespace, queue, capabilities, content_type, priority, labels),
            (not_before, deadline, delay_ms, retention_ms),
            (queue_ms, start_ms, heartbeat_ms, run_ms),
            (attempts_max, backoff_ms, backoff_max_ms, jitter_ppm, counts_lost),
            Tail { deterministic, liars_max, session },
            tasks,
        ) = Deserialize::deserialize(deserializer)?;
        let template = TaskSpec {
            namespace,
            queue,
            capabilities,
            content_type,
            input: Payload::default(),
            priority,
            not_before,
            deadline,
            timeouts: Timeouts { queue_ms, start_ms, heartbeat_ms, run_ms },
            retry: Retry { attempts_max, backoff_ms, backoff_max_ms, jitter_ppm },
            idempotency_key: None,
            labels: BTreeMap::new(),
            fairness_key: None,
            trace: TraceId::default(),
            retention_ms,
            deterministic,
            liars_max,
            session,
        };
        Ok(Self { template: template.with_all_labels(labels), counts_lost, delay_ms, tasks })
    }
}

/// The last fields of a template. Only a turn has the third, which feature level 26 adds.
struct Tail {
    deterministic: bool,
    liars_max: u8,
    session: Option<Box<SessionTarget>>,
}

impl Serialize for Tail {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.session {
            None => (self.deterministic, self.liars_max).serialize(serializer),
            Some(session) => (self.deterministic, self.liars_max, session).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Tail {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;

        impl<'de> Visitor<'de> for Fields {
            type Value = Tail;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of two or three fields")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Tail, A::Error> {
                let length = fields.size_hint().unwrap_or(0);
                let invalid = || A::Error::invalid_length(length, &Self);
                if length > 3 {
                    return Err(invalid());
                }
                Ok(Tail {
                    deterministic: fields.next_element()?.ok_or_else(invalid)?,
                    liars_max: fields.next_element()?.ok_or_else(invalid)?,
                    session: fields.next_element()?,
                })
            }
        }

        deserializer.deserialize_seq(Fields)
    }
}

impl Serialize for BatchedTask {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { input, idempotency_key, trace, nonce } = self;
        (input, idempotency_key, trace, nonce).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for BatchedTask {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (input, idempotency_key, trace, nonce) = Deserialize::deserialize(deserializer)?;
        Ok(Self { input, idempotency_key, trace, nonce })
    }
}
