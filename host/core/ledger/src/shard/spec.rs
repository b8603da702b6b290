//! A task's specification as a shard holds it. Most of a [`TaskSpec`] repeats from task to task, so
//! tasks share that part, and only those that have labels or times pay for them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Deref, Not};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Serialize, Serializer};

use quorate_types::session::{LABEL_SESSION, SessionId, SessionSettings, SessionTarget};
use quorate_types::task::LABEL_FAIRNESS_KEY;
use quorate_types::{Digest, Payload, Requirements, Retry, TaskSpec, Time, Timeouts, TraceId};

use crate::command::SubmitNonce;
use crate::set_hash::digest_of;

/// Distinct shared parts that a shard remembers. At the limit it forgets all of them, which costs
/// only a second copy of those that are still in use.
const CACHED_MAX: usize = 4096;

/// The digest of a specification, which stands for it in the task's hash.
pub(super) fn body_digest(spec: &TaskSpec) -> Digest {
    digest_of("task-spec", spec)
}

/// The fields of a [`TaskSpec`] that tasks of one kind have in common.
#[derive(Debug, PartialEq, Eq)]
pub struct SharedSpec {
    /// The task's namespace.
    pub namespace: String,
    /// The queue that the task waits in.
    pub queue: String,
    /// The capabilities that the agent must have.
    pub capabilities: Vec<String>,
    content_type: String,
    pub(crate) priority: u8,
    pub(crate) timeouts: Timeouts,
    pub(crate) retry: Retry,
    pub(crate) retention_ms: u64,
    deterministic: bool,
    pub(crate) liars_max: u8,
}

impl SharedSpec {
    /// The same as [`TaskSpec::is_compared`].
    pub const fn is_compared(&self) -> bool {
        self.deterministic || self.liars_max > 0
    }

    fn of(spec: &TaskSpec) -> Self {
        let TaskSpec { priority, retention_ms, deterministic, liars_max, .. } = *spec;
        Self {
            namespace: spec.namespace.clone(),
            queue: spec.queue.clone(),
            capabilities: spec.capabilities.clone(),
            content_type: spec.content_type.clone(),
            priority,
            timeouts: spec.timeouts.clone(),
            retry: spec.retry.clone(),
            retention_ms,
            deterministic,
            liars_max,
        }
    }

    fn is_part_of(&self, spec: &TaskSpec) -> bool {
        let Self {
            namespace,
            queue,
            capabilities,
            content_type,
            priority,
            timeouts,
            retry,
            retention_ms,
            deterministic,
            liars_max,
        } = self;
        (namespace, queue, capabilities) == (&spec.namespace, &spec.queue, &spec.capabilities)
            && (content_type, timeouts, retry) == (&spec.content_type, &spec.timeouts, &spec.retry)
            && (*priority, *retention_ms) == (spec.priority, spec.retention_ms)
            && (*deterministic, *liars_max) == (spec.deterministic, spec.liars_max)
    }
}

/// A hash of the fields that [`SharedSpec`] has.
fn fingerprint(spec: &TaskSpec) -> u64 {
    let Timeouts { queue_ms, start_ms, heartbeat_ms, run_ms } = spec.timeouts;
    let Retry { attempts_max, backoff_ms, backoff_max_ms, jitter_ppm } = spec.retry;
    let mut hasher = DefaultHasher::new();
    (&spec.namespace, &spec.queue, &spec.capabilities, &spec.content_type).hash(&mut hasher);
    (spec.priority, spec.retention_ms, spec.deterministic, spec.liars_max).hash(&mut hasher);
    (queue_ms, start_ms, heartbeat_ms, run_ms).hash(&mut hasher);
    (attempts_max, backoff_ms, backoff_max_ms, jitter_ppm).hash(&mut hasher);
    hasher.finish()
}

#[derive(Debug)]
struct Kind {
    spec: SharedSpec,
    wanted: Arc<Requirements>,
}

/// The value by which a shard recognizes a repeated submission.
#[derive(Clone, Debug)]
pub(crate) enum Identity {
    Key(Arc<str>),
    Nonce(SubmitNonce),
    None,
}

#[derive(Debug)]
struct Extras {
    not_before: Option<Time>,
    deadline: Option<Time>,
    /// Ordered by name. A `BTreeMap` takes over 500 bytes for a single label.
    labels: Box<[(Box<str>, Box<str>)]>,
    fairness_key: Option<Box<str>>,
    session: Option<Box<(SessionId, SessionSettings)>>,
}

/// A [`TaskSpec`] in compact form, with the nonce of its submission.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    kind: Arc<Kind>,
    extras: Option<Arc<Extras>>,
    pub(crate) input: Payload,
    pub(crate) trace: TraceId,
    pub(crate) identity: Identity,
}

impl Deref for Spec {
    type Target = SharedSpec;

    fn deref(&self) -> &SharedSpec {
        &self.kind.spec
    }
}

impl Spec {
    pub(crate) fn requirements(&self) -> &Arc<Requirements> {
        &self.kind.wanted
    }

    pub(crate) fn not_before(&self) -> Option<Time> {
        self.extras.as_ref()?.not_before
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.extras.as_ref()?.deadline
    }

    pub(crate) fn key(&self) -> Option<&str> {
        if let Identity::Key(key) = &self.identity { Some(key) } else { None }
    }

    pub(crate) const fn nonce(&self) -> Option<SubmitNonce> {
        if let Identity::Nonce(nonce) = self.identity { Some(nonce) } else { None }
    }

    /// The same as [`TaskSpec::all_labels`].
    pub(crate) fn labels<'a, T: From<&'a str> + Ord>(&'a self) -> BTreeMap<T, T> {
        let key = self.fairness_key().map(|key| (LABEL_FAIRNESS_KEY, key));
        self.own_labels().chain(key).map(|(name, value)| (T::from(name), T::from(value))).collect()
    }

    /// The labels without the fairness key, ordered by name.
    pub(crate) fn label_list(&self) -> &[(Box<str>, Box<str>)] {
        self.extras.as_ref().map_or(&[], |extras| &extras.labels)
    }

    fn own_labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.label_list().iter().map(|(name, value)| (&**name, &**value))
    }

    pub(crate) fn fairness_key(&self) -> Option<&str> {
        self.extras.as_ref()?.fairness_key.as_deref()
    }

    /// The labels as programs see them.
    pub(crate) fn shown_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels();
        labels.extend(self.session().map(|id| (LABEL_SESSION.to_owned(), id.name().to_owned())));
        labels
    }

    /// The labels that a filter can match, without copying them.
    pub(super) fn searchable_labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let key = self.fairness_key().map(|key| (LABEL_FAIRNESS_KEY, key));
        let session = self.session().map(|id| (LABEL_SESSION, id.name()));
        self.own_labels().chain(key).chain(session)
    }

    pub(crate) fn session(&self) -> Option<&SessionId> {
        self.session_with_settings().map(|(id, _settings)| id)
    }

    pub(super) fn session_with_settings(&self) -> Option<&(SessionId, SessionSettings)> {
        self.extras.as_ref()?.session.as_deref()
    }

    fn session_target(&self) -> Option<SessionTarget> {
        let (id, settings) = self.session_with_settings()?;
        Some(SessionTarget { name: id.name().to_owned(), settings: *settings })
    }

    /// The specification as it was submitted.
    pub(crate) fn expand(&self) -> TaskSpec {
        TaskSpec {
            namespace: self.namespace.clone(),
            queue: self.queue.clone(),
            capabilities: self.capabilities.clone(),
            content_type: self.content_type.clone(),
            input: self.input.clone(),
            priority: self.priority,
            not_before: self.not_before(),
            deadline: self.deadline(),
            timeouts: self.timeouts.clone(),
            retry: self.retry.clone(),
            idempotency_key: self.key().map(str::to_owned),
            labels: self.own_labels().map(|(name, value)| (name.into(), value.into())).collect(),
            fairness_key: self.fairness_key().map(str::to_owned),
            trace: self.trace,
            retention_ms: self.retention_ms,
            deterministic: self.deterministic,
            liars_max: self.liars_max,
            session: self.session_target().map(Box::new),
        }
    }
}

/// Has the encoding of [`TaskSpec`], and spares a snapshot the allocations of [`Spec::expand`].
#[derive(Serialize)]
struct BorrowedSpec<'a> {
    namespace: &'a str,
    queue: &'a str,
    capabilities: &'a [String],
    content_type: &'a str,
    input: &'a Payload,
    priority: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_before: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline: Option<Time>,
    timeouts: &'a Timeouts,
    retry: &'a Retry,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<&'a str, &'a str>,
    trace: TraceId,
    retention_ms: u64,
    #[serde(skip_serializing_if = "Not::not")]
    deterministic: bool,
    #[serde(skip_serializing_if = "is_zero")]
    liars_max: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<SessionTarget>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u8) -> bool {
    *count == 0
}

impl Serialize for Spec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        BorrowedSpec {
            namespace: &self.namespace,
            queue: &self.queue,
            capabilities: &self.capabilities,
            content_type: &self.content_type,
            input: &self.input,
            priority: self.priority,
            not_before: self.not_before(),
            deadline: self.deadline(),
            timeouts: &self.timeouts,
            retry: &self.retry,
            idempotency_key: self.key(),
            labels: self.labels(),
            trace: self.trace,
            retention_ms: self.retention_ms,
            deterministic: self.deterministic,
            liars_max: self.liars_max,
            session: self.session_target(),
        }
        .serialize(serializer)
    }
}

/// The parts of a [`Spec`] that all tasks of a batch share.
pub(crate) struct Template {
    kind: Arc<Kind>,
    extras: Option<Arc<Extras>>,
}

impl Template {
    /// Takes the remaining fields from `spec`. The nonce is kept only without an idempotency key.
    pub(crate) fn fill(&self, spec: &mut TaskSpec, nonce: Option<SubmitNonce>) -> Spec {
        let identity = match spec.idempotency_key.take() {
            Some(key) => Identity::Key(key.into()),
            None => nonce.map_or(Identity::None, Identity::Nonce),
        };
        let (kind, extras) = (Arc::clone(&self.kind), self.extras.clone());
        Spec { kind, extras, input: std::mem::take(&mut spec.input), trace: spec.trace, identity }
    }
}

/// The shared parts of recent tasks, by fingerprint. Not replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpecCache(OrdMap<u64, Arc<Kind>>);

impl SpecCache {
    pub(crate) fn compact(&mut self, mut spec: TaskSpec, nonce: Option<SubmitNonce>) -> Spec {
        self.template(&spec).fill(&mut spec, nonce)
    }

    pub(crate) fn template(&mut self, spec: &TaskSpec) -> Template {
        let TaskSpec { not_before, deadline, ref labels, ref fairness_key, .. } = *spec;
        let has_times = not_before.is_some() || deadline.is_some();
        let has_names = !labels.is_empty() || fairness_key.is_some() || spec.session.is_some();
        let extras = (has_times || has_names).then(|| {
            let labels = labels.iter().map(|(name, value)| (name[..].into(), value[..].into()));
            let fairness_key = fairness_key.as_deref().map(Box::from);
            let settings = spec.session.as_ref().map(|target| target.settings);
            let session = SessionId::of(spec).zip(settings).map(Box::new);
            Arc::new(Extras {
                not_before,
                deadline,
                labels: labels.collect(),
                fairness_key,
                session,
            })
        });
        Template { kind: self.share(spec), extras }
    }

    fn share(&mut self, spec: &TaskSpec) -> Arc<Kind> {
        let fingerprint = fingerprint(spec);
        if let Some(known) = self.0.get(&fingerprint).filter(|known| known.spec.is_part_of(spec)) {
            return Arc::clone(known);
        }
        if self.0.len() >= CACHED_MAX {
            self.0.clear();
        }
        let wanted = Arc::new(spec.requirements());
        let kind = Arc::new(Kind { spec: SharedSpec::of(spec), wanted });
        self.0.insert(fingerprint, Arc::clone(&kind));
        kind
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::cbor;

    use super::*;

    #[test]
    fn compact_form_keeps_every_field_and_the_encoding() {
        let text = |text: &str| text.to_owned();
        let full = TaskSpec {
            namespace: text("space"),
            queue: text("queue"),
            capabilities: vec![text("b"), text("a")],
            content_type: text("text/plain"),
            input: Payload::Inline("input".into()),
            priority: 9,
            not_before: Some(Time(1)),
            deadline: Some(Time(2)),
            timeouts: Timeouts { run_ms: Some(3), ..Timeouts::default() },
            retry: Retry { attempts_max: 4, ..Retry::default() },
            idempotency_key: Some(text("key")),
            labels: [(text("z"), text("1")), (text("y"), text("2"))].into(),
            fairness_key: Some(text("tenant")),
            trace: TraceId(5),
            retention_ms: 6,
            deterministic: true,
            liars_max: 1,
            session: Some(Box::new(SessionTarget {
                name: text("name"),
                settings: SessionSettings::new(Some(7), None),
            })),
        };
        let only_deadline = TaskSpec { deadline: Some(Time(2)), ..TaskSpec::default() };
        let mut cache = SpecCache::default();
        for spec in [TaskSpec::default(), only_deadline, full] {
            let compact = cache.compact(spec.clone(), Some((1, 2, 3)));
            assert_eq!(compact.expand(), spec);
            assert_eq!(cbor::encode(&compact), cbor::encode(&spec));
            assert_eq!(**compact.requirements(), spec.requirements());
            assert_eq!(compact.nonce().is_some(), spec.idempotency_key.is_none());
        }
    }

    #[test]
    fn tasks_of_one_kind_share_their_strings_and_the_cache_is_bounded() {
        let mut cache = SpecCache::default();
        let mut kind = |retention_ms, trace| {
            let spec = TaskSpec { retention_ms, trace: TraceId(trace), ..TaskSpec::default() };
            cache.compact(spec, None).kind
        };
        assert!(Arc::ptr_eq(&kind(1, 1), &kind(1, 2)));
        assert!(!Arc::ptr_eq(&kind(1, 1), &kind(2, 1)));
        (0..).take(CACHED_MAX + 9).for_each(|retention_ms| drop(kind(retention_ms, 1)));
        assert!(cache.0.len() <= CACHED_MAX);
    }
}
