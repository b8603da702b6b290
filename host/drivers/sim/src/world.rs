//! The state that all parts of a run share: the trace, the counters and the checkers. Nodes, the
//! network and clients report their observations here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::elapsed;
use quorate_ledger::{Command, Ledger, ShardCommand, Views};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, EventKind, GroupId, Index, NodeId, ShardLayout, Term};

use crate::checkers::{Checkers, GroupChecker};
use crate::disk::SimLog;
use crate::invariant::{CheckError, Invariant, Verdict, Violation};
use crate::stats::Stats;
use crate::trace::Trace;

/// Further violations are dropped, because they add no information.
const VIOLATIONS_MAX: usize = 16;

struct Journal {
    trace: Trace,
    violations: Vec<Violation>,
    faults: u64,
    stats: Stats,
}

struct WorldState {
    journal: Journal,
    checkers: Checkers,
    /// One checker per group, created when the first log is opened.
    groups: BTreeMap<GroupId, GroupChecker>,
    initial_voters: BTreeSet<NodeId>,
    stable: Option<StablePeriod>,
}

impl WorldState {
    fn system_voters(&self) -> Vec<BTreeSet<NodeId>> {
        let system = self.groups.get(&GroupId::SYSTEM).into_iter();
        system.flat_map(|it| it.voters.newest()).cloned().collect()
    }
}

/// A period without new faults, in which the nodes that reach a quorum must soon serve requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StablePeriod {
    pub(crate) since: Duration,
    pub(crate) handles: BTreeSet<NodeId>,
    /// The voter sets at the start of the period.
    voters: Vec<BTreeSet<NodeId>>,
}

/// The shared state of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct World(Arc<Mutex<WorldState>>);

impl World {
    pub(crate) fn new(keep_lines: bool, initial_voters: BTreeSet<NodeId>) -> Self {
        let journal = Journal {
            trace: Trace::new(keep_lines),
            violations: Vec::new(),
            faults: 0,
            stats: Stats::default(),
        };
        let (checkers, groups) = (Checkers::default(), BTreeMap::new());
        let state = WorldState { journal, checkers, groups, initial_voters, stable: None };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Traces a disk or network event.
    pub(crate) fn note(&self, node: NodeId, kind: &str, sizes: (u64, u64)) {
        self.0.lock().journal.trace.note(elapsed(), node.0, kind, sizes);
    }

    /// Traces a fault, and adds `count` to the number of faults.
    pub(crate) fn fault(&self, message: &str, count: u64) {
        let journal = &mut self.0.lock().journal;
        journal.faults += count;
        journal.trace.message(elapsed(), message);
    }

    /// Adds a message to the trace, without affecting its hash.
    pub(crate) fn annotate(&self, message: impl FnOnce() -> String) {
        self.0.lock().journal.trace.annotate(elapsed(), message);
    }

    /// Starts a stable period in which these nodes reach a quorum. An empty set ends the period.
    pub(crate) fn set_stable(&self, handles: BTreeSet<NodeId>) {
        let voters = self.voters();
        let stable = StablePeriod { since: elapsed(), handles, voters };
        self.0.lock().stable = Some(stable).filter(|stable| !stable.handles.is_empty());
    }

    /// The current stable period, unless the voters have changed since it started.
    pub(crate) fn stable_period(&self) -> Option<StablePeriod> {
        let stable = self.0.lock().stable.clone()?;
        (stable.voters == self.voters()).then_some(stable)
    }

    pub(crate) fn report(&self, invariant: Invariant, message: impl Into<String>) {
        self.record(invariant.violated(message));
    }

    pub(crate) fn record(&self, verdict: Verdict) {
        self.0.lock().journal.record(verdict);
    }

    pub(crate) fn check(&self, check: impl FnOnce(&mut Checkers) -> Verdict) {
        let mut state = self.0.lock();
        let verdict = check(&mut state.checkers);
        state.journal.record(verdict);
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Checkers)) {
        change(&mut self.0.lock().checkers);
    }

    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&Checkers) -> T) -> T {
        read(&self.0.lock().checkers)
    }

    /// The voter sets that may be in effect, in all groups.
    pub(crate) fn voters(&self) -> Vec<BTreeSet<NodeId>> {
        let state = self.0.lock();
        let sets = state.groups.values().flat_map(|checker| checker.voters.configs().flatten());
        sets.cloned().collect()
    }

    /// Checks a node's reply that a group's voters are exactly `voters`.
    pub(crate) fn acknowledged(&self, group: GroupId, voters: &BTreeSet<NodeId>) {
        self.with_group(group, |checker, _record| [checker.voters.acknowledged(voters)]);
    }

    pub(crate) fn count(&self, add: impl FnOnce(&mut Stats)) {
        add(&mut self.0.lock().journal.stats);
    }

    /// Checks the entries added to a node's log since the last call.
    pub(crate) fn check_log(&self, node: NodeId) {
        let state = &mut *self.0.lock();
        for checker in state.groups.values_mut() {
            let verdict = checker.check_log(node);
            state.journal.record_in(checker.group(), verdict);
        }
    }

    pub(crate) fn last_entry(&self, node: NodeId, group: GroupId) -> Option<Index> {
        self.0.lock().groups.get(&group)?.last_entry(node)
    }

    /// Checks the log that a starting node recovered.
    pub(crate) fn opened(&self, node: NodeId, layout: ShardLayout, log: &SimLog) {
        let state = &mut *self.0.lock();
        for group in layout.groups() {
            let create = || GroupChecker::new(group, state.initial_voters.clone());
            let verdict =
                state.groups.entry(group).or_insert_with(create).opened(node, log.clone());
            state.journal.record_in(group, verdict);
        }
    }

    /// Checks the term of a node that has started but not received any message yet.
    pub(crate) fn started(&self, node: NodeId, group: GroupId, term: Term) {
        self.with_group(group, |checker, _record| checker.started(node, term));
    }

    pub(crate) fn stopped(&self, node: NodeId) {
        let logs: Vec<_> = {
            let mut state = self.0.lock();
            state.groups.values_mut().map(|checker| checker.stopped(node)).collect()
        };
        drop(logs); // Outside the lock: dropping the last handle stops the log writer.
    }

    pub(crate) fn applied(
        &self,
        node: NodeId,
        (group, index): (GroupId, Index),
        events: &[EventKind],
        view: &Ledger,
    ) {
        // A batch of entries is reported with one state, which is checked with its last entry.
        let state = (view.index() <= index).then(|| (view.index(), view.digest()));
        self.check_new_entries(node, (group, index), events, view);
        self.with_group(group, |checker, journal| {
            let mark = state.map_or(0, |(_at, digest)| digest_prefix(&digest));
            journal.note_in((node, group), "applied", (index.0, mark));
            checker.applied(node, index, state)
        });

        let state = &mut *self.0.lock();
        let system = state.groups.get(&group).filter(|_checker| group == GroupId::SYSTEM);
        if let Some(voters) = system.and_then(|checker| checker.voters.newest().next()) {
            state.journal.record(state.checkers.blobs.follow(voters));
        }
    }

    /// Checks a node's reply that it has stored a blob.
    pub(crate) fn blob_stored(&self, digest: Digest) {
        let state = &mut *self.0.lock();
        let possible = state.system_voters();
        state.journal.record(state.checkers.blobs.stored(digest, &possible));
        state.journal.stats.blobs += 1;
    }

    /// Checks that a compaction has left every acknowledged blob.
    pub(crate) fn check_blobs(&self) {
        let state = &mut *self.0.lock();
        let possible = state.system_voters();
        state.journal.record(state.checkers.blobs.compacted(&possible));
    }

    pub(crate) fn restored(&self, node: NodeId, group: GroupId, index: Index, view: &Ledger) {
        let digest = view.digest();
        self.with_group(group, |checker, journal| {
            journal.note_in((node, group), "restored", (index.0, digest_prefix(&digest)));
            [checker.restored(node, index, (view.index(), digest))]
        });
    }

    pub(crate) fn leadership(
        &self,
        node: NodeId,
        group: GroupId,
        leader: Option<NodeId>,
        term: Term,
    ) {
        self.with_group(group, |checker, journal| {
            let sizes = (leader.map_or(0, |id| id.0), term.0);
            journal.note_in((node, group), "leader", sizes);
            checker.leadership(node, leader, term)
        });
    }

    fn with_group<const N: usize>(
        &self,
        group: GroupId,
        check: impl FnOnce(&mut GroupChecker, &mut Journal) -> [Verdict; N],
    ) {
        let state = &mut *self.0.lock();
        let Some(checker) = state.groups.get_mut(&group) else { return };
        for verdict in check(checker, &mut state.journal) {
            state.journal.record_in(group, verdict);
        }
    }

    /// Checks entries and their events once, in log order, when the first node applies them.
    fn check_new_entries(
        &self,
        node: NodeId,
        (group, index): (GroupId, Index),
        events: &[EventKind],
        view: &Ledger,
    ) {
        let mut state = self.0.lock();
        let WorldState { journal, checkers, groups, .. } = &mut *state;
        let unseen = groups.get_mut(&group).and_then(|checker| checker.unseen(node, index));
        let Some(mut commands) = unseen else { return };
        commands.iter().for_each(|(_at, command)| checkers.keys.applied(command));
        commands.iter().for_each(|(_at, command)| checkers.schedules.applied(group, command));
        for (_at, command) in &commands {
            journal.stats.batches += u64::from(matches!(command, Command::Batch(_)));
        }
        let newest = commands.pop_if(|(at, _)| *at == index).map(|(_, command)| command);
        if let Some(Command::Batch(batch)) = &newest
            && let Some(Command::Shard(ShardCommand::AssignIf(_, assignments))) = batch.last()
        {
            journal.stats.predicted += u64::try_from(assignments.len()).unwrap_or(u64::MAX);
        }
        for (at, command) in commands {
            journal.record_in(group, checkers.epochs.observe(group, at, Some(&command), &[]));
        }
        journal.record_in(group, checkers.epochs.observe(group, index, newest.as_ref(), events));
        checkers.schedules.follow_clock(group, view.clock_offset());
        checkers.watches.compacted(group, view.kv_compacted());
        journal.record_in(group, checkers.locks.follow(view, elapsed()));
        // The state may be ahead of the reported entry.
        if view.index() <= index {
            journal.record_in(group, checkers.epochs.compare(group, view));
        }
        for event in events {
            journal.trace.annotate(elapsed(), || format!("g{group} {index}: {event:?}"));
            let verdict = checkers.tasks.observe(index, event, &mut journal.stats);
            journal.record(verdict);
            let capability_of = |task| view.task(task)?.spec.capabilities.pop();
            journal
                .record_in(group, checkers.policies.observe((group, index), event, capability_of));
            let verdict = checkers.priority.observe(event, &mut journal.stats);
            journal.record(verdict);
            let verdict =
                checkers.schedules.observe((group, view.civil_time()), event, &mut journal.stats);
            journal.record(verdict);
            let verdict = checkers.quotas.observe(event, view, &mut journal.stats);
            journal.record(verdict);
            checkers.primaries.observe(event);
            checkers.archive.observe(event, view);
            checkers.erasure.observe(event);
            let verdict = checkers.workflows.observe(event, view, &mut journal.stats);
            journal.record(verdict);
            let verdict = checkers.sessions.observe(event, view, &mut journal.stats);
            journal.record(verdict);
        }
        if view.index() <= index {
            checkers.sessions.follow(view);
            let verdict = checkers.workflows.follow(view, &mut journal.stats);
            journal.record_in(group, verdict);
        }
        let verdict = checkers.primaries.check(view, &mut journal.stats);
        journal.record_in(group, verdict);
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.inspect(|checkers| {
            checkers.tasks.is_settled()
                && checkers.workflows.is_settled()
                && checkers.sessions.is_settled()
        })
    }

    /// Runs the final checks on a node's state.
    pub(crate) fn check_final(&self, node: NodeId, views: &Views, servers: &[NodeId]) {
        let removed = self.inspect(|checkers| checkers.erasure.removed_tasks(views));
        let counted = removed + views.counts(NAMESPACE_DEFAULT).values().sum::<u64>();
        let state = &mut *self.0.lock();
        for (group, checker) in &state.groups {
            let verdict =
                views.group(*group).map_or(Ok(()), |view| checker.check_final(node, view));
            state.journal.record_in(*group, verdict);
        }
        let views = &state.checkers.archive.load_all(views);
        let verdict = state.checkers.tasks.end(|task| views.task(task), counted, servers);
        state.journal.record(verdict);
        state.journal.record(state.checkers.workflows.end(views));
    }

    pub(crate) fn has_violations(&self) -> bool {
        !self.0.lock().journal.violations.is_empty()
    }

    /// Ends the run: drops the logs and returns the results.
    pub(crate) fn close(&self) -> RunResults {
        let mut state = self.0.lock();
        let WorldState { journal, checkers, .. } = &mut *state;
        checkers.workers.count(&checkers.tasks, &mut journal.stats);
        checkers.sessions.count(&mut journal.stats);
        let logs: Vec<_> = state.groups.values_mut().map(GroupChecker::take_logs).collect();
        let journal = &mut state.journal;
        let closed = RunResults {
            hash: journal.trace.hash(),
            events: journal.trace.events(),
            lines: journal.trace.take_lines(),
            violations: std::mem::take(&mut journal.violations),
            faults: journal.faults,
            stats: journal.stats,
        };
        drop(state);
        drop(logs);
        closed
    }
}

pub(crate) struct RunResults {
    pub(crate) hash: u64,
    pub(crate) events: u64,
    pub(crate) lines: Vec<String>,
    pub(crate) violations: Vec<Violation>,
    pub(crate) faults: u64,
    pub(crate) stats: Stats,
}

impl Journal {
    fn record(&mut self, verdict: Verdict) {
        let Err(CheckError { invariant, message }) = verdict else { return };
        let violation = Violation { at: elapsed(), invariant, message };
        self.trace.message(violation.at, &format!("{invariant}: {}", violation.message));
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    /// Records a verdict, and names the group in any violation.
    fn record_in(&mut self, group: GroupId, verdict: Verdict) {
        self.record(verdict.map_err(|error| CheckError {
            message: format!("group {group}: {}", error.message),
            ..error
        }));
    }

    fn note_in(&mut self, (node, group): (NodeId, GroupId), kind: &str, sizes: (u64, u64)) {
        self.trace.note_in(elapsed(), (node.0, group.0), kind, sizes);
    }
}

fn digest_prefix(digest: &Digest) -> u64 {
    digest.0.iter().take(8).fold(0, |word, byte| (word << 8) | u64::from(*byte))
}
