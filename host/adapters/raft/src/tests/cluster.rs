//! The test fixture: an in-process cluster with operations to submit tasks and inject faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Select2, Watch, WatchReceiver};
use parking_lot::Mutex;
use quorate_ledger::{Command, Outcome, ShardCommand};
use quorate_storage::{DirectoryId, Log, LogOptions, Snapshots};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::{
    DisconnectReason, Faults, GroupId, Index, Lane, NodeId, Payload, Submission, TaskId, TaskSpec,
    Time,
};

use super::checker::{Checker, Observed, RecordingObserver};
use super::mesh::{Conditions, Mesh};
use super::slow_disk::SlowDisk;
use crate::raft::propose::ProposeError;
use crate::raft::{GroupStatus, Raft, RaftOptions};
use crate::settings::{Compaction, LogSize, Profile, SNAPSHOT_BYTES_PER_S};

pub(super) const GROUP: GroupId = GroupId(0);

/// Timeout for every wait in a scenario; real time on tokio.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

struct Node<RT: AsyncRuntime> {
    disk: SlowDisk<RT>,
    raft: Option<Raft<RT, SlowDisk<RT>>>,
    recorder: Option<Arc<RecordingObserver<RT>>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) profile: Profile,
    pub(super) compaction: Compaction,
    pub(super) faults: Faults,
    pub(super) log_size: LogSize,
    pub(super) snapshot_bytes_per_s: Option<u64>,
}

pub(super) struct Cluster<RT: AsyncRuntime> {
    mesh: Mesh<RT>,
    nodes: BTreeMap<NodeId, Node<RT>>,
    initial_voters: BTreeSet<NodeId>,
    settings: Settings,
    checker: Arc<Mutex<Checker>>,
    notifier: <RT::Watch as Watch>::Sender<u64>,
    listener: <RT::Watch as Watch>::Receiver<u64>,
    submissions: u64,
    /// Input size of subsequently submitted tasks.
    pub(super) input_bytes: usize,
    pub(super) acked: Vec<TaskId>,
}

impl<RT: AsyncRuntime> Drop for Cluster<RT> {
    fn drop(&mut self) {
        for node in self.nodes.keys() {
            self.mesh.detach(*node); // The mesh and the groups hold each other.
        }
    }
}

impl<RT: AsyncRuntime> Cluster<RT> {
    pub(super) async fn start(count: u64, seed: u64, settings: Settings) -> Self {
        let (notifier, listener) = RT::Watch::channel(0);
        let node = |id| Node { disk: SlowDisk::new(seed ^ id), raft: None, recorder: None };
        let mut cluster = Self {
            mesh: Mesh::new(seed),
            nodes: (1..=count).map(|id| (NodeId(id), node(id))).collect(),
            initial_voters: (1..=count).map(NodeId).collect(),
            settings,
            checker: Arc::default(),
            notifier,
            listener,
            submissions: 0,
            input_bytes: 0,
            acked: Vec::new(),
        };
        for id in 1..=count {
            cluster.boot(NodeId(id)).await;
        }
        cluster
    }

    pub(super) async fn raft(count: u64, seed: u64) -> Self {
        Self::start(count, seed, Settings::default()).await
    }

    /// Starts `count` nodes, submits this many tasks, and lets the cluster settle.
    pub(super) async fn settled(count: u64, tasks: usize) -> Self {
        let mut cluster = Self::raft(count, 1).await;
        cluster.submit(tasks).await;
        cluster.settle().await;
        cluster
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn live(&self) -> Vec<NodeId> {
        let live = self.nodes.iter().filter(|(_, node)| node.raft.is_some());
        live.map(|(id, _)| *id).collect()
    }

    pub(super) fn handle(&self, id: NodeId) -> Raft<RT, SlowDisk<RT>> {
        self.nodes[&id].raft.clone().unwrap()
    }

    pub(super) fn disk(&self, id: NodeId) -> &SlowDisk<RT> {
        &self.nodes[&id].disk
    }

    pub(super) fn observed(&self, id: NodeId) -> Observed {
        self.nodes[&id].recorder.as_ref().unwrap().observed.lock().clone()
    }

    pub(super) fn status(&self, id: NodeId) -> GroupStatus {
        self.handle(id).status()
    }

    pub(super) fn set_conditions(&self, conditions: Conditions) -> &Self {
        self.mesh.set_conditions(conditions);
        self
    }

    pub(super) async fn boot(&mut self, id: NodeId) {
        let disk = self.nodes[&id].disk.clone();
        let directory = DirectoryId([u8::try_from(id.0).unwrap(); 16]);
        let Settings { profile, compaction, faults, log_size, snapshot_bytes_per_s, .. } =
            self.settings.clone();
        let (log, _recovered) =
            Log::<RT, _>::open(disk.clone(), LogOptions::new(directory), &faults).await.unwrap();
        let snapshots = Snapshots::open(disk).await.unwrap();
        let recorder = Arc::new(RecordingObserver {
            node: id,
            observed: Mutex::default(),
            checker: Arc::clone(&self.checker),
            notifier: Mutex::new(self.notifier.clone()),
        });
        let options = RaftOptions {
            profile,
            compaction,
            faults,
            log_size,
            snapshot_bytes_per_s: snapshot_bytes_per_s.unwrap_or(SNAPSHOT_BYTES_PER_S),
            ..RaftOptions::new(id, GROUP, self.initial_voters.clone())
        };
        let observer: Arc<RecordingObserver<RT>> = Arc::clone(&recorder);
        let raft =
            Raft::start(options, log, snapshots, self.mesh.wire(id), observer).await.unwrap();
        self.mesh.attach(id, raft.clone());
        let node = self.nodes.get_mut(&id).unwrap();
        (node.raft, node.recorder) = (Some(raft), Some(recorder));
        for other in self.live().into_iter().filter(|other| *other != id) {
            self.handle(id).peer_up(other);
            self.handle(other).peer_up(id);
        }
    }

    /// Simulates power loss. Peers are notified with `gone`, if given.
    pub(super) fn kill(&mut self, id: NodeId, gone: Option<DisconnectReason>) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.disk = node.disk.crash();
        node.raft = None;
        self.mesh.detach(id);
        for other in gone.is_some().then(|| self.live()).into_iter().flatten() {
            self.handle(other).peer_gone(id, gone.unwrap());
        }
    }

    pub(super) async fn lose_follower(&mut self) -> NodeId {
        let offline = self.follower().await;
        self.kill(offline, Some(DisconnectReason::Timeout));
        offline
    }

    /// Starts a node with an empty disk that is not in the group yet.
    pub(super) async fn join(&mut self, id: NodeId) {
        let node = Node { disk: SlowDisk::new(id.0), raft: None, recorder: None };
        self.nodes.insert(id, node);
        self.boot(id).await;
    }

    /// Frames and their bytes that a lane has carried to a node.
    pub(super) fn carried(&self, to: NodeId, lane: Lane) -> (usize, usize) {
        self.mesh.carried(to, lane)
    }

    pub(super) async fn stop(&mut self, id: NodeId) {
        self.handle(id).shutdown().await;
        self.kill(id, Some(DisconnectReason::Closed));
    }

    /// Cuts a node off from all others, both ways.
    pub(super) fn isolate(&self, id: NodeId) {
        for other in self.ids() {
            self.mesh.cut(id, other);
            self.mesh.cut(other, id);
        }
    }

    pub(super) fn drop_inbound(&self, id: NodeId) {
        for other in self.ids() {
            self.mesh.cut(other, id);
        }
    }

    /// Breaks the connection between two nodes until `heal`.
    pub(super) fn disconnect(&self, one: NodeId, other: NodeId) {
        self.mesh.cut(one, other);
        self.mesh.cut(other, one);
        self.handle(one).peer_gone(other, DisconnectReason::Timeout);
        self.handle(other).peer_gone(one, DisconnectReason::Timeout);
    }

    pub(super) fn drop_outbound(&self, id: NodeId) {
        self.ids().into_iter().for_each(|other| self.mesh.cut(id, other));
    }

    pub(super) fn heal(&self) {
        self.mesh.heal();
    }

    /// Waits until `condition` holds, checking after every observer event and periodically.
    pub(super) async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        self.found(what, |cluster| condition(cluster).then_some(())).await;
    }

    /// Polls `probe` and returns its first result, which a later call might not reproduce.
    async fn found<T>(&self, what: &str, probe: impl Fn(&Self) -> Option<T>) -> T {
        let deadline = RT::Instant::now() + WAIT_TIMEOUT;
        let mut listener = self.listener.clone();
        loop {
            if let Some(found) = probe(self) {
                return found;
            }
            assert!(RT::Instant::now() < deadline, "never {what}: {:#?}", self.statuses());
            // Log positions change without an observer event.
            match RT::select2(listener.changed(), RT::sleep(Duration::from_millis(5))).await {
                Select2::First(Err(_)) => panic!("the notifier was dropped"),
                Select2::First(Ok(())) | Select2::Second(()) => {}
            }
        }
    }

    fn statuses(&self) -> Vec<GroupStatus> {
        self.live().into_iter().map(|id| self.status(id)).collect()
    }

    fn leader_now(&self) -> Option<NodeId> {
        let leads = |id: &NodeId| {
            let status = self.status(*id);
            status.is_leader && status.leader == Some(*id)
        };
        self.live().into_iter().filter(leads).max_by_key(|id| self.status(*id).term)
    }

    /// Waits for a node that considers itself leader, preferring the highest term.
    pub(super) async fn leader(&self) -> NodeId {
        self.found("a leader", Self::leader_now).await
    }

    pub(super) async fn follower(&self) -> NodeId {
        let leader = self.leader().await;
        self.live().into_iter().find(|id| *id != leader).unwrap()
    }

    /// Encodes the next submission, which is safe to propose repeatedly.
    pub(super) fn submission(&mut self) -> Bytes {
        self.submissions += 1;
        let input = Payload::Inline(Bytes::from(vec![7; self.input_bytes]));
        let spec = TaskSpec { input, ..TaskSpec::default() };
        let submission = Submission::new(spec, (0, 1, self.submissions));
        Command::from(ShardCommand::submit(vec![submission])).encode(Time(self.submissions))
    }

    /// Submits tasks sequentially, retrying each until the leader acknowledges it.
    pub(super) async fn submit(&mut self, count: usize) {
        for _ in 0..count {
            let command = self.submission();
            let deadline = RT::Instant::now() + WAIT_TIMEOUT;
            loop {
                assert!(
                    RT::Instant::now() < deadline,
                    "no acknowledgement: {:#?}",
                    self.statuses()
                );
                let leader = self.leader().await;
                match self.handle(leader).propose(command.clone()).await {
                    Ok((_index, outcome)) => break self.acked.push(task_of(&outcome)),
                    Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => {
                        RT::sleep(Duration::from_millis(5)).await;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }

    pub(super) async fn submit_large(&mut self, count: usize) {
        let usual = std::mem::replace(&mut self.input_bytes, INLINE_BYTES_MAX);
        self.submit(count).await;
        self.input_bytes = usual;
    }

    /// Waits until all live nodes have applied the same entries, then checks the invariants.
    pub(super) async fn settle(&self) {
        self.until("settled", |cluster| {
            let statuses = cluster.statuses();
            let last = statuses.iter().map(|status| status.last_log).max();
            statuses.iter().all(|status| Some(status.applied) == last && status.leader.is_some())
        })
        .await;
        self.check();
    }

    /// Asserts that live nodes have all acknowledged tasks and equal states, with no violations.
    pub(super) fn check(&self) {
        let views: Vec<_> =
            self.live().into_iter().map(|id| (id, self.handle(id).view())).collect();
        for (id, view) in &views {
            for task in &self.acked {
                assert!(view.task(*task).is_some(), "{id} lost the acknowledged {task}");
            }
            assert_eq!(view.digest(), views[0].1.digest(), "{id} and {}", views[0].0);
            assert_eq!(view.digest(), view.recompute_digest(), "{id}");
        }
        assert_eq!(self.checker.lock().violations(), [] as [String; 0]);
    }

    pub(super) fn applied(&self, id: NodeId) -> Index {
        self.status(id).applied
    }
}

pub(super) fn task_of(outcome: &Outcome) -> TaskId {
    let Outcome::Submitted(tasks) = outcome else {
        panic!("not the outcome of a submission: {outcome:?}");
    };
    tasks[0].as_ref().unwrap().id
}
