//! Admission tests, using in-memory directories and an in-memory network.

use std::sync::atomic::{AtomicU64, Ordering};

use openraft_rt_sim::SimRuntime;
use quorate_storage::MemoryDisk;
use quorate_types::{Era, Inbox, SendError, WireEvent};

use super::*;
use crate::queue::Queue;

mod generations;
mod partition;

const FIRST: DirectoryId = DirectoryId([1; 16]);
const SECOND: DirectoryId = DirectoryId([2; 16]);

type SimDesk = Desk<SimRuntime, MemoryDisk, Net>;

/// Runs a scenario with a fixed seed, in virtual time.
fn play(scenario: impl Future<Output = ()>) {
    SimRuntime::with_seed(3).block_on(scenario);
}

async fn pause(span: Duration) {
    SimRuntime::sleep(span).await;
}

fn presence(node: u64, directory: DirectoryId, life: u64, position: u64) -> Presence {
    // Boot ids are unique per process.
    let boot = BOOTS.fetch_add(1, Ordering::Relaxed);
    let (cluster, era) = ("harbour".to_owned(), Some(Era::FIRST).into());
    let (position, voters) = (Box::new(move || position), Box::new(BTreeSet::<NodeId>::new));
    Presence { node: NodeId(node), cluster, directory, life, boot, era, position, voters }
}

static BOOTS: AtomicU64 = AtomicU64::new(1);

#[test]
fn every_quorum_that_a_voter_stands_in_has_a_witness() {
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
type Ends = Arc<Table<BTreeMap<NodeId, Queue<Arrival>>>>;
type Passed = Queue<WireEvent>;

/// Limit on frames in flight; each node sends only a few.
const UNDER_WAY_MAX: usize = 1_000;

/// One node's endpoint. Nodes without an endpoint are disconnected.
#[derive(Clone)]
struct Net {
    me: NodeId,
    ends: Ends,
}

impl Wire for Net {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let ends = lock(&self.ends);
        let end = ends.get(&to).ok_or(SendError::Unconnected)?;
        end.push((self.me, lane, frame)).map_err(|_full| SendError::Full)
    }
}

/// Collects the events that pass the filter.
struct Inside(Passed);

impl Inbox for Inside {
    async fn deliver(&self, event: WireEvent) {
        self.0.push_always(event);
    }
}

/// Starts a voter, and returns its admission state and the events that pass its filter. The newest
/// process takes over the node's endpoint, as it would a connection.
async fn voter(ends: &Ends, own: Presence, disk: &MemoryDisk) -> (SimDesk, Passed) {
    let me = own.node;
    let desk = Desk::new(own, Directories::open(disk.clone()).await.expect("sound"));
    desk.open(Net { me, ends: Arc::clone(ends) });
    let arrives = Queue::new(UNDER_WAY_MAX);
    let others: Vec<NodeId> = {
        let mut ends = lock(ends);
        if let Some(former) = ends.insert(me, arrives.clone()) {
            former.close();
        }
        ends.keys().copied().filter(|other| *other != me).collect()
    };
    for other in others {
        desk.peer_up(other);
    }
    let passed = Queue::new(UNDER_WAY_MAX);
    let porch = Porch { desk: desk.clone(), inside: Inside(passed.clone()) };
    drop(SimRuntime::spawn(async move {
        while let Some((from, lane, frame)) = arrives.pop().await {
            porch.deliver(WireEvent::Frame { from, lane, frame }).await;
        }
    }));
    (desk, passed)
}

/// Connects the given nodes to each other.
fn connect(desks: &[&SimDesk]) {
    for desk in desks {
        let others = desks.iter().map(|other| other.0.own.node);
        others.filter(|other| *other != desk.0.own.node).for_each(|other| desk.peer_up(other));
    }
}

fn three() -> BTreeSet<NodeId> {
    (1..=3).map(NodeId).collect()
}

async fn admit(desk: &SimDesk) -> Result<(), String> {
    desk.admit(&three(), || Listing::Unknown).await.map_err(|error| error.to_string())
}

fn own(at: u8) -> DirectoryId {
    DirectoryId([10 + at; 16])
}

/// Three admitted voters, each with boot count 1 and log position 100.
struct Begun {
    ends: Ends,
    disks: [MemoryDisk; 3],
    desks: Vec<SimDesk>,
    passed: Vec<Passed>,
}

async fn begun() -> Begun {
    let ends = Ends::default();
    let disks = [MemoryDisk::new(), MemoryDisk::new(), MemoryDisk::new()];
    let (mut desks, mut passed) = (Vec::new(), Vec::new());
    for (at, disk) in (1..).zip(&disks) {
        let (desk, inside) = voter(&ends, presence(at.into(), own(at), 1, 100), disk).await;
        desks.push(desk);
        passed.push(inside);
    }
    let begun = futures::join!(admit(&desks[0]), admit(&desks[1]), admit(&desks[2]));
    assert_eq!(begun, (Ok(()), Ok(()), Ok(())));
    connect(&desks.iter().collect::<Vec<_>>());
    Begun { ends, disks, desks, passed }
}

impl Begun {
    /// Ends node 2 so that its port refuses connections.
    fn end_two(&mut self) {
        self.desks.truncate(1);
        self.passed.truncate(1);
        for desk in &self.desks {
            desk.peer_gone(NodeId(2), Gone::Refused);
        }
        lock(&self.ends).remove(&NodeId(3));
    }
}

#[test]
fn a_cluster_begins_and_later_starts_wait_for_nobody() {
    play(async {
        let begun = begun().await;
        lock(&begun.ends).clear();
        let disk = begun.disks[1].crash();
        let (again, _) = voter(&begun.ends, presence(2, own(2), 2, 100), &disk).await;
        let began = <SimRuntime as AsyncRuntime>::Instant::now();
        assert_eq!(admit(&again).await, Ok(()));
        assert!(began.elapsed() <= ANSWER_WITHIN + ASK_EVERY, "{:?}", began.elapsed());
        assert!(!again.is_accepted_by(NodeId(1)), "Raft frames are still fenced");
    });
}

#[test]
fn who_was_removed_since_a_file_was_written_is_not_waited_for() {
    play(async {
        let begun = begun().await;
        lock(&begun.ends).remove(&NodeId(3));
        let (new, _) = voter(&begun.ends, presence(5, own(5), 1, 0), &MemoryDisk::new()).await;
        let (file, long) = ((1..=5).map(NodeId).collect(), Duration::from_secs(60));
        let among = |members: &'static [u64]| {
            let listing = || Listing::Among(members.iter().copied().map(NodeId).collect());
            SimRuntime::timeout(long, new.admit(&file, listing))
        };
        among(&[1, 2, 3, 4, 5]).await.expect_err("two of four others are too few");
        among(&[1, 3, 4, 5]).await.expect_err("one of the two was removed");
        among(&[5]).await.expect_err("a list of one is outdated");
        among(&[1, 2, 3, 5]).await.expect("two of three suffice").expect("admitted");
    });
}

#[test]
fn a_key_of_another_id_is_refused_at_every_start_but_never_after_admission() {
    play(async {
        let begun = begun().await;
        let (new, _) = voter(&begun.ends, presence(5, own(5), 1, 0), &MemoryDisk::new()).await;
        let (file, mistaken) = ([1, 2, 3, 5].map(NodeId).into(), || Listing::As(NodeId(4)));
        for _start in 0..2 {
            let refused = new.admit(&file, mistaken).await;
            assert!(matches!(refused, Err(AdmissionError::OtherId { .. })), "{refused:?}");
        }
        begun.desks[0].admit(&three(), mistaken).await.expect("an outdated list is ignored");
    });
}

#[test]
fn a_voter_without_its_directory_is_refused_for_good() {
    play(async {
        let begun = begun().await;
        lock(&begun.ends).clear();
        let disk = begun.disks[0].crash();
        let (_one, _) = voter(&begun.ends, presence(1, own(1), 2, 100), &disk).await;
        let emptied = presence(2, SECOND, 1, 0);
        let (emptied, _) = voter(&begun.ends, emptied, &MemoryDisk::new()).await;
        let said = admit(&emptied).await.expect_err("one witness is enough to refuse");
        for words in [
            own(2).to_string().as_str(),
            &SECOND.to_string(),
            "according to node n1",
            "data_dir",
            "quorate cluster member replace 2 NEW@ADDRESS",
        ] {
            assert!(said.contains(words), "no `{words}` in: {said}");
        }
    });
}

#[test]
fn an_older_copy_is_refused_whatever_its_life() {
    play(async {
        for (life, position) in [(1, 100), (1, 5_000), (2, 99), (7, 0)] {
            let mut begun = begun().await;
            begun.end_two();
            let copy = presence(2, own(2), life, position);
            let (copy, _) = voter(&begun.ends, copy, &MemoryDisk::new()).await;
            let said = admit(&copy).await.expect_err("refused");
            assert!(said.contains("quorate cluster member replace 2 NEW@ADDRESS"), "{said}");
            assert!(!copy.is_accepted_by(NodeId(1)));
        }
        let mut begun = begun().await;
        begun.end_two();
        let disk = begun.disks[1].crash();
        let (sound, _) = voter(&begun.ends, presence(2, own(2), 2, 100), &disk).await;
        assert_eq!(admit(&sound).await, Ok(()));
        assert!(sound.is_accepted_by(NodeId(1)), "the original directory is accepted");
    });
}

#[test]
fn a_copy_beside_its_original_is_refused_and_the_original_stays() {
    play(async {
        let begun = begun().await;
        // After node 2 has sent heartbeats, its restarted copy takes over the endpoint, as two
        // processes with one key take over each other's connections.
        pause(SAY_EVERY * 2).await;
        let disk = begun.disks[1].fork();
        let (copy, _) = voter(&begun.ends, presence(2, own(2), 2, 100), &disk).await;
        let said = admit(&copy).await.expect_err("both processes are running");
        assert!(said.contains("another process runs as node n2"), "{said}");
        assert!(begun.desks[1].failure().is_none(), "{:?}", begun.desks[1].failure());
    });
}

#[test]
fn a_life_that_follows_a_silent_one_is_accepted_though_nobody_saw_the_end() {
    play(async {
        let mut begun = begun().await;
        pause(SAY_EVERY * 2).await;
        // Power loss: no connection is closed.
        drop(begun.desks.remove(1));
        let disk = begun.disks[1].crash();
        let (next, _) = voter(&begun.ends, presence(2, own(2), 2, 100), &disk).await;
        assert_eq!(admit(&next).await, Ok(()));
        pause(SAY_EVERY * 2).await;
        assert!(next.is_accepted_by(NodeId(1)) && next.is_accepted_by(NodeId(3)));
    });
}

#[test]
fn an_original_whose_copy_went_on_is_told_while_it_runs() {
    play(async {
        let begun = begun().await;
        let newer = Life { directory: own(2), life: 5, boot: 999, position: 100 };
        let known = begun.desks[0].0.directories.lock().await.settle(NodeId(2), newer).await;
        assert_eq!(known.expect("kept"), Verdict::Sound);
        pause(SAY_EVERY * 3).await;
        let failure = begun.desks[1].failure().expect("the process must end");
        assert!(
            matches!(failure, AdmissionError::Behind { known, .. } if known.life == 5),
            "{failure}"
        );
        assert!(!begun.desks[1].is_accepted_by(NodeId(3)), "Raft frames are fenced");
    });
}

#[test]
fn a_new_directory_waits_until_enough_others_hold_it() {
    play(async {
        let ends = Ends::default();
        let (one, _) = voter(&ends, presence(1, FIRST, 1, 0), &MemoryDisk::new()).await;
        let (_two, _) = voter(&ends, presence(2, own(2), 1, 0), &MemoryDisk::new()).await;
        let waits = SimRuntime::timeout(Duration::from_secs(60), admit(&one)).await;
        assert!(waits.is_err(), "both other voters must record the directory");
        let (_three, _) = voter(&ends, presence(3, own(3), 1, 0), &MemoryDisk::new()).await;
        assert_eq!(admit(&one).await, Ok(()));
    });
}

#[test]
fn frames_of_the_log_pass_when_the_peer_has_accepted_and_others_always() {
    play(async {
        let ends = Ends::default();
        let (desk, passed) = voter(&ends, presence(1, FIRST, 1, 0), &MemoryDisk::new()).await;
        let sender = Net { me: NodeId(2), ends: Arc::clone(&ends) };
        let log = Bytes::from_static(b"a vote");
        sender.send(NodeId(1), Lane::Vote, log.clone()).expect("connected");
        for frame in [&b"dir2"[..], &[0x82; 45], b""] {
            let frame = Bytes::copy_from_slice(frame);
            sender.send(NodeId(1), Lane::Control, frame.clone()).expect("connected");
            let event = passed.pop().await.expect("passed on");
            assert!(matches!(event, WireEvent::Frame { frame: got, .. } if got == frame));
        }
        let fence = Fence::new(desk.clone(), Net { me: NodeId(1), ends: Arc::clone(&ends) });
        let (two, _) = voter(&ends, presence(2, own(2), 1, 0), &MemoryDisk::new()).await;
        assert_eq!(fence.send(NodeId(2), Lane::Vote, log.clone()), Err(SendError::Unconnected));
        desk.peer_up(NodeId(2));
        let event = passed.pop().await.expect("passed on");
        assert!(matches!(event, WireEvent::PeerUp(NodeId(2))), "the peer is up once it accepts");
        fence.send(NodeId(2), Lane::Vote, log.clone()).expect("the peer has accepted");
        sender.send(NodeId(1), Lane::Vote, log).expect("connected");
        let event = passed.pop().await.expect("passed on");
        assert!(matches!(event, WireEvent::Frame { lane: Lane::Vote, .. }), "{event:?}");
        drop(two);
    });
}
