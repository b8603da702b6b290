//! A node that was recovered during a partition meets its old cluster again. These tests include
//! member discovery, where the wrong generation's list would disconnect the old members.

use quorate_ledger::{ClusterMember, GenerationReset, Ledger};
use quorate_raft::Observer;
use quorate_types::{Faults, GroupId, Index, ShardLayout, Term};

use super::generations::{LATER, in_generation};
use super::*;
use crate::discovery::{Contact, Discovery, DiscoveryFilter, DiscoveryObserver, list_frame};
use crate::inbox::Mailbox;
use crate::recovery::admission::foreign_cluster::{CHALLENGE_TIMEOUT, STABLE_AFTER};

type Filters =
    DiscoveryFilter<AdmissionFilter<Collector, SimRuntime, MemoryDisk, TestNet>, TestNet>;

struct Member {
    node: NodeId,
    disk: MemoryDisk,
    admission: SimNode,
    discovery: Discovery<TestNet>,
    filters: Arc<Filters>,
}

/// Returns a ledger with these members, reset after index `last`.
fn listing(last: u64, members: &[u64]) -> Arc<Ledger> {
    let member = |id: &u64| {
        let (id, name) = (NodeId(*id), format!("node {id}"));
        ClusterMember { id, peer: name.clone(), address: name.clone(), name }
    };
    let members = members.iter().map(member).collect();
    let reset = GenerationReset {
        members,
        max_node_id: NodeId(3),
        reason: String::new(),
        feature_level: 28,
    };
    let ledger = Ledger::for_group(ShardLayout::default(), GroupId::SYSTEM, &Faults::none());
    Arc::new(ledger.reset_generation(Index(last), &reset))
}

/// Starts an incarnation of a node whose config file lists all three members.
async fn member(mesh: &Mesh, own: LocalNode, disk: MemoryDisk) -> Member {
    let (node, net) = (own.node, TestNet { me: own.node, mesh: Arc::clone(mesh) });
    let contact = |id: NodeId| (id, Contact { peer: id.to_string(), address: String::new() });
    let file = three().into_iter().map(contact).collect();
    let discovery = Discovery::new(node, own.generation.clone(), file);
    let admission = Admission::new(own, VoterDirectories::open(disk.clone()).await.expect("valid"));
    admission.open(net.clone());
    discovery.open::<SimRuntime, _>(net, Box::new(|_list| {}), disk.clone()).await;
    let inner = AdmissionFilter {
        admission: admission.clone(),
        inner: Collector(Queue::new(IN_FLIGHT_MAX)),
    };
    let filters = Arc::new(DiscoveryFilter { discovery: discovery.clone(), inner });
    let (arrives, opened) = (Queue::new(IN_FLIGHT_MAX), Arc::clone(&filters));
    mesh.lock().insert(node, arrives.clone());
    drop(SimRuntime::spawn(async move {
        while let Some((from, lane, frame)) = arrives.pop().await {
            opened.deliver(NetworkEvent::Frame { from, lane, frame }).await;
        }
    }));
    Member { node, disk, admission, discovery, filters }
}

impl Member {
    fn follows(&self, log: &Arc<Ledger>) {
        let listener =
            DiscoveryObserver { discovery: self.discovery.clone(), inner: Mailbox::default() };
        listener.restored(GroupId::SYSTEM, log.index(), log);
    }

    async fn end(self, mesh: &Mesh, others: &[&Self]) -> MemoryDisk {
        if let Some(end) = mesh.lock().remove(&self.node) {
            end.close();
        }
        for other in others {
            other
                .filters
                .deliver(NetworkEvent::PeerDown(self.node, DisconnectReason::Refused))
                .await;
        }
        self.disk.crash()
    }
}

/// Connects two members, the first of which must list the second.
async fn connect_pair(one: &Member, other: &Member) {
    assert!(one.discovery.listed().contains(&other.node), "{} lost {}", one.node, other.node);
    one.filters.deliver(NetworkEvent::PeerUp(other.node)).await;
    other.filters.deliver(NetworkEvent::PeerUp(one.node)).await;
}

fn first(node: u64, boot_count: u64) -> LocalNode {
    let directory = own(u8::try_from(node).expect("fits"));
    in_generation(Some(Generation::FIRST), &[1, 2, 3], local(node, directory, boot_count, 100))
}

#[test]
fn recovered_node_neither_splits_nor_stops_old_cluster() {
    run(async {
        let mesh = Mesh::default();
        let log = listing(100, &[1, 2, 3]);
        let one = member(&mesh, first(1, 1), MemoryDisk::new()).await;
        let two = member(&mesh, first(2, 1), MemoryDisk::new()).await;
        one.follows(&log);
        two.follows(&log);
        connect_pair(&one, &two).await;
        pause(STABLE_AFTER * 2).await;
        // While node 2 is down, the recovered node 3 returns with a list at a much higher index.
        let disk = two.end(&mesh, &[&one]).await;
        let recovered = in_generation(Some(LATER), &[3], local(3, own(9), 1, 100));
        let recovered = member(&mesh, recovered, MemoryDisk::new()).await;
        recovered.follows(&listing(log.index().0, &[3]));
        connect_pair(&one, &recovered).await;
        pause(STABLE_AFTER * 2).await;
        assert!(one.admission.failure().is_none(), "{:?}", one.admission.failure());

        // Node 2 meets the recovered node first, before it knows of the rejection.
        let two = member(&mesh, first(2, 2), disk).await;
        connect_pair(&two, &recovered).await;
        pause(HEARTBEAT).await;
        assert!(!two.admission.is_accepted_by(NodeId(1)));
        connect_pair(&one, &two).await;
        pause(CHALLENGE_TIMEOUT * 2).await;
        for (member, other) in [(&one, &two), (&two, &one)] {
            assert!(member.admission.failure().is_none(), "{:?}", member.admission.failure());
            assert!(member.admission.is_accepted_by(other.node));
            assert_eq!(member.discovery.listed(), three());
        }

        // The rejection survives a restart, even with no member left to repeat it.
        let disk = two.end(&mesh, &[&one, &recovered]).await;
        one.end(&mesh, &[&recovered]).await;
        let two = member(&mesh, first(2, 3), disk).await;
        connect_pair(&two, &recovered).await;
        pause(CHALLENGE_TIMEOUT * 2).await;
        assert!(two.admission.failure().is_none(), "{:?}", two.admission.failure());
    });
}

#[test]
fn joining_node_ignores_foreign_member_list() {
    run(async {
        let mesh = Mesh::default();
        let log = listing(100, &[1, 2, 4]);
        let one = member(&mesh, first(1, 1), MemoryDisk::new()).await;
        one.follows(&log);
        let recovered = in_generation(Some(LATER), &[3], local(3, own(9), 1, 100));
        let recovered = member(&mesh, recovered, MemoryDisk::new()).await;
        recovered.follows(&listing(log.index().0, &[3]));
        let (generation, new) = (LocalGeneration::default(), local(4, own(4), 1, 0));
        let joiner =
            member(&mesh, LocalNode { generation: generation.clone(), ..new }, MemoryDisk::new())
                .await;
        joiner.filters.deliver(NetworkEvent::PeerUp(NodeId(3))).await;
        pause(HEARTBEAT).await;
        assert_eq!(joiner.discovery.listed(), three(), "configured members stay listed");
        generation.learn(Generation::FIRST);
        connect_pair(&joiner, &one).await;
        pause(HEARTBEAT).await;
        let members = [1, 2, 4].map(NodeId).into();
        assert_eq!(joiner.discovery.listed(), members);
        pause(STABLE_AFTER).await;
        let disk = joiner.end(&mesh, &[&one]).await;
        let joined = member(&mesh, local(4, own(4), 2, 0), disk).await;
        assert_eq!(joined.discovery.listed(), members, "the saved list overrides the config file");
    });
}

#[derive(Clone, Default)]
struct Recorder(Arc<BlockingMutex<Vec<NetworkEvent>>>);

impl Inbox for Recorder {
    async fn deliver(&self, event: NetworkEvent) {
        self.0.lock().push(event);
    }
}

#[test]
fn isolated_node_uses_configured_peers_only_for_discovery() {
    run(async {
        let contact = |id: NodeId| (id, Contact { peer: id.to_string(), address: String::new() });
        let file = [2, 5].map(NodeId).map(contact).into();
        let discovery = Discovery::new(NodeId(1), Some(Generation::FIRST).into(), file);
        let (net, recorder) =
            (TestNet { me: NodeId(1), mesh: Mesh::default() }, Recorder::default());
        let dialled: Arc<BlockingMutex<BTreeSet<NodeId>>> = Arc::default();
        let recorded = Arc::clone(&dialled);
        let dial =
            Box::new(move |list: BTreeMap<_, _>| *recorded.lock() = list.into_keys().collect());
        discovery.open::<SimRuntime, _>(net, dial, MemoryDisk::new()).await;
        let filter = DiscoveryFilter { discovery: discovery.clone(), inner: recorder.clone() };
        let listener =
            DiscoveryObserver { discovery: discovery.clone(), inner: Mailbox::default() };
        let is_dialled = |ids: &[u64]| {
            let ids: BTreeSet<NodeId> = ids.iter().copied().map(NodeId).collect();
            *dialled.lock() == ids
        };
        let old = listing(100, &[1, 2, 3]);
        listener.restored(GroupId::SYSTEM, old.index(), &old);
        listener.leadership(GroupId::SYSTEM, Some(NodeId(2)), Term(1));
        filter.deliver(NetworkEvent::PeerUp(NodeId(2))).await;
        pause(STABLE_AFTER).await;
        assert!(is_dialled(&[1, 2, 3]), "a node with a leader dials only members");
        // Node 2 remains the last known leader.
        filter.deliver(NetworkEvent::PeerDown(NodeId(2), DisconnectReason::Refused)).await;
        recorder.0.lock().clear();
        pause(STABLE_AFTER).await;
        assert!(is_dialled(&[1, 2, 3, 5]));

        let unlisted = NodeId(5);
        let send = async |frame: Bytes| {
            filter
                .deliver(NetworkEvent::Frame { from: unlisted, lane: Lane::Control, frame })
                .await;
        };
        let inner = |recorder: &Recorder| recorder.0.lock().len();
        filter.deliver(NetworkEvent::PeerUp(unlisted)).await;
        send(Bytes::from_static(b"an entry")).await;
        assert_eq!(inner(&recorder), 0, "an unlisted peer is filtered");
        send(list_frame(Generation::FIRST, &listing(200, &[1, 4, 5]))).await;
        assert!(is_dialled(&[1, 2, 4, 5]));
        assert_eq!(discovery.listed(), [1, 4, 5].map(NodeId).into());
        assert!(
            matches!(recorder.0.lock()[..], [NetworkEvent::PeerUp(NodeId(5))]),
            "the peer is now listed"
        );
        send(Bytes::from_static(b"an entry")).await;
        filter.deliver(NetworkEvent::PeerDown(unlisted, DisconnectReason::Closed)).await;
        assert_eq!(inner(&recorder), 3);
    });
}

#[test]
fn member_list_is_served_without_running_log() {
    run(async {
        let mesh = Mesh::default();
        let start = |id: u8| member(&mesh, local(id.into(), own(id), 1, 100), MemoryDisk::new());
        let (behind, between, ahead) = (start(1).await, start(2).await, start(3).await);
        behind.follows(&listing(100, &[1, 2, 9]));
        ahead.follows(&listing(200, &[1, 2, 3]));
        connect_pair(&between, &ahead).await;
        connect_pair(&behind, &between).await;
        pause(STABLE_AFTER).await;
        assert_eq!(behind.discovery.listed(), three());
        let listed = ["node 1", "node 3", "node 9"].map(|key| behind.discovery.listing(key));
        assert_eq!(listed, [Listing::Among(three()), Listing::As(NodeId(3)), Listing::Unknown]);
    });
}
