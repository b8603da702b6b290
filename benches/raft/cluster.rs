//! One Raft group in one process, with clients that propose to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt_tokio::TokioRuntime;
use quorate_cli::load::{Outcome, Plan, Report, Run, STAMP_BYTES, Sender};
use quorate_ledger::Ledger;
use quorate_raft::{Compaction, LogSize, Observer, ProposeError, Raft, RaftOptions};
use quorate_storage::{DirectoryId, Log, LogOptions, Snapshots};
use quorate_types::{Disk, EventKind, Faults, GroupId, Index, NodeId, Term};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::mesh::Mesh;
use crate::workload::Workload;

const GROUP: GroupId = GroupId(0);
/// Delay between attempts while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The thresholds for snapshots and log purging.
pub(crate) type LogLimits = (Compaction, LogSize);

/// Tracks the leader of the highest term that any node has reported.
struct LeaderWatch(watch::Sender<(Term, Option<NodeId>)>);

impl Observer for LeaderWatch {
    fn applied(&self, _: GroupId, _: Index, _: &Arc<[EventKind]>, _: &Arc<Ledger>) {}

    fn leadership(&self, _: GroupId, leader: Option<NodeId>, term: Term) {
        self.0.send_if_modified(|known| {
            let newer = term > known.0 || (term == known.0 && leader.is_some());
            if newer {
                *known = (term, leader);
            }
            newer
        });
    }

    fn failed(&self, group: GroupId, reason: String) {
        unreachable!("{group} stopped: {reason}");
    }
}

/// State shared by the clients.
struct Shared<D: Disk> {
    groups: BTreeMap<NodeId, Raft<TokioRuntime, D>>,
    leader: watch::Receiver<(Term, Option<NodeId>)>,
    workload: Workload,
    /// Attempts that found no leader.
    leaderless: AtomicU64,
}

impl<D: Disk> Shared<D> {
    /// Retries the proposal until a leader has applied it.
    async fn request(&self, client: u32, nth: u64) {
        let command: Bytes = self.workload.command(client, nth);
        let mut leader = self.leader.clone();
        loop {
            let known = leader.wait_for(|(_, leader)| leader.is_some()).await.unwrap().1;
            let group = &self.groups[&known.unwrap()];
            match group.propose(command.clone()).await {
                Ok((_, outcome)) => return self.workload.check(&outcome),
                Err(ProposeError::NotLeader { .. } | ProposeError::Unknown) => {
                    self.leaderless.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}

struct Client<D: Disk> {
    shared: Arc<Shared<D>>,
    id: u32,
    sent: u64,
}

impl<D: Disk> Sender for Client<D> {
    async fn send(&mut self, _body: &str, _count: usize) -> anyhow::Result<Outcome> {
        self.sent += 1;
        self.shared.request(self.id, self.sent).await;
        Ok(Outcome::all(1))
    }
}

/// A run of single proposals, which ends at the first of these limits.
pub(crate) const fn proposals(operations_max: usize, duration: Duration) -> Plan {
    Plan { duration, operations_max, batch: 1, body_bytes: STAMP_BYTES }
}

/// A running cluster.
pub(crate) struct Cluster<D: Disk> {
    shared: Arc<Shared<D>>,
    lanes: Vec<JoinHandle<()>>,
}

impl<D: Disk> Cluster<D> {
    /// Starts one node on each disk.
    pub(crate) async fn start(
        disks: Vec<D>,
        workload: Workload,
        (compaction, log_size): LogLimits,
    ) -> Self {
        let ids: Vec<NodeId> = (1..).take(disks.len()).map(NodeId).collect();
        let mesh = Mesh::between(&ids);
        let (sender, leader) = watch::channel((Term(0), None));
        let leader_watch = Arc::new(LeaderWatch(sender));
        let mut groups = BTreeMap::new();
        for (id, disk) in ids.iter().copied().zip(disks) {
            let directory = DirectoryId([u8::try_from(id.0).unwrap(); 16]);
            let options = LogOptions::new(directory);
            let (log, _) = Log::open(disk.clone(), options, &Faults::none()).await.unwrap();
            let snapshots = Snapshots::open(disk).await.unwrap();
            let mut options = RaftOptions::new(id, GROUP, ids.iter().copied().collect());
            (options.compaction, options.log_size) = (compaction, log_size);
            let observer: Arc<LeaderWatch> = Arc::clone(&leader_watch);
            let started = Raft::start(options, log, snapshots, mesh.network(id), observer).await;
            groups.insert(id, started.unwrap());
        }
        let lanes = mesh.spawn_lanes(&groups);
        let shared = Arc::new(Shared { groups, leader, workload, leaderless: AtomicU64::new(0) });
        Self { shared, lanes }
    }

    /// Waits until the first command of this client is applied.
    pub(crate) async fn serve(&self, client: u32) {
        self.shared.request(client, 1).await;
    }

    /// Runs closed-loop clients. Also returns how many attempts found no leader. Call this once per
    /// cluster, because commands are numbered from 1.
    pub(crate) async fn measure(&self, clients: u32, plan: Plan) -> (Report, u64) {
        // Wait for a leader, so that the election is not measured.
        self.serve(clients).await;
        self.shared.leaderless.store(0, Ordering::Relaxed);
        let client = |id| Client { shared: Arc::clone(&self.shared), id, sent: 0 };
        let measured = Run::start(plan).requests((0..clients).map(client).collect()).await.unwrap();
        (measured, self.shared.leaderless.load(Ordering::Relaxed))
    }

    /// Stops all nodes. The lanes close last, because the leader tries to transfer leadership.
    pub(crate) async fn stop(self) {
        let mut stopping = JoinSet::new();
        for group in self.shared.groups.values() {
            let group = group.clone();
            stopping.spawn(async move { group.shutdown().await });
        }
        stopping.join_all().await;
        for lane in &self.lanes {
            lane.abort();
        }
    }
}
