//! The commands that the audit log records, and the text of their entries.

use quorate_types::access::AccessChange;
use quorate_types::agent::Promote;
use quorate_types::deployment::DeploymentName;
use quorate_types::plugin::RegistryChange;
use quorate_types::rotation::{Phase, RotationStep};

use super::council;
use super::drains::Drains;
use super::members::MemberList;
use super::rotation::Rotations;
use crate::command::{
    AuditNote, ClusterCommand, ClusterMember, DeploymentCommand, NewDeployment, SystemOperation,
};

/// Returns the audit entry for a command that changes the cluster's configuration or plugins.
/// Commands that nodes issue on their own produce events instead.
pub(super) fn audit_note(
    command: &SystemOperation,
    members: &MemberList,
    drains: &Drains,
    rotations: &Rotations,
) -> Option<AuditNote> {
    let (operation, subject) = match command {
        SystemOperation::OfferPolicy(offer) => {
            let policy = &offer.activate;
            let digest = policy.digest.short();
            ("apply policy", format!("{} ({digest}) to slot {}", policy.name, policy.slot))
        }
        SystemOperation::ActivatePolicyV1(policy) => {
            let digest = policy.digest.short();
            ("activate policy", format!("{} ({digest}) in slot {}", policy.name, policy.slot))
        }
        SystemOperation::RevertPolicy(revert) => {
            let subject =
                format!("epoch {} of slot {}: {}", revert.epoch, revert.slot, revert.reason);
            ("take policy back", subject)
        }
        SystemOperation::RemoveSlot(slot) => ("remove policy", format!("slot {slot}")),
        SystemOperation::ChangeRegistry(RegistryChange::Trust(publisher)) => {
            ("trust publisher", format!("{} ({})", publisher.name, publisher.key))
        }
        SystemOperation::ChangeRegistry(RegistryChange::Distrust(key)) => {
            ("distrust publisher", key.to_string())
        }
        SystemOperation::ChangeRegistry(RegistryChange::Add(release)) => {
            ("add plugin", format!("{}@{}", release.name, release.version))
        }
        SystemOperation::ChangeRegistry(RegistryChange::Remove(name, version)) => {
            ("remove plugin", format!("{name}@{version}"))
        }
        SystemOperation::ChangeRegistry(RegistryChange::Heed(decision)) => {
            ("follow decision", council::describe(decision))
        }
        SystemOperation::AdmitMember(member) => {
            ("admit member", format!("{} ({}) at {}", member.id, member.name, member.address))
        }
        SystemOperation::Cluster(command) => describe_cluster(command, members, drains)?,
        SystemOperation::Deployment(command) => describe_deployment(command)?,
        SystemOperation::SetSecret(id, _value) => {
            ("set secret", format!("{}/{}", id.namespace, id.name))
        }
        SystemOperation::RemoveSecret(id) => {
            ("remove secret", format!("{}/{}", id.namespace, id.name))
        }
        SystemOperation::RotateSecret(step) if rotations.has_taken(*step) => return None,
        SystemOperation::RotateSecret(RotationStep::Start { old, new }) => {
            ("rotate cluster secret", format!("{old} to {new}: {}", Phase::Trust))
        }
        SystemOperation::RotateSecret(RotationStep::Enter(new, phase)) => {
            ("rotate cluster secret", format!("{} to {new}: {phase}", rotations.latest()?.old))
        }
        SystemOperation::RemoveMember(node) => ("remove member", node.to_string()),
        SystemOperation::RaiseFeatureLevel(level) => ("raise feature level", level.to_string()),
        SystemOperation::Promote(Promote::Standby(agent), _) => {
            ("promote standby", agent.to_string())
        }
        SystemOperation::Promote(Promote::Replace(..), _)
        | SystemOperation::Register(_)
        | SystemOperation::SetLiveness(_)
        | SystemOperation::MoveAgents(_)
        | SystemOperation::Swarm(_)
        | SystemOperation::ReencryptSecrets(_)
        | SystemOperation::RemoveAgents { .. }
        | SystemOperation::NodeUp(_)
        | SystemOperation::NodeDown(_)
        | SystemOperation::RetireAgent(_)
        | SystemOperation::SetCapabilities(_)
        | SystemOperation::SeedMembers(_)
        | SystemOperation::ReserveVoters(_)
        | SystemOperation::AdvancePolicy(_)
        | SystemOperation::ReviewPolicy(_)
        | SystemOperation::Audit(_) => return None,
    };
    Some(AuditNote { operation: operation.to_owned(), subject, denied: None })
}

/// The operation and the subject of a command's audit entry. A repetition has none.
fn describe_cluster(
    command: &ClusterCommand,
    members: &MemberList,
    drains: &Drains,
) -> Option<(&'static str, String)> {
    Some(match command {
        ClusterCommand::ChangeAccess(AccessChange::CreateToken(token)) => {
            let scope: String =
                token.namespaces.iter().map(|name| format!(", namespace {name}")).collect();
            ("create token", format!("{} ({}{scope})", token.name, token.role))
        }
        ClusterCommand::ChangeAccess(AccessChange::CreateBackupToken(token)) => {
            ("create token", format!("{} (backups only)", token.name))
        }
        ClusterCommand::ChangeAccess(AccessChange::CreateCallToken(token, capabilities)) => {
            let called: Vec<&str> = capabilities.iter().map(String::as_str).collect();
            let scope: String =
                token.namespaces.iter().map(|name| format!(", namespace {name}")).collect();
            ("create token", format!("{} (only calls {}{scope})", token.name, called.join(", ")))
        }
        ClusterCommand::ChangeAccess(AccessChange::RevokeToken(name)) => {
            ("revoke token", name.clone())
        }
        ClusterCommand::ChangeAccess(AccessChange::Invite(new)) => {
            ("create invitation", format!("{} (uses: {})", new.hash.short(), new.uses))
        }
        ClusterCommand::ChangeAccess(AccessChange::InviteWorkers(new)) => {
            ("create invitation", format!("{} (workers, uses: {})", new.hash.short(), new.uses))
        }
        ClusterCommand::ChangeAccess(AccessChange::InviteRestricted(new, restriction)) => {
            let id = new.hash.short();
            let uses = new.uses;
            (
                "create invitation",
                format!("{id} (workers restricted to {restriction}, uses: {uses})"),
            )
        }
        ClusterCommand::Restrict(node, restriction) => {
            ("restrict member", format!("{node} to {restriction}"))
        }
        ClusterCommand::JoinWorker(ClusterMember { id, name, peer, address })
        | ClusterCommand::AdmitWorker(ClusterMember { id, name, peer, address })
            if members.members().all(|member| member.peer != *peer) =>
        {
            ("admit member", format!("{id} ({name}) at {address}, as a worker"))
        }
        ClusterCommand::AdmitRestricted(ClusterMember { id, name, peer, address })
            if members.members().all(|member| member.peer != *peer) =>
        {
            ("admit member", format!("{id} ({name}) at {address}, as a restricted worker"))
        }
        ClusterCommand::ChangeAccess(AccessChange::RevokeInvitation(id)) => {
            ("revoke invitation", id.clone())
        }
        ClusterCommand::Join(invitation, ClusterMember { id, name, peer, address })
            if members.members().all(|member| member.peer != *peer) =>
        {
            let by = invitation.map_or("the cluster's secret".to_owned(), |hash| {
                format!("invitation {}", hash.short())
            });
            ("admit member", format!("{id} ({name}) at {address}, by {by}"))
        }
        ClusterCommand::SetAddress(node, address) => {
            ("change address", format!("{node} to {address}"))
        }
        ClusterCommand::Drain(node, drain) if drains.is_drained_by_operator(*node) != *drain => {
            (if *drain { "drain node" } else { "undo drain" }, node.to_string())
        }
        ClusterCommand::Join(..)
        | ClusterCommand::JoinWorker(_)
        | ClusterCommand::AdmitWorker(_)
        | ClusterCommand::AdmitRestricted(_)
        | ClusterCommand::SetLabels(..)
        | ClusterCommand::RecordBackup(_)
        | ClusterCommand::Drain(..)
        | ClusterCommand::Stopping(..)
        | ClusterCommand::ReserveChosen(_) => return None,
    })
}

fn describe_deployment(command: &DeploymentCommand) -> Option<(&'static str, String)> {
    let subject = |id: &DeploymentName| format!("{}/{}", id.namespace, id.name);
    Some(match command {
        DeploymentCommand::Deploy(new) => {
            let NewDeployment { id, plugin, digest, spec, .. } = &**new;
            let id = subject(id);
            let digest = digest.short();
            let replicas = spec.replicas;
            ("deploy agent", format!("{id}: {plugin} ({digest}), replicas: {replicas}"))
        }
        DeploymentCommand::Deny(id, _reason) => ("deploy agent", subject(id)),
        DeploymentCommand::Scale(id, replicas) => {
            ("scale agent", format!("{} to {replicas}", subject(id)))
        }
        DeploymentCommand::RollBack(id, _checked) => ("roll back agent", subject(id)),
        DeploymentCommand::Undeploy(id) => ("undeploy agent", subject(id)),
        DeploymentCommand::Report(..)
        | DeploymentCommand::Place(_)
        | DeploymentCommand::SetVersions(_)
        | DeploymentCommand::Free(_) => return None,
    })
}
