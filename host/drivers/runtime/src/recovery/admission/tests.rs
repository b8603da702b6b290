//! Admission tests, using in-memory directories and an in-memory network.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_sim_runtime::SimRuntime;
use quorate_storage::MemoryDisk;
use quorate_types::{Generation, Inbox, NetworkEvent, SendError};

use super::*;
use crate::queue::Queue;

mod generations;
mod partition;
mod worker_nodes;

const FIRST: DirectoryId = DirectoryId([1; 16]);
const SECOND: DirectoryId = DirectoryId([2; 16]);

type SimNode = Admission<SimRuntime, MemoryDisk, TestNet>;

/// Runs a scenario with a fixed seed, in virtual time.
fn run(scenario: impl Future<Output = ()>) {
    SimRuntime::with_seed(3).block_on(scenario);
}

async fn pause(limit: Duration) {
    SimRuntime::sleep(limit).await;
}

fn local(node: u64, directory: DirectoryId, boot_count: u64, position: u64) -> LocalNode {
    // Boot ids are unique per process.
    let boot = BOOTS.fetch_add(1, Ordering::Relaxed);
    let (cluster, generation) = ("harbour".to_owned(), Some(Generation::FIRST).into());
    let (position, voters) = (Box::new(move || position), Box::new(BTreeSet::<NodeId>::new));
    LocalNode {
        node: NodeId(node),
        cluster,
        directory,
        boot_count,
        boot,
        generation,
        position,
        voters,
    }
}

static BOOTS: AtomicU64 = AtomicU64::new(1);

#[test]
fn every_quorum_includes_a_witness() {
    for voters in 2..=9 {
        let others = voters - 1;
        let witnesses = witnesses(voters);
        assert!(witnesses <= others, "{voters} voters can bootstrap");
        assert!(witnesses + majority(voters) - 1 > others, "a quorum of {voters} has a witness");
        assert!(2 * witnesses > others, "any two witness sets overlap");
    }
    assert_eq!(witnesses(1), 0);
}

type Arrival = (NodeId, Lane, Bytes);
type Mesh = Arc<BlockingMutex<BTreeMap<NodeId, Queue<Arrival>>>>;
type Passed = Queue<NetworkEvent>;

/// Limit on frames in flight; each node sends only a few.
const IN_FLIGHT_MAX: usize = 1_000;

/// One node's endpoint. Nodes without an endpoint are disconnected.
#[derive(Clone)]
struct TestNet {
    me: NodeId,
    mesh: Mesh,
}

impl Network for TestNet {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let mesh = self.mesh.lock();
        let end = mesh.get(&to).ok_or(SendError::Unconnected)?;
        end.push((self.me, lane, frame)).map_err(|_full| SendError::Full)
    }
}

struct Collector(Passed);

impl Inbox for Collector {
    async fn deliver(&self, event: NetworkEvent) {
        self.0.push_always(event);
    }
}

/// Starts a voter, and returns its admission state and the events that pass its filter. The newest
/// process takes over the node's endpoint, as it would a connection.
async fn voter(mesh: &Mesh, own: LocalNode, disk: &MemoryDisk) -> (SimNode, Passed) {
    let me = own.node;
    let admission = Admission::new(own, VoterDirectories::open(disk.clone()).await.expect("valid"));
    admission.open(TestNet { me, mesh: Arc::clone(mesh) });
    let arrives = Queue::new(IN_FLIGHT_MAX);
    let others: Vec<NodeId> = {
        let mut mesh = mesh.lock();
        if let Some(former) = mesh.insert(me, arrives.clone()) {
            former.close();
        }
        mesh.keys().copied().filter(|other| *other != me).collect()
    };
    for other in others {
        admission.peer_up(other);
    }
    let passed = Queue::new(IN_FLIGHT_MAX);
    let filter = AdmissionFilter { admission: admission.clone(), inner: Collector(passed.clone()) };
    drop(SimRuntime::spawn(async move {
        while let Some((from, lane, frame)) = arrives.pop().await {
            filter.deliver(NetworkEvent::Frame { from, lane, frame }).await;
        }
    }));
    (admission, passed)
}

fn connect(nodes: &[&SimNode]) {
    for admission in nodes {
        let others = nodes.iter().map(|other| other.0.own.node);
        others
            .filter(|other| *other != admission.0.own.node)
            .for_each(|other| admission.peer_up(other));
    }
}

fn three() -> BTreeSet<NodeId> {
    (1..=3).map(NodeId).collect()
}

async fn admit(admission: &SimNode) -> Result<(), String> {
    admission.admit(&three(), || Listing::Unknown, drop).await.map_err(|error| error.to_string())
}

fn own(at: u8) -> DirectoryId {
    DirectoryId([10 + at; 16])
}

/// Three admitted voters, each with boot count 1 and log position 100.
struct Cluster {
    mesh: Mesh,
    disks: [MemoryDisk; 3],
    nodes: Vec<SimNode>,
    passed: Vec<Passed>,
}

async fn cluster() -> Cluster {
    let mesh = Mesh::default();
    let disks = [MemoryDisk::new(), MemoryDisk::new(), MemoryDisk::new()];
    let (mut nodes, mut passed) = (Vec::new(), Vec::new());
    for (at, disk) in (1..).zip(&disks) {
        let (admission, inner) = voter(&mesh, local(at.into(), own(at), 1, 100), disk).await;
        nodes.push(admission);
        passed.push(inner);
    }
    let cluster = futures::join!(admit(&nodes[0]), admit(&nodes[1]), admit(&nodes[2]));
    assert_eq!(cluster, (Ok(()), Ok(()), Ok(())));
    connect(&nodes.iter().collect::<Vec<_>>());
    Cluster { mesh, disks, nodes, passed }
}

impl Cluster {
    /// Ends node 2 so that its port refuses connections.
    fn end_two(&mut self) {
        self.nodes.truncate(1);
        self.passed.truncate(1);
        for admission in &self.nodes {
            admission.peer_gone(NodeId(2), DisconnectReason::Refused);
        }
        self.mesh.lock().remove(&NodeId(3));
    }
}

#[test]
fn restart_does_not_wait_for_peers() {
    run(async {
        let cluster = cluster().await;
        cluster.mesh.lock().clear();
        let disk = cluster.disks[1].crash();
        let (again, _) = voter(&cluster.mesh, local(2, own(2), 2, 100), &disk).await;
        let began = <SimRuntime as AsyncRuntime>::Instant::now();
        assert_eq!(admit(&again).await, Ok(()));
        assert!(began.elapsed() <= REJECTION_WINDOW + RETRY_INTERVAL, "{:?}", began.elapsed());
        assert!(!again.is_accepted_by(NodeId(1)), "Raft frames are still fenced");
    });
}

#[test]
fn removed_members_are_not_awaited() {
    run(async {
        let cluster = cluster().await;
        cluster.mesh.lock().remove(&NodeId(3));
        let (new, _) = voter(&cluster.mesh, local(5, own(5), 1, 0), &MemoryDisk::new()).await;
        let (file, long) = ((1..=5).map(NodeId).collect(), Duration::from_secs(60));
        let among = |members: &'static [u64]| {
            let listing = || Listing::Among(members.iter().copied().map(NodeId).collect());
            SimRuntime::timeout(long, new.admit(&file, listing, drop))
        };
        among(&[1, 2, 3, 4, 5]).await.expect_err("two of four others are too few");
        among(&[1, 3, 4, 5]).await.expect_err("one of the two was removed");
        among(&[5]).await.expect_err("a list of one is outdated");
        among(&[1, 2, 3, 5]).await.expect("two of three suffice").expect("admitted");
    });
}

#[test]
fn key_under_another_id_is_rejected_until_admitted() {
    run(async {
        let cluster = cluster().await;
        let (new, _) = voter(&cluster.mesh, local(5, own(5), 1, 0), &MemoryDisk::new()).await;
        let (file, mistaken) = ([1, 2, 3, 5].map(NodeId).into(), || Listing::As(NodeId(4)));
        for _start in 0..2 {
            let rejection = new.admit(&file, mistaken, drop).await;
            assert!(matches!(rejection, Err(AdmissionError::OtherId { .. })), "{rejection:?}");
        }
        cluster.nodes[0]
            .admit(&three(), mistaken, drop)
            .await
            .expect("an outdated list is ignored");
    });
}

#[test]
fn wiped_directory_is_rejected() {
    run(async {
        let cluster = cluster().await;
        cluster.mesh.lock().clear();
        let disk = cluster.disks[0].crash();
        let (_one, _) = voter(&cluster.mesh, local(1, own(1), 2, 100), &disk).await;
        let emptied = local(2, SECOND, 1, 0);
        let (emptied, _) = voter(&cluster.mesh, emptied, &MemoryDisk::new()).await;
        let text = admit(&emptied).await.expect_err("one witness is enough to refuse");
        for fragment in [
            own(2).to_string().as_str(),
            &SECOND.to_string(),
            "according to node n1",
            "data_dir",
            "quorate cluster member replace 2 NEW@ADDRESS",
        ] {
            assert!(text.contains(fragment), "no `{fragment}` in: {text}");
        }
    });
}

#[test]
fn stale_copy_is_rejected_at_any_boot_count() {
    run(async {
        for (boot_count, position) in [(1, 100), (1, 5_000), (2, 99), (7, 0)] {
            let mut cluster = cluster().await;
            cluster.end_two();
            let copy = local(2, own(2), boot_count, position);
            let (copy, _) = voter(&cluster.mesh, copy, &MemoryDisk::new()).await;
            let text = admit(&copy).await.expect_err("refused");
            assert!(text.contains("quorate cluster member replace 2 NEW@ADDRESS"), "{text}");
            assert!(!copy.is_accepted_by(NodeId(1)));
        }
        let mut cluster = cluster().await;
        cluster.end_two();
        let disk = cluster.disks[1].crash();
        let (original, _) = voter(&cluster.mesh, local(2, own(2), 2, 100), &disk).await;
        assert_eq!(admit(&original).await, Ok(()));
        assert!(original.is_accepted_by(NodeId(1)), "the original directory is accepted");
    });
}

#[test]
fn concurrent_copy_is_rejected_and_original_stays() {
    run(async {
        let cluster = cluster().await;
        // After node 2 has sent heartbeats, its restarted copy takes over the endpoint, as two
        // processes with one key take over each other's connections.
        pause(HEARTBEAT * 2).await;
        let disk = cluster.disks[1].fork();
        let (copy, _) = voter(&cluster.mesh, local(2, own(2), 2, 100), &disk).await;
        let text = admit(&copy).await.expect_err("both processes are running");
        assert!(text.contains("another process runs as node n2"), "{text}");
        assert!(cluster.nodes[1].failure().is_none(), "{:?}", cluster.nodes[1].failure());
    });
}

#[test]
fn restart_after_power_loss_is_accepted() {
    run(async {
        let mut cluster = cluster().await;
        pause(HEARTBEAT * 2).await;
        // Power loss: no connection is closed.
        drop(cluster.nodes.remove(1));
        let disk = cluster.disks[1].crash();
        let (next, _) = voter(&cluster.mesh, local(2, own(2), 2, 100), &disk).await;
        assert_eq!(admit(&next).await, Ok(()));
        pause(HEARTBEAT * 2).await;
        assert!(next.is_accepted_by(NodeId(1)) && next.is_accepted_by(NodeId(3)));
    });
}

#[test]
fn running_original_is_rejected_after_copy_advances() {
    run(async {
        let cluster = cluster().await;
        let newer = VoterClaim { directory: own(2), boot_count: 5, boot_id: 999, position: 100 };
        let known =
            cluster.nodes[0].0.directories.lock().await.check_and_record(NodeId(2), newer).await;
        assert_eq!(known.expect("stored"), ClaimVerdict::Valid);
        pause(HEARTBEAT * 3).await;
        let failure = cluster.nodes[1].failure().expect("the process must end");
        assert!(
            matches!(failure, AdmissionError::Behind { known, .. } if known.boot_count == 5),
            "{failure}"
        );
        assert!(!cluster.nodes[1].is_accepted_by(NodeId(3)), "Raft frames are fenced");
    });
}

#[test]
fn new_directory_waits_for_enough_witnesses() {
    run(async {
        let mesh = Mesh::default();
        let (one, _) = voter(&mesh, local(1, FIRST, 1, 0), &MemoryDisk::new()).await;
        let (_two, _) = voter(&mesh, local(2, own(2), 1, 0), &MemoryDisk::new()).await;
        let waits = SimRuntime::timeout(Duration::from_secs(60), admit(&one)).await;
        assert!(waits.is_err(), "both other voters must record the directory");
        let (_three, _) = voter(&mesh, local(3, own(3), 1, 0), &MemoryDisk::new()).await;
        assert_eq!(admit(&one).await, Ok(()));
    });
}

#[test]
fn only_raft_frames_are_fenced_until_accepted() {
    run(async {
        let mesh = Mesh::default();
        let (admission, passed) = voter(&mesh, local(1, FIRST, 1, 0), &MemoryDisk::new()).await;
        let sender = TestNet { me: NodeId(2), mesh: Arc::clone(&mesh) };
        let log = Bytes::from_static(b"a vote");
        sender.send(NodeId(1), Lane::Vote, log.clone()).expect("connected");
        for frame in [&b"dir2"[..], &[0x82; 45], b""] {
            let frame = Bytes::copy_from_slice(frame);
            sender.send(NodeId(1), Lane::Control, frame.clone()).expect("connected");
            let event = passed.pop().await.expect("forwarded");
            assert!(matches!(event, NetworkEvent::Frame { frame: got, .. } if got == frame));
        }
        let fence =
            Fence::new(admission.clone(), TestNet { me: NodeId(1), mesh: Arc::clone(&mesh) });
        let (two, _) = voter(&mesh, local(2, own(2), 1, 0), &MemoryDisk::new()).await;
        assert_eq!(fence.send(NodeId(2), Lane::Vote, log.clone()), Err(SendError::Unconnected));
        admission.peer_up(NodeId(2));
        let event = passed.pop().await.expect("forwarded");
        assert!(matches!(event, NetworkEvent::PeerUp(NodeId(2))), "the peer is up once it accepts");
        fence.send(NodeId(2), Lane::Vote, log.clone()).expect("the peer has accepted");
        sender.send(NodeId(1), Lane::Vote, log).expect("connected");
        let event = passed.pop().await.expect("forwarded");
        assert!(matches!(event, NetworkEvent::Frame { lane: Lane::Vote, .. }), "{event:?}");
        drop(two);
    });
}

#[test]
fn disconnect_passes_for_a_peer_that_sent_a_blob_frame_before_accepting() {
    run(async {
        let directories = VoterDirectories::open(MemoryDisk::default()).await.expect("valid");
        let admission = SimNode::new(local(1, FIRST, 1, 0), directories);
        let passed = Queue::new(IN_FLIGHT_MAX);
        let filter = AdmissionFilter { admission, inner: Collector(passed.clone()) };
        let down = |peer| NetworkEvent::PeerDown(NodeId(peer), DisconnectReason::Closed);
        let request =
            NetworkEvent::Frame { from: NodeId(2), lane: Lane::Blob, frame: Bytes::new() };

        for event in [request, down(3), down(2), down(2)] {
            filter.deliver(event).await;
        }

        passed.close();
        assert!(matches!(passed.pop().await, Some(NetworkEvent::Frame { .. })));
        assert!(matches!(passed.pop().await, Some(NetworkEvent::PeerDown(NodeId(2), _))));
        assert!(passed.pop().await.is_none());
    });
}
