//! The commands that the audit log records, and their descriptions.

use quorate_types::agent::Promote;
use quorate_types::plugin::RegistryChange;

use super::{System, council};
use crate::command::{AuditNote, SystemCommand};

/// Returns the audit entry for a command that changes the cluster's configuration or plugins.
/// Commands that nodes issue on their own produce events instead.
pub(super) fn audit_note(system: &System, command: &SystemCommand) -> Option<AuditNote> {
    let (operation, subject) = match command {
        SystemCommand::OfferPolicy(offer) => {
            let policy = &offer.activate;
            let digest = policy.digest.short();
            ("apply policy", format!("{} ({digest}) to slot {}", policy.name, policy.slot))
        }
        SystemCommand::ActivatePolicy(policy) => {
            let digest = policy.digest.short();
            ("activate policy", format!("{} ({digest}) in slot {}", policy.name, policy.slot))
        }
        SystemCommand::RevertPolicy(revert) => {
            let subject =
                format!("epoch {} of slot {}: {}", revert.epoch, revert.slot, revert.reason);
            ("take policy back", subject)
        }
        SystemCommand::ChangeRegistry(RegistryChange::Trust(publisher)) => {
            ("trust publisher", format!("{} ({})", publisher.name, publisher.key))
        }
        SystemCommand::ChangeRegistry(RegistryChange::Distrust(key)) => {
            ("distrust publisher", key.to_string())
        }
        SystemCommand::ChangeRegistry(RegistryChange::Add(release)) => {
            ("add plugin", format!("{}@{}", release.name, release.version))
        }
        SystemCommand::ChangeRegistry(RegistryChange::Remove(name, version)) => {
            ("remove plugin", format!("{name}@{version}"))
        }
        SystemCommand::ChangeRegistry(RegistryChange::Heed(decision)) => {
            ("follow decision", council::describe(decision))
        }
        SystemCommand::AdmitMember(member) => {
            ("admit member", format!("{} ({}) at {}", member.id, member.name, member.address))
        }
        SystemCommand::Cluster(command) => system.describe(command)?,
        SystemCommand::Deployment(command) => command.describe()?,
        SystemCommand::RemoveMember(node) => ("remove member", node.to_string()),
        SystemCommand::RaiseFeatureLevel(level) => ("raise feature level", level.to_string()),
        SystemCommand::Promote(Promote::Standby(agent), _) => {
            ("promote standby", agent.to_string())
        }
        SystemCommand::Promote(Promote::Replace(..), _)
        | SystemCommand::Register(_)
        | SystemCommand::SetLiveness(_)
        | SystemCommand::MoveAgents(_)
        | SystemCommand::Swarm(_)
        | SystemCommand::RemoveAgents { .. }
        | SystemCommand::NodeUp(_)
        | SystemCommand::NodeDown(_)
        | SystemCommand::RegisterAgent(_)
        | SystemCommand::RetireAgent(_)
        | SystemCommand::SetCapabilities(_)
        | SystemCommand::SeedMembers(_)
        | SystemCommand::ReserveVoters(_)
        | SystemCommand::AdvancePolicy(_)
        | SystemCommand::Audit(_) => return None,
    };
    Some(AuditNote { operation: operation.to_owned(), subject, denied: None })
}
