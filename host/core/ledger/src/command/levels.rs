//! The feature levels of those commands whose level depends on their fields.

use quorate_types::Submission;
use quorate_types::agent::Registration;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::plugin::RegistryChange;
use quorate_types::recovery::{RecoveryPlan, TaskSelector};
use quorate_types::routing::has_long_label;
use quorate_types::run::Pause;
use quorate_types::service::SessionPack;
use quorate_types::worker::AttemptEnd;
use quorate_types::workflow::JournalWrite;

use super::*;
use crate::feature_level::*;

pub(super) fn registry_level(change: &RegistryChange) -> u32 {
    use RegistryChange::{Add, Distrust, Heed, Remove, Trust};
    match change {
        Trust(_) | Distrust(_) | Add(_) | Remove(..) => FEATURE_LEVEL_REGISTRY,
        Heed(_) => FEATURE_LEVEL_COUNCIL,
    }
}

/// The level of a command that needs `least` for a policy without rules.
pub(super) fn policy_level(policy: &Activate, least: u32) -> u32 {
    if policy.rules.is_default() { least } else { FEATURE_LEVEL_POLICY_RULES }
}

pub(super) fn cluster_level(command: &ClusterCommand) -> u32 {
    use AccessChange::*;
    use ClusterCommand::*;
    match command {
        ChangeAccess(CreateToken(_) | RevokeToken(_) | Invite(_) | RevokeInvitation(_))
        | Join(..)
        | SetAddress(..)
        | Drain(..)
        | ReserveChosen(_) => FEATURE_LEVEL_ACCESS,
        ChangeAccess(InviteWorkers(_)) | JoinWorker(_) | AdmitWorker(_) | SetLabels(..) => {
            FEATURE_LEVEL_WORKERS
        }
        ChangeAccess(InviteRestricted(..)) | Restrict(..) => FEATURE_LEVEL_RESTRICTIONS,
        ChangeAccess(CreateBackupToken(_)) | RecordBackup(_) => FEATURE_LEVEL_BACKUPS,
        ChangeAccess(CreateCallToken(..)) => FEATURE_LEVEL_CALL_TOKENS,
        Stopping(..) => FEATURE_LEVEL_DRAINS,
        AdmitRestricted(_) => FEATURE_LEVEL_SAFE_RUNS,
    }
}

pub(super) fn deployment_level(command: &DeploymentCommand) -> u32 {
    use DeploymentCommand::*;
    match command {
        Deploy(new) if new.spec.has_tcp_or_public() => FEATURE_LEVEL_SAFE_RUNS,
        Deploy(new) if new.from_source => FEATURE_LEVEL_SOURCE,
        Deploy(new) => spec_level(&new.spec),
        SetVersions(report) if report.checks_replay() => FEATURE_LEVEL_SAFE_RUNS,
        RollBack(..) => FEATURE_LEVEL_SAFE_RUNS,
        SetVersions(_) | Free(_) => FEATURE_LEVEL_SOURCE,
        Deny(..) | Scale(..) | Undeploy(_) | Report(..) | Place(_) => FEATURE_LEVEL_WORKERS,
    }
}

pub(super) fn schedule_level(command: &ScheduleCommand) -> u32 {
    use ScheduleCommand::{Add, Advance, Remove, Replace, SetPaused};
    match command {
        Replace(_) => FEATURE_LEVEL_SETUP,
        Advance(steps) if steps.iter().any(|step| step.compensates) => FEATURE_LEVEL_SAFE_RUNS,
        Advance(steps) if steps.iter().any(|step| step.applies_overlap) => FEATURE_LEVEL_QUOTAS,
        Advance(steps) if steps.iter().any(|step| step.closes_period) => FEATURE_LEVEL_CLOCK,
        Add(_) | SetPaused(..) | Remove(_) | Advance(_) => FEATURE_LEVEL_QUEUES,
    }
}

pub(super) fn submit_level(batch: &[Submission]) -> u32 {
    if batch.iter().any(|one| one.spec.session.is_some()) {
        FEATURE_LEVEL_SESSIONS
    } else if batch.iter().any(|one| one.delay_ms > 0) {
        FEATURE_LEVEL_QUEUES
    } else if batch.iter().any(|one| one.counts_lost) {
        FEATURE_LEVEL_FAILURE_HANDLING
    } else {
        FEATURE_LEVEL_FIRST
    }
}

pub(super) fn finish_level(attempts: &[(AttemptEnd, Option<RecoveryPlan>)]) -> u32 {
    if attempts.iter().any(|(end, _plan)| end.appends()) {
        return FEATURE_LEVEL_APPENDS;
    }

    let has_effects = attempts.iter().any(|(end, _plan)| end.effects.is_some());
    if has_effects { FEATURE_LEVEL_SESSIONS } else { FEATURE_LEVEL_WORKERS }
}

/// The level of a command that needs `least` for assignments without the rules of a safe run.
pub(super) fn assign_level(assignments: &[Assignment], least: u32) -> u32 {
    let is_new = |one: &Assignment| one.pauses_once_begun || one.checks_replay;
    if assignments.iter().any(is_new) { FEATURE_LEVEL_SAFE_RUNS } else { least }
}

/// The level of a command that needs `least` for a write that release 0.1.0 accepts.
pub(super) fn write_level(write: &JournalWrite, least: u32) -> u32 {
    if write.needs_safe_runs() { FEATURE_LEVEL_SAFE_RUNS } else { least }
}

pub(super) fn session_pack_level(pack: &SessionPack) -> u32 {
    if pack.has_key_parts() { FEATURE_LEVEL_SAFE_RUNS } else { FEATURE_LEVEL_SESSION_PACKS }
}

pub(super) const fn pause_level(pause: &Pause) -> u32 {
    if pause.until_retry { FEATURE_LEVEL_SAFE_RUNS } else { FEATURE_LEVEL_PAUSES }
}

pub(super) fn adoption_level(agents: &[AgentAdoption]) -> u32 {
    let is_new = |one: &AgentAdoption| one.loss.is_some() || one.status == AdoptedStatus::Standby;
    if agents.iter().any(is_new) { FEATURE_LEVEL_FAILURE_HANDLING } else { FEATURE_LEVEL_FIRST }
}

pub(super) fn loss_level(attempts: &[LostAttempt]) -> u32 {
    let spares = attempts.iter().any(|one| one.spares_suspect);
    if spares { FEATURE_LEVEL_SPARING } else { FEATURE_LEVEL_FAILURE_HANDLING }
}

pub(super) const fn capabilities_level(change: &SetCapabilities) -> u32 {
    if change.version.is_some() { FEATURE_LEVEL_SAFE_RUNS } else { FEATURE_LEVEL_CAPABILITIES }
}

pub(super) fn registration_level(registration: &Registration) -> u32 {
    if registration.profile.checks_replay() {
        FEATURE_LEVEL_SAFE_RUNS
    } else if registration.profile.streamed_bodies {
        FEATURE_LEVEL_STREAMS
    } else if registration.profile.describes_runs() {
        FEATURE_LEVEL_PAUSES
    } else if !registration.profile.is_default() {
        FEATURE_LEVEL_ROUTING
    } else if !registration.options.swarms.is_empty() {
        FEATURE_LEVEL_SWARMS
    } else if registration.options.is_default() {
        FEATURE_LEVEL_FAILURE_HANDLING
    } else {
        FEATURE_LEVEL_WORKERS
    }
}

pub(super) const fn key_level(key: &Idempotency) -> u32 {
    if key.owner.is_some() { FEATURE_LEVEL_CAPS } else { FEATURE_LEVEL_IDEMPOTENCY }
}

pub(super) const fn selector_level(selector: &TaskSelector) -> u32 {
    match selector {
        TaskSelector::Matching { labels, capabilities, .. }
            if !labels.is_empty() || !capabilities.is_empty() =>
        {
            FEATURE_LEVEL_QUEUES
        }
        TaskSelector::Id(_) | TaskSelector::Matching { .. } => FEATURE_LEVEL_FAILURE_HANDLING,
    }
}

pub(super) fn spec_level(spec: &DeploymentSpec) -> u32 {
    let grants =
        |name: &str| spec.grants.iter().flatten().any(|it| it.trim().eq_ignore_ascii_case(name));
    if has_long_label(&spec.labels) {
        FEATURE_LEVEL_LONG_LABELS
    } else if grants("api") {
        FEATURE_LEVEL_SOURCE
    } else if grants("files") || !spec.has_instance_settings_of(&DeploymentSpec::default()) {
        FEATURE_LEVEL_PROGRAMS
    } else if !spec.labels.is_empty() || spec.passthrough {
        FEATURE_LEVEL_ROUTING
    } else if !spec.env.is_empty() || !spec.secrets.is_empty() {
        FEATURE_LEVEL_SECRETS
    } else if !spec.swarms.is_empty() {
        FEATURE_LEVEL_SWARMS
    } else {
        FEATURE_LEVEL_WORKERS
    }
}

pub(super) fn quota_level(change: &QuotaChange) -> u32 {
    match &change.quota {
        Some(quota) if quota.queue.is_some() && quota.key.is_some() => FEATURE_LEVEL_QUEUE_KEYS,
        Some(quota) if quota.stored.deployments.or(quota.stored.blob_bytes).is_some() => {
            FEATURE_LEVEL_BLOB_CAPS
        }
        Some(quota) if !quota.stored.is_empty() => FEATURE_LEVEL_CAPS,
        Some(_) | None => FEATURE_LEVEL_QUOTAS,
    }
}
