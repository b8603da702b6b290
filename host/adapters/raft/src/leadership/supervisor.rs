//! Supervises a group's openraft instance: reports leadership and failure, and restarts a leader
//! that has lost its quorum.
//!
//! A leader that can send but not receive renews its followers' leases with heartbeats, so they
//! never elect while nothing commits. A leader whose last quorum acknowledgement is too old
//! therefore stops its instance and starts a new one, as a follower, over the same log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::{ChangeMembers, ServerState};
use openraft_rt::{AsyncRuntime, Instant, Select3, WatchReceiver, WatchSender};
use quorate_types::{Disk, GroupId, NodeId, Term};

use crate::compaction;
use crate::instance::{Instance, Opener, Slot, Standing, Turn, leads};
use crate::leadership::clock;
use crate::leadership::successor::best_successor;
use crate::observer::Observer;
use crate::types::{OneshotRx, leader_of};

/// Number of watchdog checks within its timeout.
const LOOKS: u32 = 4;

type WatchTx<RT, T> = <<RT as AsyncRuntime>::Watch as openraft_rt::Watch>::Sender<T>;

/// Flags shared by the group's handle and its supervisor.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flags {
    /// A membership change is in progress on this node.
    pub(crate) changing: Arc<AtomicBool>,
    /// The current instance leads but rejects proposals, and must be restarted.
    pub(crate) restart: Arc<AtomicBool>,
}

/// Why supervision of one instance ended.
enum End {
    /// Shutdown was requested, or the last handle was dropped.
    Stopped,
    /// openraft stopped by itself.
    Failed(String),
    /// This node leads, but no quorum has replied for this long.
    Unheard(Duration),
    /// A leadership transfer started and did not complete.
    Stuck,
}

/// The state of the supervisor task.
pub(crate) struct Supervisor<RT: AsyncRuntime, D: Disk> {
    group: GroupId,
    opener: Opener<RT, D>,
    slot: Arc<Slot<RT, D>>,
    observer: Arc<dyn Observer>,
    /// The leader and term last reported to the observer.
    told: (Option<NodeId>, Term),
    told_members: Standing,
    flags: Flags,
    /// Time of the last leadership transfer caused by a stalled disk.
    gave_way: Option<RT::Instant>,
    /// The term that this node leads, and its start. The watchdog counts from here until the first
    /// quorum acknowledgement.
    leads_since: Option<(u64, RT::Instant)>,
    /// Whether the heartbeat task is running.
    beats: Arc<AtomicBool>,
}

impl<RT: AsyncRuntime, D: Disk> Supervisor<RT, D> {
    pub(crate) fn new(
        group: GroupId,
        opener: Opener<RT, D>,
        slot: Arc<Slot<RT, D>>,
        observer: Arc<dyn Observer>,
        flags: Flags,
    ) -> Self {
        let (told, told_members) = ((None, Term(0)), Standing::default());
        let (gave_way, leads_since, beats) = (None, None, Arc::default());
        Self {
            group,
            opener,
            slot,
            observer,
            told,
            told_members,
            flags,
            gave_way,
            leads_since,
            beats,
        }
    }

    /// Runs until the group stops or fails, then signals `ended`.
    pub(crate) async fn run(mut self, mut stop: OneshotRx<RT, ()>, ended: WatchTx<RT, bool>) {
        while let Some(instance) = self.slot.current() {
            match self.watch(&instance, &mut stop).await {
                End::Stopped => {
                    self.slot.end();
                    self.finish(&instance).await;
                }
                End::Failed(reason) => {
                    self.slot.end();
                    self.finish(&instance).await;
                    self.fail(reason);
                }
                End::Unheard(age) => {
                    tracing::warn!(group = %self.group, ?age, "leader lost its quorum; restarting raft");
                    self.restart(&instance).await;
                }
                End::Stuck => {
                    tracing::warn!(group = %self.group, "leadership transfer failed; restarting raft");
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
        match self.opener.reopen().await {
            Ok(next) => self.slot.run(next),
            Err(error) => {
                self.slot.end();
                self.fail(error.to_string());
            }
        }
    }

    async fn watch(&mut self, instance: &Instance<RT, D>, stop: &mut OneshotRx<RT, ()>) -> End {
        let mut server = instance.server_metrics();
        let limit = self.opener.timing.watchdog();
        let look = limit.min(self.opener.timing.stall()) / LOOKS;
        loop {
            self.keep_time(instance);
            self.tell(instance);
            if let Err(fatal) = &instance.metrics().borrow_watched().running_state {
                return self.failed(fatal.to_string());
            }
            if let Some(age) = self.unheard_for(instance).filter(|age| *age > limit) {
                return End::Unheard(age);
            }
            if self.flags.restart.swap(false, Ordering::AcqRel) && leads(instance) {
                return End::Stuck;
            }
            self.give_way(instance).await;
            self.finish_joint_step(instance);
            compaction::see_to(&self.opener, instance).await;
            match RT::select3(&mut *stop, server.changed(), RT::sleep(look)).await {
                Select3::First(_stopped_or_dropped) => return End::Stopped,
                Select3::Second(Err(_gone)) => return self.failed("openraft ended".to_owned()),
                Select3::Second(Ok(())) | Select3::Third(()) => {}
            }
        }
    }

    /// Starts the heartbeat task if this node leads and the task is not running.
    fn keep_time(&self, instance: &Instance<RT, D>) {
        let Some(turn) = Turn::take(&self.beats).filter(|_turn| leads(instance)) else { return };
        let beating = clock::beat(instance.clone(), self.opener.timing.heartbeat());
        drop(RT::spawn(async move {
            beating.await;
            drop(turn);
        }));
    }

    fn failed(&self, otherwise: String) -> End {
        End::Failed(self.opener.machine.failure().unwrap_or(otherwise))
    }

    /// Time since the last quorum acknowledgement; `None` unless this node leads several voters.
    fn unheard_for(&mut self, instance: &Instance<RT, D>) -> Option<Duration> {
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
    async fn give_way(&mut self, instance: &Instance<RT, D>) {
        let limit = self.opener.timing.stall();
        let now = RT::Instant::now();
        let waits = self.gave_way.is_some_and(|at| now.saturating_duration_since(at) < limit * 2);
        let stalled = self.opener.log.unsynced_for().filter(|age| *age > limit);
        let Some(age) = stalled.filter(|_| !waits && leads(instance)) else { return };
        let Some(next) = best_successor(instance, self.opener.node, &self.opener.outbox) else {
            return;
        };
        self.gave_way = Some(now);
        tracing::warn!(group = %self.group, ?age, %next, "disk stalled; transferring leadership");
        if let Err(error) = instance.trigger().transfer_leader(next.0).await {
            tracing::debug!(group = %self.group, %error, "transfer skipped: raft has stopped");
            return;
        }
        let (flags, instance) = (self.flags.clone(), instance.clone());
        drop(RT::spawn(async move {
            RT::sleep(limit).await;
            if leads(&instance) {
                flags.restart.store(true, Ordering::Release);
            }
        }));
    }

    /// Completes a joint consensus left by an earlier leader, unless a local change is in progress.
    fn finish_joint_step(&self, instance: &Instance<RT, D>) {
        if !leads(instance) || !Standing::of(instance).is_joint() {
            return;
        }
        let Some(turn) = Turn::take(&self.flags.changing) else { return };
        let (group, instance) = (self.group, instance.clone());
        drop(RT::spawn(async move {
            let finish = ChangeMembers::AddVoterIds(std::collections::BTreeSet::new());
            match instance.change_membership(finish, true).await {
                Ok(_committed) => tracing::info!(%group, "completed an earlier joint consensus"),
                // Not committed yet, or leadership was lost. The next check retries.
                Err(error) => tracing::debug!(%group, %error, "joint consensus is still pending"),
            }
            drop(turn);
        }));
    }

    fn tell(&mut self, instance: &Instance<RT, D>) {
        if let Some((leader, term)) = known_leader(instance) {
            self.tell_leader(leader, term);
        }
        let standing = Standing::of(instance);
        if standing != self.told_members {
            let voters: Vec<NodeId> = standing.voters().into_iter().collect();
            let learners: Vec<NodeId> = standing.learners.iter().copied().collect();
            self.observer.membership(self.group, &voters, &learners);
            self.told_members = standing;
        }
    }

    fn tell_leader(&mut self, leader: Option<NodeId>, term: Term) {
        if self.told != (leader, term) {
            self.told = (leader, term);
            self.observer.leadership(self.group, leader, term);
        }
    }

    /// Stops an instance and waits until it no longer accesses the log.
    async fn finish(&mut self, instance: &Instance<RT, D>) {
        self.leads_since = None;
        self.tell_leader(None, self.told.1);
        if let Err(error) = instance.shutdown().await {
            tracing::warn!(group = %self.group, %error, "openraft did not shut down cleanly");
        }
    }

    fn fail(&self, reason: String) {
        tracing::error!(group = %self.group, %reason, "the group has failed on this node");
        self.observer.failed(self.group, reason);
    }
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
    of_one_term(server, (metrics.current_leader.map(NodeId), Term(metrics.current_term)))
}

type Led = (Option<NodeId>, Term);

/// Picks a leader and term that belong together, from the flushed vote or the latest metrics.
fn of_one_term((leader, flushed): (Option<NodeId>, Led), last: Led) -> Option<Led> {
    if leader.is_none() || leader == flushed.0 {
        return Some((leader, flushed.1));
    }
    (last.0 == leader && last.1 >= flushed.1).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_told_with_its_own_term_or_not_yet() {
        let [one, two] = [1, 2].map(|id| Some(NodeId(id)));
        let told = |leader, flushed, last| of_one_term((leader, flushed), last);
        let (old, new) = (Term(4), Term(5));
        assert_eq!(told(None, (one, old), (two, new)), Some((None, old)));
        assert_eq!(told(one, (one, old), (two, new)), Some((one, old)));
        assert_eq!(told(two, (one, old), (two, new)), Some((two, new)));
        assert_eq!(told(two, (one, old), (two, old)), Some((two, old)));
        assert_eq!(told(two, (one, new), (two, old)), None, "of a term before the vote");
        assert_eq!(told(two, (one, old), (one, new)), None, "of another leader");
    }
}
