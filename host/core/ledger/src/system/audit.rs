//! The audit log. It is replicated state, so readers see what a quorum has committed. Its oldest
//! entries are evicted first.

use std::sync::Arc;

use quorate_types::access::{AuditDetail, AuditRecord};
use quorate_types::plugin::AuditEntry;
use quorate_types::text::printable;
use quorate_types::{Index, NodeId};

use super::table::{Item, Stored, Table};
use crate::clock::ApplyAt;
use crate::command::{Actor, AuditNote};
use crate::limits::clip;

/// Audit entries, each under 1 KiB.
const AUDIT_MAX: usize = 1000;
/// Denials among the audit entries.
const DENIALS_MAX: usize = 500;

#[derive(Clone, Debug)]
pub(crate) struct AuditLog {
    entries: Table<Index, Arc<AuditEntry>>,
    /// The name of the token that caused an entry.
    actors: Table<Index, String>,
    /// The node through which the change of an entry came.
    nodes: Table<Index, NodeId>,
}

fn sanitize(text: String) -> String {
    printable(&clip(text))
}

impl AuditLog {
    pub(super) fn new() -> Self {
        Self {
            entries: Table::new(|_index, entry| Item::Audit(entry)),
            actors: Table::new(Item::Actor),
            nodes: Table::new(Item::AuditNode),
        }
    }

    pub(super) fn tables(&self) -> [&dyn Stored; 3] {
        [&self.entries, &self.actors, &self.nodes]
    }

    /// Appends a completed or denied operation.
    pub(super) fn append(&mut self, at: ApplyAt, note: AuditNote) {
        // Denials have their own limit, so a flood of them cannot evict all completed operations.
        let denials = || self.entries.values().filter(|entry| entry.denied.is_some());
        let oldest = if denials().count() >= DENIALS_MAX {
            denials().next()
        } else {
            self.entries.values().next().filter(|_oldest| self.entries.len() >= AUDIT_MAX)
        };
        if let Some(oldest) = oldest.map(|entry| entry.index) {
            self.entries.remove(&oldest);
            self.actors.remove(&oldest);
            self.nodes.remove(&oldest);
        }

        let entry = AuditEntry {
            index: at.index,
            at: at.civil,
            act: sanitize(note.operation),
            subject: sanitize(note.subject),
            denied: note.denied.map(sanitize),
        };
        self.entries.insert(at.index, entry);
    }

    /// Records the actor of the log entry at `index`, if that entry was audited.
    pub(super) fn name_actor(&mut self, index: Index, Actor { token, node }: Actor) {
        if !self.entries.contains_key(&index) {
            return;
        }

        if let Some(token) = token {
            self.actors.insert(index, sanitize(token));
        }
        if let Some(node) = node {
            self.nodes.insert(index, node);
        }
    }

    pub(crate) fn with_node(&self, record: AuditRecord) -> AuditDetail {
        let node = self.nodes.get(&record.entry.index).copied();
        AuditDetail::new(record, node)
    }

    pub(crate) fn with_actor(&self, entry: AuditEntry) -> AuditRecord {
        AuditRecord { actor: self.actors.get(&entry.index).cloned(), entry }
    }

    /// The latest entries, newest first.
    pub(crate) fn latest(&self, limit: usize) -> Vec<AuditEntry> {
        self.entries.values().rev().take(limit).map(|entry| AuditEntry::clone(entry)).collect()
    }

    pub(super) fn restore_entry(&mut self, entry: Arc<AuditEntry>) {
        self.entries.insert(entry.index, entry);
    }

    pub(super) fn restore_actor(&mut self, index: Index, actor: String) {
        self.actors.insert(index, actor);
    }

    pub(super) fn restore_node(&mut self, index: Index, node: NodeId) {
        self.nodes.insert(index, node);
    }
}
