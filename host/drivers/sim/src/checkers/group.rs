//! The checkers of one Raft group, together with each node's log of that group.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::{Command, CommandKind, Ledger};
use quorate_raft::{LogEntry, log_entry};
use quorate_storage::Record;
use quorate_types::{Digest, GroupId, Index, NodeId, Term};

use super::{GroupLog, LogView as _, committed, entries, leaders, states, terms, voters};
use crate::disk::SimLog;
use crate::invariant::Verdict;

/// Checks one group across all nodes and restarts.
pub(crate) struct GroupChecker {
    group: GroupId,
    committed: committed::Committed,
    entries: entries::Entries,
    leaders: leaders::Leaders,
    states: states::States,
    terms: terms::Terms,
    pub(crate) voters: voters::Voters,
    logs: BTreeMap<NodeId, GroupLog>,
    /// The highest index that any node has applied.
    applied: Index,
}

impl GroupChecker {
    pub(crate) fn new(group: GroupId, initial_voters: BTreeSet<NodeId>) -> Self {
        Self {
            group,
            committed: committed::Committed::default(),
            entries: entries::Entries::default(),
            leaders: leaders::Leaders::default(),
            states: states::States::default(),
            terms: terms::Terms::default(),
            voters: voters::Voters::new(initial_voters),
            logs: BTreeMap::new(),
            applied: Index(0),
        }
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    /// Checks the entries added to a node's log since the last call.
    pub(crate) fn check_log(&mut self, node: NodeId) -> Verdict {
        let verdict = self.logs.get(&node).map_or(Ok(()), |log| self.entries.observe(node, log));
        for (at, sets) in self.entries.take_voters() {
            self.voters.appended(at, sets);
        }
        verdict
    }

    pub(crate) fn last_entry(&self, node: NodeId) -> Option<Index> {
        self.logs.get(&node)?.last().map(|(index, _)| index)
    }

    /// Checks the log that a starting node recovered.
    pub(crate) fn opened(&mut self, node: NodeId, log: SimLog) -> Verdict {
        self.logs.insert(node, GroupLog { group: self.group, log });
        // Check immediately, because a leader soon overwrites what recovery got wrong.
        self.check_log(node)?;
        self.committed.check_all_durable(&self.logs, &self.voters)
    }

    /// Checks the term and snapshot of a node that has started but not received any message yet.
    pub(crate) fn started(&self, node: NodeId, term: Term) -> [Verdict; 2] {
        [self.terms.started(node, term), self.committed.started(node)]
    }

    /// Forgets a stopped node, and returns its log for the caller to drop.
    pub(crate) fn stopped(&mut self, node: NodeId) -> Option<GroupLog> {
        self.entries.forget(node);
        self.committed.forget(node);
        self.logs.remove(&node)
    }

    /// The commands up to `index` that no node applied before, limited to the kinds that checkers
    /// read. `None` if another node has already applied `index`.
    pub(crate) fn unseen(&mut self, node: NodeId, index: Index) -> Option<Vec<(Index, Command)>> {
        let from = self.applied;
        if index <= from {
            return None;
        }
        self.applied = index;
        let log = self.logs.get(&node)?;
        let fresh = log.read(Index(from.0 + 1)..Index(index.0 + 1)).into_iter();
        Some(fresh.filter_map(|record| Some((record.index, decode_checked(record)?))).collect())
    }

    pub(crate) fn applied(
        &mut self,
        node: NodeId,
        index: Index,
        state: Option<(Index, Digest)>,
    ) -> [Verdict; 2] {
        let state = state.map_or(Ok(()), |(at, digest)| self.states.observe(node, at, digest));
        let seen = self.check_log(node);
        let log = self.logs.get(&node).map_or(Ok(()), |log| {
            seen?;
            self.committed.observe(node, index, log, &mut self.voters)?;
            self.committed.check_durable(index, &self.logs, &self.voters)
        });
        [state, log]
    }

    pub(crate) fn restored(
        &mut self,
        node: NodeId,
        index: Index,
        (at, digest): (Index, Digest),
    ) -> Verdict {
        self.committed.restored(node, index);
        self.states.observe(node, at, digest)
    }

    pub(crate) fn leadership(
        &mut self,
        node: NodeId,
        leader: Option<NodeId>,
        term: Term,
    ) -> [Verdict; 2] {
        self.terms.observe(node, term);
        let Some(leader) = leader else { return [Ok(()), Ok(())] };
        let one = self.leaders.observe(term, leader);
        let seen = self.check_log(node);
        let whole = match self.logs.get(&node) {
            Some(log) if leader == node => seen
                .and_then(|()| self.voters.check_leader(node, term))
                .and_then(|()| self.committed.check_leader(node, term, log)),
            Some(_) | None => seen,
        };
        [one, whole]
    }

    /// The final check: the incremental digest of the state equals the recomputed one.
    pub(crate) fn check_final(&self, node: NodeId, view: &Ledger) -> Verdict {
        self.states.recompute(node, view.digest(), view.recompute_digest())
    }

    pub(crate) fn take_logs(&mut self) -> Vec<GroupLog> {
        std::mem::take(&mut self.logs).into_values().collect()
    }
}

/// Decodes the kinds of command that a checker reads.
fn decode_checked(record: Record) -> Option<Command> {
    use CommandKind::{
        AdoptAgents, AdoptPolicy, AdoptScopes, Assign, Batch, Kv, PauseQueue, SetClock,
    };
    let Ok(LogEntry::Command(entry)) = log_entry(record.payload) else { return None };
    let kind = CommandKind::of(&entry)?;
    if !matches!(
        kind,
        Batch | Assign | AdoptAgents | AdoptPolicy | AdoptScopes | PauseQueue | Kv | SetClock
    ) {
        return None;
    }
    Command::decode(&entry).ok().map(|(command, _at)| command)
}
