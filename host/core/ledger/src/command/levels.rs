//! The feature levels of those commands whose level depends on their fields.

use quorate_types::Submission;
use quorate_types::feature_level::*;
use quorate_types::plugin::RegistryChange;
use quorate_types::recovery::RecoveryPlan;
use quorate_types::worker::AttemptEnd;

use super::*;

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
    }
}

pub(super) fn deployment_level(command: &DeploymentCommand) -> u32 {
    use DeploymentCommand::{Deny, Deploy, Free, Place, Report, Scale, SetVersions, Undeploy};
    match command {
        Deploy(new) if new.from_source => FEATURE_LEVEL_SOURCE,
        Deploy(new) => new.spec.level(),
        SetVersions(_) | Free(_) => FEATURE_LEVEL_SOURCE,
        Deny(..) | Scale(..) | Undeploy(_) | Report(..) | Place(_) => FEATURE_LEVEL_WORKERS,
    }
}

pub(super) fn schedule_level(command: &ScheduleCommand) -> u32 {
    use ScheduleCommand::{Add, Advance, Remove, Replace, SetPaused};
    match command {
        Replace(_) => FEATURE_LEVEL_SETUP,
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

pub(super) fn adoption_level(agents: &[AgentAdoption]) -> u32 {
    let is_new = |one: &AgentAdoption| one.loss.is_some() || one.status == AdoptedStatus::Standby;
    if agents.iter().any(is_new) { FEATURE_LEVEL_FAILURE_HANDLING } else { FEATURE_LEVEL_FIRST }
}

pub(super) fn loss_level(attempts: &[LostAttempt]) -> u32 {
    let spares = attempts.iter().any(|one| one.spares_suspect);
    if spares { LostAttempt::FEATURE_LEVEL_SPARING } else { FEATURE_LEVEL_FAILURE_HANDLING }
}
