//! A node that was recovered during a partition meets its old cluster again. These tests include
//! member discovery, where the wrong generation's list would disconnect the old members.

use quorate_ledger::{Ledger, Rebirth, RosterMember};
use quorate_raft::Observer;
use quorate_types::{Faults, GroupId, Index, Layout, Term};

use super::generations::{NOW, of_era};
use super::*;
use crate::discovery::{Contact, Contacts, Listener, Usher, list_word};
use crate::inbox::Mailbox;
use crate::recovery::admission::foreign_cluster::{SETTLED, VOUCHED_WITHIN};

type Door = Usher<Porch<Inside, SimRuntime, MemoryDisk, Net>, Net>;

struct Member {
    node: NodeId,
    disk: MemoryDisk,
    desk: SimDesk,
    contacts: Contacts<Net>,
    door: Arc<Door>,
}

/// Returns a ledger with these members, reset after index `last`.
fn listing(last: u64, members: &[u64]) -> Arc<Ledger> {
    let member = |id: &u64| {
        let (id, name) = (NodeId(*id), format!("node {id}"));
        RosterMember { id, peer: name.clone(), address: name.clone(), name }
    };
    let members = members.iter().map(member).collect();
    let rebirth = Rebirth { members, ids_given: NodeId(3), reason: String::new() };
    let ledger = Ledger::of(Layout::default(), GroupId::SYSTEM, &Faults::none());
    Arc::new(ledger.reborn(Index(last), &rebirth))
}

/// Starts an incarnation of a node whose config file lists all three members.
async fn member(ends: &Ends, own: Presence, disk: MemoryDisk) -> Member {
    let (node, net) = (own.node, Net { me: own.node, ends: Arc::clone(ends) });
    let contact = |id: NodeId| (id, Contact { peer: id.to_string(), address: String::new() });
    let file = three().into_iter().map(contact).collect();
    let contacts = Contacts::new(node, own.era.clone(), file);
    let desk = Desk::new(own, Directories::open(disk.clone()).await.expect("sound"));
    desk.open(net.clone());
    contacts.open::<SimRuntime, _>(net, Box::new(|_list| {}), disk.clone()).await;
    let inside = Porch { desk: desk.clone(), inside: Inside(Queue::new(UNDER_WAY_MAX)) };
    let door = Arc::new(Usher { contacts: contacts.clone(), inside });
    let (arrives, opened) = (Queue::new(UNDER_WAY_MAX), Arc::clone(&door));
    lock(ends).insert(node, arrives.clone());
    drop(SimRuntime::spawn(async move {
        while let Some((from, lane, frame)) = arrives.pop().await {
            opened.deliver(WireEvent::Frame { from, lane, frame }).await;
        }
    }));
    Member { node, disk, desk, contacts, door }
}

impl Member {
    fn follows(&self, log: &Arc<Ledger>) {
        let listener = Listener { contacts: self.contacts.clone(), inside: Mailbox::default() };
        listener.restored(GroupId::SYSTEM, log.index(), log);
    }

    /// Ends the process and returns its disk.
    async fn end(self, ends: &Ends, others: &[&Self]) -> MemoryDisk {
        if let Some(end) = lock(ends).remove(&self.node) {
            end.close();
        }
        for other in others {
            other.door.deliver(WireEvent::PeerGone(self.node, Gone::Refused)).await;
        }
        self.disk.crash()
    }
}

/// Connects two members, the first of which must list the second.
async fn meet(one: &Member, other: &Member) {
    assert!(one.contacts.listed().contains(&other.node), "{} lost {}", one.node, other.node);
    one.door.deliver(WireEvent::PeerUp(other.node)).await;
    other.door.deliver(WireEvent::PeerUp(one.node)).await;
}

fn first(node: u64, life: u64) -> Presence {
    let directory = own(u8::try_from(node).expect("small"));
    of_era(Some(Era::FIRST), &[1, 2, 3], presence(node, directory, life, 100))
}

#[test]
fn one_that_was_recovered_parts_no_others_and_ends_none_that_starts_later() {
    play(async {
        let ends = Ends::default();
        let log = listing(100, &[1, 2, 3]);
        let one = member(&ends, first(1, 1), MemoryDisk::new()).await;
        let two = member(&ends, first(2, 1), MemoryDisk::new()).await;
        one.follows(&log);
        two.follows(&log);
        meet(&one, &two).await;
        pause(SETTLED * 2).await;
        // While node 2 is down, the recovered node 3 returns with a list at a much higher index.
        let disk = two.end(&ends, &[&one]).await;
        let recovered = of_era(Some(NOW), &[3], presence(3, own(9), 1, 100));
        let recovered = member(&ends, recovered, MemoryDisk::new()).await;
        recovered.follows(&listing(log.index().0, &[3]));
        meet(&one, &recovered).await;
        pause(SETTLED * 2).await;
        assert!(one.desk.failure().is_none(), "{:?}", one.desk.failure());

        // Node 2 meets the recovered node first, before it knows of the rejection.
        let two = member(&ends, first(2, 2), disk).await;
        meet(&two, &recovered).await;
        pause(SAY_EVERY).await;
        assert!(!two.desk.is_accepted_by(NodeId(1)));
        meet(&one, &two).await;
        pause(VOUCHED_WITHIN * 2).await;
        for (member, other) in [(&one, &two), (&two, &one)] {
            assert!(member.desk.failure().is_none(), "{:?}", member.desk.failure());
            assert!(member.desk.is_accepted_by(other.node));
            assert_eq!(member.contacts.listed(), three());
        }

        // The rejection survives a restart, even with no member left to repeat it.
        let disk = two.end(&ends, &[&one, &recovered]).await;
        one.end(&ends, &[&recovered]).await;
        let two = member(&ends, first(2, 3), disk).await;
        meet(&two, &recovered).await;
        pause(VOUCHED_WITHIN * 2).await;
        assert!(two.desk.failure().is_none(), "{:?}", two.desk.failure());
    });
}

#[test]
fn one_that_joins_and_hears_of_another_era_first_finds_its_own() {
    play(async {
        let ends = Ends::default();
        let log = listing(100, &[1, 2, 4]);
        let one = member(&ends, first(1, 1), MemoryDisk::new()).await;
        one.follows(&log);
        let recovered = of_era(Some(NOW), &[3], presence(3, own(9), 1, 100));
        let recovered = member(&ends, recovered, MemoryDisk::new()).await;
        recovered.follows(&listing(log.index().0, &[3]));
        let (era, new) = (OwnEra::default(), presence(4, own(4), 1, 0));
        let joins = member(&ends, Presence { era: era.clone(), ..new }, MemoryDisk::new()).await;
        joins.door.deliver(WireEvent::PeerUp(NodeId(3))).await;
        pause(SAY_EVERY).await;
        assert_eq!(joins.contacts.listed(), three(), "configured members stay listed");
        era.learn(Era::FIRST);
        meet(&joins, &one).await;
        pause(SAY_EVERY).await;
        let members = [1, 2, 4].map(NodeId).into();
        assert_eq!(joins.contacts.listed(), members);
        pause(SETTLED).await;
        let disk = joins.end(&ends, &[&one]).await;
        let joined = member(&ends, presence(4, own(4), 2, 0), disk).await;
        assert_eq!(joined.contacts.listed(), members, "the saved list overrides the config file");
    });
}

/// The events that passed the filters.
#[derive(Clone, Default)]
struct Heard(Arc<Table<Vec<WireEvent>>>);

impl Inbox for Heard {
    async fn deliver(&self, event: WireEvent) {
        lock(&self.0).push(event);
    }
}

#[test]
fn who_finds_no_leader_asks_whom_its_file_names_for_members_and_for_nothing_else() {
    play(async {
        let contact = |id: NodeId| (id, Contact { peer: id.to_string(), address: String::new() });
        let file = [2, 5].map(NodeId).map(contact).into();
        let contacts = Contacts::new(NodeId(1), Some(Era::FIRST).into(), file);
        let (net, heard) = (Net { me: NodeId(1), ends: Ends::default() }, Heard::default());
        let dialled: Arc<Table<BTreeSet<NodeId>>> = Arc::default();
        let told = Arc::clone(&dialled);
        let dial = Box::new(move |list: BTreeMap<_, _>| *lock(&told) = list.into_keys().collect());
        contacts.open::<SimRuntime, _>(net, dial, MemoryDisk::new()).await;
        let usher = Usher { contacts: contacts.clone(), inside: heard.clone() };
        let listener = Listener { contacts: contacts.clone(), inside: Mailbox::default() };
        let is_dialled = |ids: &[u64]| {
            let ids: BTreeSet<NodeId> = ids.iter().copied().map(NodeId).collect();
            *lock(&dialled) == ids
        };
        let old = listing(100, &[1, 2, 3]);
        listener.restored(GroupId::SYSTEM, old.index(), &old);
        listener.leadership(GroupId::SYSTEM, Some(NodeId(2)), Term(1));
        usher.deliver(WireEvent::PeerUp(NodeId(2))).await;
        pause(SETTLED).await;
        assert!(is_dialled(&[1, 2, 3]), "a node with a leader dials only members");
        // Node 2 remains the last known leader.
        usher.deliver(WireEvent::PeerGone(NodeId(2), Gone::Refused)).await;
        lock(&heard.0).clear();
        pause(SETTLED).await;
        assert!(is_dialled(&[1, 2, 3, 5]));

        let stranger = NodeId(5);
        let say = async |frame: Bytes| {
            usher.deliver(WireEvent::Frame { from: stranger, lane: Lane::Control, frame }).await;
        };
        let inside = |heard: &Heard| lock(&heard.0).len();
        usher.deliver(WireEvent::PeerUp(stranger)).await;
        say(Bytes::from_static(b"an entry")).await;
        assert_eq!(inside(&heard), 0, "an unlisted peer is filtered");
        say(list_word(Era::FIRST, &listing(200, &[1, 4, 5]))).await;
        assert!(is_dialled(&[1, 2, 4, 5]));
        assert_eq!(contacts.listed(), [1, 4, 5].map(NodeId).into());
        assert!(
            matches!(lock(&heard.0)[..], [WireEvent::PeerUp(NodeId(5))]),
            "the peer is now listed"
        );
        say(Bytes::from_static(b"an entry")).await;
        usher.deliver(WireEvent::PeerGone(stranger, Gone::Closed)).await;
        assert_eq!(inside(&heard), 3);
    });
}

#[test]
fn a_list_is_passed_on_by_a_member_whose_log_does_not_run() {
    play(async {
        let ends = Ends::default();
        let start = |id: u8| member(&ends, presence(id.into(), own(id), 1, 100), MemoryDisk::new());
        let (behind, between, ahead) = (start(1).await, start(2).await, start(3).await);
        behind.follows(&listing(100, &[1, 2, 9]));
        ahead.follows(&listing(200, &[1, 2, 3]));
        meet(&between, &ahead).await;
        meet(&behind, &between).await;
        pause(SETTLED).await;
        assert_eq!(behind.contacts.listed(), three());
        let listed = ["node 1", "node 3", "node 9"].map(|key| behind.contacts.listing(key));
        assert_eq!(listed, [Listing::Among(three()), Listing::As(NodeId(3)), Listing::Unknown]);
    });
}
