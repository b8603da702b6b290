//! The audit log, and the commands that it records. The log is replicated state, so readers see
//! what a quorum has committed. Its oldest entries are evicted first.

use quorate_types::access::{AuditDetail, AuditRecord};
use quorate_types::agent::Promote;
use quorate_types::plugin::{AuditEntry, RegistryChange};
use quorate_types::rotation::{Phase, RotationStep};
use quorate_types::text::printable;

use super::{System, council};
use crate::clock::ApplyAt;
use crate::command::{Actor, AuditNote, SystemCommand};
use crate::limits::clip;

/// Audit entries, each under 1 KiB.
const AUDIT_MAX: usize = 1000;
/// Denials among the audit entries.
const DENIALS_MAX: usize = 500;

impl System {
    /// Appends a completed or denied operation to the audit log.
    pub(crate) fn audit(&mut self, at: ApplyAt, note: AuditNote) {
        let AuditNote { operation: act, subject, denied } = note;
        let (index, at, tables) = (at.index, at.civil, self.tables_mut());
        let sanitize = |text: String| printable(&clip(text));
        let (act, subject, denied) = (sanitize(act), sanitize(subject), denied.map(sanitize));
        let denials = || tables.audit.values().filter(|entry| entry.denied.is_some());
        // Denials have their own limit, so a flood of them cannot evict all completed operations.
        let oldest = if denials().count() >= DENIALS_MAX {
            denials().next()
        } else {
            tables.audit.values().next().filter(|_oldest| tables.audit.len() >= AUDIT_MAX)
        };
        if let Some(oldest) = oldest.map(|entry| entry.index) {
            tables.audit.remove(&oldest);
            tables.actors.remove(&oldest);
            tables.audit_nodes.remove(&oldest);
        }
        tables.audit.insert(index, AuditEntry { index, at, act, subject, denied });
    }

    /// Records the actor of the entry being applied, if that entry was audited.
    pub(crate) fn name_actor(&mut self, at: ApplyAt, Actor { token, node }: Actor) {
        if !self.tables.audit.contains_key(&at.index) {
            return;
        }
        if let Some(token) = token {
            self.tables_mut().actors.insert(at.index, printable(&clip(token)));
        }
        if let Some(node) = node {
            self.tables_mut().audit_nodes.insert(at.index, node);
        }
    }

    pub(crate) fn with_node(&self, record: AuditRecord) -> AuditDetail {
        let node = self.tables.audit_nodes.get(&record.entry.index).copied();
        AuditDetail::new(record, node)
    }

    pub(crate) fn with_actor(&self, entry: AuditEntry) -> AuditRecord {
        AuditRecord { actor: self.tables.actors.get(&entry.index).cloned(), entry }
    }

    pub(crate) fn audit_log(&self, limit: usize) -> Vec<AuditEntry> {
        self.tables.audit.values().rev().take(limit).map(|entry| AuditEntry::clone(entry)).collect()
    }
}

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
        SystemCommand::SetSecret(id, _value) => {
            ("set secret", format!("{}/{}", id.namespace, id.name))
        }
        SystemCommand::RemoveSecret(id) => {
            ("remove secret", format!("{}/{}", id.namespace, id.name))
        }
        SystemCommand::RotateSecret(step) if system.has_rotated(*step) => return None,
        SystemCommand::RotateSecret(RotationStep::Start { old, new }) => {
            ("rotate cluster secret", format!("{old} to {new}: {}", Phase::Trust))
        }
        SystemCommand::RotateSecret(RotationStep::Enter(new, phase)) => {
            ("rotate cluster secret", format!("{} to {new}: {phase}", system.rotation()?.old))
        }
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
        | SystemCommand::ReencryptSecrets(_)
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
