//! Copies the blobs to the voters of the next configuration, before the members change.
//!
//! The leader opens a *round*, from which on every upload needs a majority of the new voters too.
//! It then asks each new voter to *sync*: to list the blobs of all its peers and copy what it lacks.
//! An upload that was acknowledged before the round is on a majority of the old voters, so a sync
//! that has read a majority of them has found it. The change goes ahead once every added voter, and
//! a majority of the new ones, has finished such a sync.
//!
//! A sync copies unreferenced blobs as well, because their references may still follow.
//!
//! A round stays in the leader's memory for one term. Another leader opens its own, and once the
//! change is in the log, the log tells uploads which voters count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_kernel::GroupChangeError;
use quorate_raft::{MembersError, Raft};
use quorate_types::quorum::majority;
use quorate_types::{Disk, Network, NodeId, RequestError, Term};

use super::frame::{Frame, SyncReport};
use super::peers::has_majority;
use super::{BlobExchange, now};

/// An attempt reports its progress after this long. The next attempt continues its round.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
/// A round ends if nobody has continued it for this long, so that uploads stop depending on it.
const ROUND_TIME: Duration = Duration::from_secs(8);
/// Longer than Raft can take over a change: it waits for the new voters, and then for two commits.
const COMMIT_TIME: Duration = Duration::from_secs(60);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The change that a round prepares.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    Voters(BTreeSet<NodeId>),
    Remove(NodeId),
}

/// The state of one server's sync, as the leader last heard it.
#[derive(Clone, Debug)]
enum Progress {
    Running { run: u64, left: u64 },
    Finished(SyncReport),
}

#[derive(Clone, Debug)]
struct Round<I> {
    /// Distinguishes the round from a later one with the same goal.
    number: u64,
    term: Term,
    expires: I,
    progress: BTreeMap<NodeId, Progress>,
}

/// The open rounds of this node. There is at most one for each request in flight.
#[derive(Debug)]
pub(super) struct Rounds<I> {
    open: BTreeMap<Goal, Round<I>>,
    last_number: u64,
}

impl<I> Default for Rounds<I> {
    fn default() -> Self {
        Self { open: BTreeMap::new(), last_number: 0 }
    }
}

impl<I: Instant> Rounds<I> {
    /// The voter sets of which uploads need a majority, although they are not in the log yet.
    pub(super) fn planned_voters(&mut self, now: I) -> Vec<BTreeSet<NodeId>> {
        self.open.retain(|_goal, round| round.expires > now);
        let planned = self.open.keys().filter_map(|goal| match goal {
            Goal::Voters(voters) => Some(voters.clone()),
            Goal::Remove(_) => None,
        });
        planned.collect()
    }

    /// Returns a copy of the goal's round, which is opened unless it has lasted until now.
    fn resume(&mut self, now: I, term: Term, goal: &Goal) -> Round<I> {
        self.open.retain(|_goal, round| round.expires > now && round.term == term);
        self.last_number += 1;

        let number = self.last_number;
        let new = || Round { number, term, expires: now, progress: BTreeMap::new() };
        let round = self.open.entry(goal.clone()).or_insert_with(new);
        round.expires = now + ROUND_TIME;
        round.clone()
    }

    /// Stores a copy's progress and extends its round. Returns false if that has ended meanwhile.
    fn extend(&mut self, now: I, goal: &Goal, copy: &Round<I>, time: Duration) -> bool {
        let is_same = |round: &&mut Round<I>| round.number == copy.number && round.expires > now;
        let Some(round) = self.open.get_mut(goal).filter(is_same) else { return false };
        round.progress.clone_from(&copy.progress);
        round.expires = now + time;
        true
    }

    fn close(&mut self, goal: &Goal) {
        self.open.remove(goal);
    }
}

/// The syncs of this server, which its keeper runs one at a time. They are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct SyncRuns {
    wanted: u64,
    started: u64,
    finished: Option<(u64, SyncReport)>,
    /// The blobs that remain of the keeper's current copy.
    left: u64,
}

impl SyncRuns {
    /// Starts a run if one is wanted, and returns whether it did.
    pub(super) fn start(&mut self) -> bool {
        let is_wanted = self.wanted > self.started;
        self.started += u64::from(is_wanted);
        is_wanted
    }

    pub(super) fn finish(&mut self, report: SyncReport) {
        self.finished = Some((self.started, report));
    }

    pub(super) const fn set_left(&mut self, left: u64) {
        self.left = left;
    }

    fn progress(&mut self, run: Option<u64>) -> Progress {
        // A higher number is from before a restart. Any run of this process began after that one.
        let next = self.started + 1;
        let run = run.map_or(next, |run| run.min(next));
        match &self.finished {
            Some((last, report)) if *last >= run => Progress::Finished(report.clone()),
            Some(_) | None => {
                self.wanted = self.wanted.max(run);
                Progress::Running { run, left: self.left }
            }
        }
    }
}

/// The syncs that a change needs.
struct Needs {
    /// The voters before the change.
    old: BTreeSet<NodeId>,
    /// The voters after it.
    new: BTreeSet<NodeId>,
    /// The server that is being removed, if it is reachable. It may have the last copy of a blob
    /// that an earlier release stored.
    leaving: Option<NodeId>,
    /// The new voters that must sync even if a majority has.
    required: BTreeSet<NodeId>,
}

impl Needs {
    fn is_met_by(&self, report: &SyncReport) -> bool {
        report.error.is_none()
            && has_majority(&report.sources, &self.old)
            && self.leaving.is_none_or(|node| report.sources.contains(&node))
    }

    /// A new voter outside `nodes` without which the change cannot go ahead.
    fn first_missing(&self, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        let mut outside = self.new.difference(nodes).copied();
        if has_majority(nodes, &self.new) {
            return outside.find(|voter| self.required.contains(voter));
        }
        outside.next()
    }
}

/// Closes a round when the change that it has prepared ends.
pub(crate) struct Prepared<RT: AsyncRuntime, D: Disk, W: Network>(BlobExchange<RT, D, W>, Goal);

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for Prepared<RT, D, W> {
    fn drop(&mut self) {
        self.0.lock().rounds.close(&self.1);
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// Succeeds once the system group may change to these voters, if it needs any preparation. The
    /// caller must keep the result until Raft has made the change or given it up.
    pub(crate) async fn prepare_voters(
        &self,
        raft: &Raft<RT, D>,
        voters: &BTreeSet<NodeId>,
    ) -> Result<Option<Prepared<RT, D, W>>, GroupChangeError> {
        let term = leading_term(raft)?;
        let old = only_voter_set(raft)?;
        if !needs_handover(&old, voters) || self.lock().faults.injected().votes_without_blobs {
            return Ok(None);
        }

        let goal = Goal::Voters(voters.clone());
        let required = voters.difference(&old).copied().collect();
        let needs = Needs { old, new: voters.clone(), leaving: None, required };
        self.attempt(&goal, term, &needs).await?;
        let prepared = Prepared(self.clone(), goal);

        // A leader of a term in between would have acknowledged uploads without this round.
        if leading_term(raft)? != term {
            return Err(GroupChangeError::NotLeader);
        }
        Ok(Some(prepared))
    }

    /// Succeeds once a server that does not vote can be removed without the loss of a blob.
    pub(crate) async fn prepare_removal(
        &self,
        raft: &Raft<RT, D>,
        node: NodeId,
    ) -> Result<(), GroupChangeError> {
        let voters = only_voter_set(raft)?;
        let leaving = Some(node).filter(|node| self.is_reachable(*node));

        let goal = Goal::Remove(node);
        // This node's sync finds the unavailable blobs, even if the other voters cannot sync.
        let required = [self.0.node].into();
        let needs = Needs { old: voters.clone(), new: voters, leaving, required };
        let reports = self.attempt(&goal, raft.status().term, &needs).await?;
        self.lock().rounds.close(&goal);

        let unavailable = reports.iter().map(|report| report.unavailable).max().unwrap_or(0);
        if leaving.is_some() || unavailable == 0 {
            return Ok(());
        }
        Err(GroupChangeError::Refused(RequestError::Conflict(format!(
            "{node} is down, and may have the only copy of {unavailable} blobs that no reachable \
             server has; start it so that they are copied, or give them up: `quorate cluster \
             member remove {} --accept-data-loss`",
            node.0
        ))))
    }

    /// Answers the leader's request for a sync.
    pub(super) fn answer_sync(&self, id: u64, run: Option<u64>) -> Frame {
        match self.own_progress(run) {
            Progress::Running { run, left } => Frame::Syncing { id, run, left },
            Progress::Finished(report) => Frame::Synced { id, report },
        }
    }

    fn own_progress(&self, run: Option<u64>) -> Progress {
        let mut state = self.lock();
        let progress = state.runs.progress(run);
        let is_due = state.runs.wanted > state.runs.started;
        drop(state);

        if is_due {
            self.wake_keeper();
        }
        progress
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        node == self.0.node || self.lock().peers.is_up(node)
    }

    /// Polls the new voters until enough have synced, and returns their reports.
    async fn attempt(
        &self,
        goal: &Goal,
        term: Term,
        needs: &Needs,
    ) -> Result<Vec<SyncReport>, GroupChangeError> {
        let until = now::<RT>() + ATTEMPT_TIME;
        let mut round = self.lock().rounds.resume(now::<RT>(), term, goal);
        loop {
            self.poll_voters(&mut round, needs).await;

            if let Some(reason) = self.find_obstacle(&round, needs) {
                self.lock().rounds.close(goal);
                // Without the pause, the retries would keep the voters listing their blobs.
                RT::sleep_until(until).await;
                return Err(GroupChangeError::NotYet(RequestError::Conflict(reason)));
            }

            let finished = round.progress.iter().filter_map(|(node, progress)| match progress {
                Progress::Finished(report) if needs.is_met_by(report) => Some((*node, report)),
                Progress::Finished(_) | Progress::Running { .. } => None,
            });
            let finished: BTreeMap<NodeId, &SyncReport> = finished.collect();
            let awaited = needs.first_missing(&finished.keys().copied().collect());
            let time = if awaited.is_none() { COMMIT_TIME } else { ROUND_TIME };
            if !self.lock().rounds.extend(now::<RT>(), goal, &round, time) {
                let reason = "the copy of the blobs was interrupted".to_owned();
                return Err(GroupChangeError::NotYet(RequestError::Timeout(reason)));
            }

            let Some(awaited) = awaited else {
                return Ok(finished.into_values().cloned().collect());
            };
            if now::<RT>() >= until {
                return Err(GroupChangeError::NotYet(still_waiting(awaited, &round)));
            }
            RT::sleep(POLL_INTERVAL).await;
        }
    }

    /// Updates the progress of the new voters that have not finished a sufficient sync.
    async fn poll_voters(&self, round: &mut Round<RT::Instant>, needs: &Needs) {
        let due = needs.new.iter().filter_map(|&node| match round.progress.get(&node) {
            Some(Progress::Finished(report)) if needs.is_met_by(report) => None,
            Some(Progress::Finished(report)) if report.error.is_some() => None,
            Some(Progress::Running { run, .. }) => Some((node, Some(*run))),
            Some(Progress::Finished(_)) | None => Some((node, None)),
        });
        let due: Vec<_> = due.collect();

        let polls = due.iter().map(|&(node, run)| self.poll(node, run));
        let answers = join_all(polls).await;
        for ((node, _run), answer) in due.into_iter().zip(answers) {
            round.progress.extend(answer.map(|progress| (node, progress)));
        }
    }

    async fn poll(&self, node: NodeId, run: Option<u64>) -> Option<Progress> {
        if node == self.0.node {
            return Some(self.own_progress(run));
        }

        match self.request(node, POLL_TIMEOUT, |id| Frame::Sync { id, run }).await {
            Some(Frame::Syncing { run, left, .. }) => Some(Progress::Running { run, left }),
            Some(Frame::Synced { report, .. }) => Some(Progress::Finished(report)),
            Some(_) | None => None,
        }
    }

    /// The reason why the round cannot succeed, however long it lasts.
    fn find_obstacle(&self, round: &Round<RT::Instant>, needs: &Needs) -> Option<String> {
        let error_of = |node: &NodeId| match round.progress.get(node)? {
            Progress::Finished(report) => report.error.as_ref(),
            Progress::Running { .. } => None,
        };
        let is_able = |node: &NodeId| self.is_reachable(*node) && error_of(node).is_none();
        let node = needs.first_missing(&needs.new.iter().copied().filter(is_able).collect())?;

        Some(match error_of(&node) {
            Some(error) => {
                format!("{node} cannot copy the cluster's blobs: {error}; run `quorate doctor`")
            }
            None => MembersError::Unresponsive(node).to_string(),
        })
    }
}

/// Dropping one of an odd number of voters keeps the size of a majority, so every majority of the
/// rest still has each blob. A lost voter can therefore be dropped even if the others lack space.
fn needs_handover(old: &BTreeSet<NodeId>, new: &BTreeSet<NodeId>) -> bool {
    !(new.is_subset(old) && majority(new.len()) == majority(old.len()))
}

fn still_waiting<I>(node: NodeId, round: &Round<I>) -> RequestError {
    match round.progress.get(&node) {
        Some(Progress::Running { left: 0, .. }) => RequestError::Timeout(format!(
            "{node} is still comparing its blobs with those of its peers; the comparison goes on"
        )),
        Some(Progress::Running { left, .. }) => RequestError::Timeout(format!(
            "{node} is still copying the cluster's blobs, with {left} left; the copy goes on"
        )),
        Some(Progress::Finished(_)) => RequestError::Timeout(format!(
            "{node} cannot copy the cluster's blobs, because too few servers answer it"
        )),
        None => RequestError::Conflict(MembersError::Unresponsive(node).to_string()),
    }
}

fn leading_term<RT: AsyncRuntime, D: Disk>(raft: &Raft<RT, D>) -> Result<Term, GroupChangeError> {
    let status = raft.status();
    status.is_leader.then_some(status.term).ok_or(GroupChangeError::NotLeader)
}

/// The voters, unless they are changing.
fn only_voter_set<RT: AsyncRuntime, D: Disk>(
    raft: &Raft<RT, D>,
) -> Result<BTreeSet<NodeId>, GroupChangeError> {
    let in_progress = || RequestError::Conflict(MembersError::InProgress.to_string());
    let [voters] = raft
        .voter_sets()
        .try_into()
        .map_err(|_joint: Vec<_>| GroupChangeError::NotYet(in_progress()))?;
    Ok(voters)
}

#[cfg(test)]
mod tests;
