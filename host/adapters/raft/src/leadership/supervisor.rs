//! Supervises a group's openraft instance: reports leadership and failure, and restarts a leader
//! that has lost its quorum.
//!
//! A leader that can send but not receive renews its followers' leases with heartbeats, so they
//! never elect while nothing commits. A leader whose last quorum acknowledgement is too old
//! therefore stops its instance and starts a new one, as a follower, over the same log.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::metrics::RaftServerMetrics;
use openraft::{ChangeMembers, ServerState};
use openraft_rt::{AsyncRuntime, Instant, Select3, WatchReceiver, WatchSender};
use quorate_types::{Disk, GroupId, NodeId, Term};

use crate::compaction;
use crate::instance::{BusyGuard, Instance, InstanceFactory, InstanceSlot, MemberConfig, leads};
use crate::leadership::successor::best_successor;
use crate::observer::Observer;
use crate::types::{OneshotRx, Tc, leader_of};

const CHECKS_PER_LIMIT: u32 = 4;

type WatchTx<RT, T> = <<RT as AsyncRuntime>::Watch as openraft_rt::Watch>::Sender<T>;

enum WatchExit {
    /// Shutdown was requested, or the last handle was dropped.
    Stopped,
    /// openraft stopped by itself.
    Failed(String),
    /// This node leads, but no quorum has replied for this long.
    QuorumLost(Duration),
}

pub(crate) struct Supervisor<RT: AsyncRuntime, D: Disk> {
    group: GroupId,
    factory: InstanceFactory<RT, D>,
    slot: Arc<InstanceSlot<RT, D>>,
    observer: Arc<dyn Observer>,
    /// The leader and term last reported to the observer.
    reported: (Option<NodeId>, Term),
    reported_members: MemberConfig,
    changing_members: Arc<AtomicBool>,
    last_stall_transfer: Option<RT::Instant>,
    /// The term that this node leads, and its start. The watchdog counts from here until the first
    /// quorum acknowledgement.
    leads_since: Option<(u64, RT::Instant)>,
}

impl<RT: AsyncRuntime, D: Disk> Supervisor<RT, D> {
    pub(crate) fn new(
        group: GroupId,
        factory: InstanceFactory<RT, D>,
        slot: Arc<InstanceSlot<RT, D>>,
        observer: Arc<dyn Observer>,
        changing_members: Arc<AtomicBool>,
    ) -> Self {
        Self {
            group,
            factory,
            slot,
            observer,
            reported: (None, Term(0)),
            reported_members: MemberConfig::default(),
            changing_members,
            last_stall_transfer: None,
            leads_since: None,
        }
    }

    /// Runs until the group stops or fails, then signals `ended`.
    pub(crate) async fn run(mut self, mut stop: OneshotRx<RT, ()>, ended: WatchTx<RT, bool>) {
        while let Some(instance) = self.slot.current() {
            match self.watch(&instance, &mut stop).await {
                WatchExit::Stopped => {
                    self.slot.end();
                    self.finish(&instance).await;
                }
                WatchExit::Failed(reason) => {
                    self.slot.end();
                    self.finish(&instance).await;
                    self.fail(reason);
                }
                WatchExit::QuorumLost(age) => {
                    tracing::warn!(group = %self.group, ?age, "leader lost its quorum; restarting raft");
                    self.restart(&instance).await;
                }
            }
        }
        if ended.send(true).is_err() {
            tracing::trace!(group = %self.group, "no receiver for the stop signal");
        }
    }

    async fn restart(&mut self, instance: &Instance<RT, D>) {
        self.slot.pause();
        self.finish(instance).await;
        match self.factory.reopen().await {
            Ok(next) => self.slot.run(next),
            Err(error) => {
                self.slot.end();
                self.fail(error.to_string());
            }
        }
    }

    async fn watch(
        &mut self,
        instance: &Instance<RT, D>,
        stop: &mut OneshotRx<RT, ()>,
    ) -> WatchExit {
        let mut server = instance.server_metrics();
        let limit = self.factory.timing.watchdog();
        let interval = limit.min(self.factory.timing.stall()) / CHECKS_PER_LIMIT;
        loop {
            let checked = server.borrow_watched().clone();
            self.notify(instance);
            if let Err(fatal) = &instance.metrics().borrow_watched().running_state {
                return self.failed(fatal.to_string());
            }
            if let Some(age) = self.time_without_quorum(instance).filter(|age| *age > limit) {
                return WatchExit::QuorumLost(age);
            }
            self.transfer_if_stalled(instance).await;
            self.finish_joint_step(instance);
            compaction::check(&self.factory, instance).await;

            let changed = server.wait_until(|latest| needs_check(&checked, latest));
            match RT::select3(&mut *stop, changed, RT::sleep(interval)).await {
                Select3::First(_stopped_or_dropped) => return WatchExit::Stopped,
                Select3::Second(Err(_gone)) => return self.failed("openraft ended".to_owned()),
                Select3::Second(Ok(_)) | Select3::Third(()) => {}
            }
        }
    }

    fn failed(&self, fallback: String) -> WatchExit {
        WatchExit::Failed(self.factory.applier.failure().unwrap_or(fallback))
    }

    /// Time since the last quorum acknowledgement; `None` unless this node leads several voters.
    fn time_without_quorum(&mut self, instance: &Instance<RT, D>) -> Option<Duration> {
        let metrics = instance.metrics();
        let metrics = metrics.borrow_watched();
        let alone = metrics.membership_config.voter_ids().count() <= 1;
        if metrics.state != ServerState::Leader || alone {
            self.leads_since = None;
            return None;
        }
        let now = RT::Instant::now();
        let (term, since) = self.leads_since.unwrap_or((metrics.current_term, now));
        let since = if term == metrics.current_term { since } else { now };
        self.leads_since = Some((metrics.current_term, since));
        let acked = metrics.last_quorum_acked.map_or(since, |acked| acked.into_inner());
        Some(now.saturating_duration_since(acked.max(since)))
    }

    /// Transfers leadership if the disk has stalled for too long. The followers can still commit
    /// this node's proposals, but it could not lead through the next fault, and with five voters a
    /// second stalled node would stop the group.
    async fn transfer_if_stalled(&mut self, instance: &Instance<RT, D>) {
        let limit = self.factory.timing.stall();
        let now = RT::Instant::now();
        let last = self.last_stall_transfer;
        let cooling_down = last.is_some_and(|at| now.saturating_duration_since(at) < limit * 2);
        let stalled = self.factory.log.unsynced_for().filter(|age| *age > limit);
        let Some(age) = stalled.filter(|_| !cooling_down && leads(instance)) else { return };
        let Some(next) = best_successor(instance, self.factory.node, &self.factory.outbox) else {
            return;
        };
        self.last_stall_transfer = Some(now);
        tracing::warn!(group = %self.group, ?age, %next, "disk stalled; transferring leadership");
        if let Err(error) = instance.trigger().transfer_leader(next.0).await {
            tracing::debug!(group = %self.group, %error, "transfer skipped: raft has stopped");
        }
    }

    /// Completes a joint consensus left by an earlier leader, unless a local change is in progress.
    fn finish_joint_step(&self, instance: &Instance<RT, D>) {
        if !leads(instance) || !MemberConfig::of(instance).is_joint() {
            return;
        }
        let Some(guard) = BusyGuard::take(&self.changing_members) else { return };
        let (group, instance) = (self.group, instance.clone());
        drop(RT::spawn(async move {
            let finish = ChangeMembers::AddVoterIds(std::collections::BTreeSet::new());
            match instance.change_membership(finish, true).await {
                Ok(_committed) => tracing::info!(%group, "completed an earlier joint consensus"),
                // Not committed yet, or leadership was lost. The next check retries.
                Err(error) => tracing::debug!(%group, %error, "joint consensus is still pending"),
            }
            drop(guard);
        }));
    }

    fn notify(&mut self, instance: &Instance<RT, D>) {
        if let Some((leader, term)) = known_leader(instance) {
            self.notify_leader(leader, term);
        }
        let config = MemberConfig::of(instance);
        if config != self.reported_members {
            let voters: Vec<NodeId> = config.voters().into_iter().collect();
            let learners: Vec<NodeId> = config.learners.iter().copied().collect();
            self.observer.membership(self.group, &voters, &learners);
            self.reported_members = config;
        }
    }

    fn notify_leader(&mut self, leader: Option<NodeId>, term: Term) {
        if self.reported != (leader, term) {
            self.reported = (leader, term);
            self.observer.leadership(self.group, leader, term);
        }
    }

    /// Stops an instance and waits until it no longer accesses the log.
    async fn finish(&mut self, instance: &Instance<RT, D>) {
        self.leads_since = None;
        self.notify_leader(None, self.reported.1);
        if let Err(error) = instance.try_shutdown().await {
            tracing::warn!(group = %self.group, %error, "openraft did not shut down cleanly");
        }
    }

    fn fail(&self, reason: String) {
        tracing::error!(group = %self.group, %reason, "the group has failed on this node");
        self.observer.failed(self.group, reason);
    }
}

/// Whether leadership or membership has changed. The metrics also hold the time of the last contact
/// with the leader, which changes with every append.
fn needs_check<RT: AsyncRuntime>(
    checked: &RaftServerMetrics<Tc<RT>>,
    latest: &RaftServerMetrics<Tc<RT>>,
) -> bool {
    latest.vote != checked.vote
        || latest.state != checked.state
        || latest.current_leader != checked.current_leader
        || latest.membership_config != checked.membership_config
        || latest.committed_membership_config != checked.committed_membership_config
}

/// The leader and its term; `None` while the metrics are inconsistent, until their next update.
///
/// openraft publishes the current leader together with the last *flushed* vote, so the two may
/// belong to different terms. A consistent pair follows shortly after.
fn known_leader<RT: AsyncRuntime, D: Disk>(
    instance: &Instance<RT, D>,
) -> Option<(Option<NodeId>, Term)> {
    let server = {
        let server = instance.server_metrics();
        let server = server.borrow_watched();
        let flushed = (leader_of(&server.vote), Term(server.vote.leader_id.term));
        (server.current_leader.map(NodeId), flushed)
    };
    let metrics = instance.metrics();
    let metrics = metrics.borrow_watched();
    consistent_pair(server, (metrics.current_leader.map(NodeId), Term(metrics.current_term)))
}

type LeaderAndTerm = (Option<NodeId>, Term);

/// Picks a leader and term that belong together, from the flushed vote or the latest metrics.
fn consistent_pair(
    (leader, flushed): (Option<NodeId>, LeaderAndTerm),
    last: LeaderAndTerm,
) -> Option<LeaderAndTerm> {
    if leader.is_none() || leader == flushed.0 {
        return Some((leader, flushed.1));
    }
    (last.0 == leader && last.1 >= flushed.1).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_is_reported_only_with_matching_term() {
        let [one, two] = [1, 2].map(|id| Some(NodeId(id)));
        let reported = |leader, flushed, last| consistent_pair((leader, flushed), last);
        let (old, new) = (Term(4), Term(5));
        assert_eq!(reported(None, (one, old), (two, new)), Some((None, old)));
        assert_eq!(reported(one, (one, old), (two, new)), Some((one, old)));
        assert_eq!(reported(two, (one, old), (two, new)), Some((two, new)));
        assert_eq!(reported(two, (one, old), (two, old)), Some((two, old)));
        assert_eq!(reported(two, (one, new), (two, old)), None, "of a term before the vote");
        assert_eq!(reported(two, (one, old), (one, new)), None, "of another leader");
    }
}
