//! Size limits of the ledger, and validation of commands against them.
//!
//! Limits are replicated rules: a node with different limits would diverge. They are therefore
//! constants that change only with a feature level, or like [`TaskLimits`] they come from the log.

use serde::{Deserialize, Serialize};

use quorate_types::agent::AgentOptions;
use quorate_types::limits::{
    ATTEMPTS_MAX, BLOB_BYTES_MAX, BYZANTINE_MAX, CAPABILITIES_MAX, INLINE_BYTES_MAX, LABELS_MAX,
    REASON_BYTES_MAX, RETENTION_MS_MAX, SLOTS_PER_AGENT_MAX,
};
use quorate_types::policy_slot::PolicySlotName;
use quorate_types::rollout::{Plan, WHOLE_PPM};
use quorate_types::session::{SessionId, SessionSettings};
use quorate_types::text::clipped;
use quorate_types::workflow::TIMER_MS_MAX;
use quorate_types::{AgentSpec, Payload, RequestError, TaskSpec};

use crate::feature_level::FEATURE_LEVEL_SLOTS;
use crate::set_hash::canonical;

/// The maximum number of slots. Each agent plugin that was ever upgraded uses one. A slot with its
/// history takes up to a few hundred KiB, so the total stays within a snapshot's size.
pub(crate) const fn slots_max(feature_level: u32) -> usize {
    if feature_level < FEATURE_LEVEL_SLOTS { 64 } else { 1024 }
}

/// Adoptions per entry. Each is under 1 KiB, so they fill at most half of a command.
pub(crate) const ADOPTIONS_MAX: usize = 1024;

/// Lost attempts after which a task is assumed to crash its agents, and is dead-lettered. The limit
/// is generous because a rolling restart can cost a long task one attempt per node.
pub(crate) const LOST_MAX: u32 = 20;

/// Agents in one role: a primary and its standbys.
pub(crate) const ROLE_AGENTS_MAX: usize = 16;

/// Routing decisions stored per task, as the task explanation API documents.
pub(crate) const DECISIONS_MAX: usize = 16;

/// Policy epochs with an assignment count. The oldest epoch is evicted first.
pub(crate) const EPOCHS_MAX: usize = 64;

/// Records that one `Sweep` expires or purges. At microseconds each, later entries barely wait.
pub(crate) const SWEEP_MAX: usize = 1024;

/// Paused queues, in each shard and so in the cluster. Further pauses get `Full`.
pub(crate) const PAUSED_QUEUES_MAX: usize = 4096;

/// Schedules in one shard, which take 64 MiB if all have the largest input. More get `Full`.
pub(crate) const SCHEDULES_MAX: usize = 1024;

/// The retry delay for a `Busy` error, in milliseconds: enough for a few hundred completions.
pub(crate) const BUSY_RETRY_MS: u64 = 500;

/// The amount added to each counter by a generation reset. This covers eight days of lost history
/// at 100,000 entries a second. A 48-bit id allows 4,096 resets.
pub const GENERATION_GAP: u64 = 1 << 36;

/// With a shorter retention, events could expire before a reader that follows them has them.
const EVENTS_MS_MIN: u64 = 1000;

const NAME_BYTES_MAX: usize = 128;
const TEXT_BYTES_MAX: usize = 256;
const AGENT_QUEUES_MAX: usize = 64;
const AGENT_SWARMS_MAX: usize = 64;

const STAGES_MAX: usize = 16;
const STAGE_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
const CONFIG_BYTES_MAX: usize = 64 << 10;

/// One shard's limits on unfinished tasks. Submissions beyond either limit get `Busy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskLimits {
    /// The number of unfinished tasks.
    pub open_max: u64,
    /// The size of their inline inputs, bytes.
    pub open_bytes_max: u64,
}

impl TaskLimits {
    /// A backlog of a million tasks of 1 KiB, and headroom for those that pass through meanwhile.
    pub const DEFAULT: Self = Self { open_max: 1 << 20, open_bytes_max: 1 << 30 };

    pub(crate) fn map(self, change: fn(u64) -> u64) -> Self {
        Self { open_max: change(self.open_max), open_bytes_max: change(self.open_bytes_max) }
    }
}

canonical!(TaskLimits { open_max, open_bytes_max });

/// Capacity limits. Only tests use values other than the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Registered agents, including retired ones. At the limit, the longest-retired agent is
    /// evicted, or registration fails if there is none. At under 1 KiB each, they fit in 64 MiB.
    pub(crate) agents_max: usize,
    /// Unfinished tasks, and their inline bytes, until the log sets [`TaskLimits`].
    pub(crate) open_max: u64,
    pub(crate) open_bytes_max: u64,
    /// Finished tasks. Above this limit, tasks are purged before their retention ends.
    pub(crate) finished_max: usize,
    pub(crate) finished_bytes_max: u64,
    /// Kept tasks, each of which leaves about 31 bytes in memory once it is archived. Above this
    /// limit, or with `finished_bytes_max` of them in memory, new submissions are refused.
    pub(crate) kept_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            agents_max: 1 << 16,
            open_max: 100_000,
            open_bytes_max: 256 << 20,
            finished_max: 1_000_000,
            finished_bytes_max: 256 << 20,
            kept_max: 10_000_000,
        }
    }
}

/// Validates a text field of a member, a publisher, a plugin, a queue or a schedule.
pub fn check_name(what: &str, value: &str) -> Result<(), RequestError> {
    name(what, value)
}

/// Validates the name of a schedule or a quota, which appears in paths.
pub fn check_plain_name(what: &str, name: &str) -> Result<(), RequestError> {
    check_name(what, name)?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_plain) {
        return Ok(());
    }
    invalid(format!(
        "{what} is invalid: `{name}` must start with a letter or digit, and contain only letters, \
         digits, `.`, `_` and `-`"
    ))
}

/// Validates the specification of a task that is no turn.
///
/// # Errors
/// `Invalid` or `TooLarge`, naming the field.
pub fn check_task(spec: &TaskSpec) -> Result<(), RequestError> {
    spec.refuse_session("a child, or a task of a graph or a schedule,")?;
    check_task_fields(spec)
}

pub(crate) fn check_task_or_turn(spec: &TaskSpec, keeps_events: bool) -> Result<(), RequestError> {
    check_task_fields(spec)?;
    let Some((id, target)) = SessionId::of(spec).zip(spec.session.as_ref()) else { return Ok(()) };

    if spec.liars_max > 0 {
        // One node's changes to the state would decide the results of all the others.
        return invalid("a turn of a session cannot compare results".to_owned());
    }
    id.check()?;
    check_settings(target.settings, keeps_events)
}

/// Only a shard that keeps events takes 0 for no retention, because stored logs have refused it.
pub(crate) fn check_settings(
    settings: SessionSettings,
    keeps_events: bool,
) -> Result<(), RequestError> {
    let retention_ms = settings.events_ms.filter(|ms| *ms > 0 || !keeps_events);
    if let Some(ms) = retention_ms.filter(|ms| *ms < EVENTS_MS_MIN) {
        return invalid(format!("events_ms is {ms}; it must be at least {EVENTS_MS_MIN}"));
    }
    check_timer("idle_ms", settings.idle_ms.unwrap_or(0))?;
    check_timer("events_ms", settings.events_ms.unwrap_or(0))
}

fn check_task_fields(spec: &TaskSpec) -> Result<(), RequestError> {
    name("namespace", &spec.namespace)?;
    name("queue", &spec.queue)?;
    text("content_type", &spec.content_type)?;
    capabilities(&spec.capabilities)?;
    check_payload("input", &spec.input)?;
    spec.idempotency_key.as_deref().map_or(Ok(()), |key| text("idempotency_key", key))?;
    if spec.priority > 9 {
        return invalid(format!("priority is {}; it must be from 0 to 9", spec.priority));
    }
    let labels = spec.all_labels();
    if labels.len() > LABELS_MAX {
        return invalid(format!("too many labels: {}; the limit is {LABELS_MAX}", labels.len()));
    }
    for (label, value) in labels.iter() {
        name("a label", label)?;
        (value.len() <= TEXT_BYTES_MAX)
            .then_some(())
            .ok_or_else(|| too_large(&format!("label `{label}`"), value.len(), TEXT_BYTES_MAX))?;
    }
    if !(1..=ATTEMPTS_MAX).contains(&spec.retry.attempts_max) {
        return invalid(format!("retry.attempts_max must be from 1 to {ATTEMPTS_MAX}"));
    }
    if spec.retry.jitter_ppm > 1_000_000 {
        return invalid("retry.jitter_ppm must be from 0 to 1000000".to_owned());
    }
    if spec.liars_max > 0 && !spec.deterministic {
        let reason = "liars_max requires a task that is declared `deterministic`";
        return invalid(reason.to_owned());
    }
    if spec.liars_max > BYZANTINE_MAX {
        return invalid(format!(
            "liars_max is {}; it must be from 0 to {BYZANTINE_MAX}",
            spec.liars_max
        ));
    }
    if spec.retention_ms > RETENTION_MS_MAX {
        return invalid(format!("retention_ms must be at most {RETENTION_MS_MAX} (30 days)"));
    }
    Ok(())
}

/// Validates an agent specification.
///
/// # Errors
/// `Invalid` or `TooLarge`, naming the field.
pub fn check_agent(spec: &AgentSpec) -> Result<(), RequestError> {
    name("namespace", &spec.namespace)?;
    name("name", &spec.name)?;
    capabilities(spec.capabilities.names())?;
    if !(1..=SLOTS_PER_AGENT_MAX).contains(&spec.slots) {
        return invalid(format!("slots must be from 1 to {SLOTS_PER_AGENT_MAX}"));
    }
    Ok(())
}

/// Validates the optional parts of an agent's registration.
///
/// # Errors
/// `Invalid` or `TooLarge`, naming the field.
pub fn check_options(options: &AgentOptions) -> Result<(), RequestError> {
    let AgentOptions { calls: _, queues, deployment, swarms } = options;
    for (what, names, limit) in
        [("queue", queues, AGENT_QUEUES_MAX), ("swarm", swarms, AGENT_SWARMS_MAX)]
    {
        if names.len() > limit {
            return invalid(format!("too many {what}s: {}; the limit is {limit}", names.len()));
        }
        names.iter().try_for_each(|one| name(&format!("a {what}"), one))?;
    }
    deployment.as_deref().map_or(Ok(()), |deployment| name("deployment", deployment))
}

/// Validates the size of an inline payload or a blob.
///
/// # Errors
/// `TooLarge`, naming `what`.
pub fn check_payload(what: &str, payload: &Payload) -> Result<(), RequestError> {
    match payload {
        Payload::Inline(bytes) if bytes.len() > INLINE_BYTES_MAX => {
            Err(too_large(&format!("{what} (inline)"), bytes.len(), INLINE_BYTES_MAX))
        }
        Payload::Blob { size, .. } if *size > BLOB_BYTES_MAX => Err(RequestError::TooLarge {
            what: format!("{what} (blob)"),
            got: *size,
            limit: BLOB_BYTES_MAX,
        }),
        Payload::Inline(_) | Payload::Blob { .. } => Ok(()),
    }
}

pub(crate) fn check_timer(what: &str, ms: u64) -> Result<(), RequestError> {
    if ms > TIMER_MS_MAX {
        return invalid(format!("{what} is {ms}; it must be at most {TIMER_MS_MAX} (10 years)"));
    }
    Ok(())
}

/// Validates a policy's slot, name, world and the size of its configuration.
pub fn check_policy(
    slot: &str,
    policy: &str,
    world: &str,
    config: &[u8],
) -> Result<(), RequestError> {
    match PolicySlotName::parse(slot) {
        Some(parsed) => parsed.check()?,
        None => name("slot", slot)?,
    }
    name("name", policy)?;
    text("world", world)?;
    if config.len() > CONFIG_BYTES_MAX {
        return Err(too_large("config", config.len(), CONFIG_BYTES_MAX));
    }
    Ok(())
}

/// Validates a rollout plan.
///
/// # Errors
/// `Invalid`, naming the exceeded limit.
pub fn check_plan(plan: &Plan) -> Result<(), RequestError> {
    if plan.stages.len() > STAGES_MAX {
        return invalid(format!(
            "too many stages: {}; the limit is {STAGES_MAX}",
            plan.stages.len()
        ));
    }
    if plan.stages.iter().any(|stage| stage.share_ppm > WHOLE_PPM) {
        return invalid("a stage's share of calls must be at most 100%".to_owned());
    }
    let durations = plan.stages.iter().map(|stage| stage.span_ms).chain([plan.soak_ms]);
    if durations.max().is_some_and(|longest| longest > STAGE_MS_MAX) {
        return invalid("a stage or soak period must last at most 7 days".to_owned());
    }
    Ok(())
}

pub(crate) fn clip(reason: String) -> String {
    clipped(reason, REASON_BYTES_MAX)
}

fn capabilities(names: &[String]) -> Result<(), RequestError> {
    if names.len() > CAPABILITIES_MAX {
        return invalid(format!(
            "too many capabilities: {}; the limit is {CAPABILITIES_MAX}",
            names.len()
        ));
    }
    names.iter().try_for_each(|capability| name("a capability", capability))
}

fn name(what: &str, value: &str) -> Result<(), RequestError> {
    bounded(what, value, NAME_BYTES_MAX)
}

fn text(what: &str, value: &str) -> Result<(), RequestError> {
    bounded(what, value, TEXT_BYTES_MAX)
}

fn bounded(what: &str, value: &str, limit: usize) -> Result<(), RequestError> {
    if value.is_empty() {
        return invalid(format!("{what} must not be empty"));
    }
    if value.len() > limit { Err(too_large(what, value.len(), limit)) } else { Ok(()) }
}

fn invalid(reason: String) -> Result<(), RequestError> {
    Err(RequestError::Invalid(reason))
}

fn too_large(what: &str, got: usize, limit: usize) -> RequestError {
    let bytes = |count| u64::try_from(count).unwrap_or(u64::MAX);
    RequestError::TooLarge { what: what.to_owned(), got: bytes(got), limit: bytes(limit) }
}
