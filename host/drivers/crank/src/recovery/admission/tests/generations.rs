//! Tests of restored and recovered clusters that meet other generations, and of nodes that are
//! configured with the wrong cluster id.

use quorate_storage::disowned_eras;

use super::*;
use crate::recovery::admission::foreign_cluster::{SETTLED, VOUCHED_WITHIN};

pub(super) const NOW: Era = Era { number: 1, mark: 0xabc };

/// Sets a node's generation and the voters that its log reports.
pub(super) fn of_era(era: Option<Era>, voters: &[u64], presence: Presence) -> Presence {
    let voters: BTreeSet<NodeId> = voters.iter().copied().map(NodeId).collect();
    Presence { era: era.into(), voters: Box::new(move || voters.clone()), ..presence }
}

/// Creates a data directory of the given generation.
async fn directory(era: Option<Era>, node: u64) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let (cluster, peer, directory) = ("harbour".to_owned(), "peer".to_owned(), own(9));
    let identity = quorate_storage::Identity { cluster, node: NodeId(node), peer, directory, era };
    quorate_storage::DataDir::open_or_create(&disk, identity).await.expect("written");
    disk
}

/// Starts a node that is the only voter of its generation.
async fn sole(era: Era, node: u64, ends: &Ends) -> (SimDesk, Passed) {
    let presence = of_era(Some(era), &[node], presence(node, own(9), 1, 100));
    voter(ends, presence, &directory(Some(era), node).await).await
}

#[track_caller]
fn assert_says(said: &str, words: &[&str]) {
    for words in words {
        assert!(said.contains(words), "no `{words}` in: {said}");
    }
}

impl Begun {
    /// Ends the first node and notifies the others.
    fn lose_first(&mut self) {
        drop((self.desks.remove(0), self.passed.remove(0)));
        if let Some(end) = lock(&self.ends).remove(&NodeId(1)) {
            end.close();
        }
        for desk in &self.desks {
            desk.peer_gone(NodeId(1), Gone::Refused);
        }
    }

    fn assert_goes_on(&self) {
        let [two, three] = &self.desks[..] else { panic!("two are left") };
        assert!(two.failure().is_none() && three.failure().is_none(), "{:?}", two.failure());
        assert!(two.is_accepted_by(NodeId(3)) && three.is_accepted_by(NodeId(2)));
    }
}

#[test]
fn a_member_of_the_era_before_is_refused_by_name_and_harms_nobody() {
    play(async {
        let ends = Ends::default();
        let (now, inside) = sole(NOW, 1, &ends).await;
        let (old, _) = sole(Era::FIRST, 2, &ends).await;
        let said = admit(&old).await.expect_err("the cluster has a later generation");
        let advice = ["member replace 2", "member add", "join = true"];
        assert_says(&said, &["generation 0", "generation 1:0", "node n1 reports"]);
        assert_says(&said, &advice);
        pause(SAY_EVERY * 3).await;
        assert!(now.failure().is_none() && !now.is_accepted_by(NodeId(2)));
        // All its other frames are dropped.
        assert!(now.is_elsewhere(NodeId(2)));
        for lane in [Lane::Gossip, Lane::Call, Lane::Control, Lane::Blob, Lane::Append] {
            let frame = Bytes::from_static("stale frame");
            let net = Net { me: NodeId(2), ends: Arc::clone(&ends) };
            net.send(NodeId(1), lane, frame).expect("connected");
        }
        pause(SAY_EVERY).await;
        assert!(inside.try_pop().is_none(), "nothing was passed on");
    });
}

#[test]
fn one_that_is_restored_beside_a_running_cluster_is_refused_and_the_cluster_goes_on() {
    play(async {
        // The age of the cluster does not matter.
        for age in [SAY_EVERY, SETTLED * 2] {
            let mut begun = begun().await;
            pause(age).await;
            begun.lose_first();
            let restored = of_era(Some(NOW), &[], presence(1, SECOND, 1, 0));
            let disk = directory(Some(NOW), 1).await;
            let (restored, _) = voter(&begun.ends, restored, &disk).await;
            connect(&[&restored, &begun.desks[0], &begun.desks[1]]);
            let said = admit(&restored).await.expect_err("a majority of the voters is foreign");
            assert_says(
                &said,
                &[
                    "node n1 belongs to generation 1:0",
                    "node n2 in generation 0, node n3 in generation 0",
                ],
            );
            assert_says(&said, &["quorate cluster member replace 1 NEW@ADDRESS", "--generation"]);
            pause(SETTLED).await;
            begun.assert_goes_on();
        }
    });
}

#[test]
fn one_that_comes_back_when_all_were_restored_is_refused_before_they_have_begun() {
    play(async {
        let ends = Ends::default();
        let mut desks = Vec::new();
        for (node, era) in [(1, NOW), (2, NOW), (3, Era::FIRST)] {
            let presence = of_era(Some(era), &[], presence(node, own(9), 1, 0));
            desks.push(voter(&ends, presence, &directory(Some(era), node).await).await.0);
        }
        connect(&desks.iter().collect::<Vec<_>>());
        let span = Duration::from_secs(5);
        let waiting = |at: usize| SimRuntime::timeout(span, admit(&desks[at]));
        let (one, two, old) = futures::join!(waiting(0), waiting(1), waiting(2));
        assert!(one.is_err() && two.is_err(), "the restored nodes wait for the third");
        assert_says(
            &old.expect("finishes in time").expect_err("refused"),
            &["belongs to generation 0", "as generation 1:0"],
        );
    });
}

#[test]
fn a_majority_outlives_what_was_recovered_while_it_was_cut_off() {
    play(async {
        let mut begun = begun().await;
        pause(SETTLED * 2).await;
        begun.lose_first();
        let (recovered, _) = sole(NOW, 1, &begun.ends).await;
        connect(&[&recovered, &begun.desks[0], &begun.desks[1]]);
        pause(SETTLED).await;
        begun.assert_goes_on();
        assert!(recovered.failure().is_none(), "only an operator may discard its writes");
        assert!(!recovered.is_accepted_by(NodeId(2)));

        // The rejection survives a restart.
        let disk = begun.disks[1].crash();
        assert_eq!(disowned_eras(&disk).await.expect("readable"), [NOW].into());
        drop((begun.desks.remove(0), begun.passed.remove(0)));
        begun.desks[0].peer_gone(NodeId(2), Gone::Refused);
        let again = of_era(Some(Era::FIRST), &[1, 2, 3], presence(2, own(2), 2, 100));
        let (again, inside) = voter(&begun.ends, again, &disk).await;
        connect(&[&recovered, &again, &begun.desks[0]]);
        assert_eq!(admit(&again).await, Ok(()));
        pause(SAY_EVERY * 5).await;
        begun.desks.insert(0, again);
        begun.passed.insert(0, inside);
        begun.assert_goes_on();
    });
}

#[test]
fn survivors_who_were_given_up_end_when_they_come_back_however_many_they_are() {
    play(async {
        let begun = begun().await;
        pause(SETTLED * 2).await;
        let Begun { ends, disks, desks, passed } = begun;
        drop((desks, passed));
        std::mem::take(&mut *lock(&ends)).values().for_each(Queue::close);
        let (recovered, _) = sole(NOW, 1, &ends).await;
        pause(SETTLED * 2).await;
        // The abandoned nodes meet each other first.
        let its_end = lock(&ends).remove(&NodeId(1)).expect("it is there");
        let mut back = Vec::new();
        for (node, disk) in [(2, &disks[1]), (3, &disks[2])] {
            let own = presence(node, own(u8::try_from(node).expect("small")), 2, 100);
            let own = of_era(Some(Era::FIRST), &[1, 2, 3], own);
            back.push(voter(&ends, own, &disk.crash()).await.0);
        }
        connect(&[&back[0], &back[1]]);
        pause(SAY_EVERY).await;
        assert!(back[0].is_accepted_by(NodeId(3)), "they would be a quorum");
        lock(&ends).insert(NodeId(1), its_end);
        connect(&[&recovered, &back[0], &back[1]]);
        pause(SAY_EVERY).await;
        let pass = back[0].is_accepted_by(NodeId(3)) || back[1].is_accepted_by(NodeId(2));
        assert!(!pass, "Raft frames are fenced");
        pause(VOUCHED_WITHIN + SAY_EVERY).await;
        for old in &back {
            let failure = old.failure().expect("the node was abandoned");
            assert!(matches!(failure, AdmissionError::EarlierEra { now: NOW, .. }), "{failure}");
        }
        assert!(recovered.failure().is_none());
    });
}

#[test]
fn what_one_of_another_era_or_cluster_remembers_ends_nobody() {
    play(async {
        let ends = Ends::default();
        let (now, _inside) = sole(NOW, 1, &ends).await;
        let boot = now.0.own.boot;
        let known = Life { directory: own(9), life: 7, boot: 5, position: 5_000 };
        for verdict in [Verdict::Behind, Verdict::OtherDirectory, Verdict::Elsewhere] {
            let word = Word::Heard { boot, verdict, known };
            assert!(!now.hear(NodeId(2), Said { era: Some(Era::FIRST), word }).await);
            now.hear_cluster(NodeId(3), "lagoon");
            assert!(!now.hear(NodeId(3), Said { era: Some(NOW), word }).await);
            assert!(now.failure().is_none(), "{:?}", now.failure());
        }
        let word = Word::Heard { boot, verdict: Verdict::Behind, known };
        now.hear(NodeId(4), Said { era: Some(NOW), word }).await;
        assert!(now.failure().is_some(), "a member of the same generation is trusted");
    });
}

#[test]
fn two_that_parted_leave_each_other_alone() {
    play(async {
        let ends = Ends::default();
        let (one_side, _a) = sole(NOW, 1, &ends).await;
        let (other_side, _b) = sole(Era { mark: 0xdef, ..NOW }, 2, &ends).await;
        connect(&[&one_side, &other_side]);
        pause(SAY_EVERY * 3).await;
        for desk in [&one_side, &other_side] {
            assert!(desk.failure().is_none(), "{:?}", desk.failure());
            assert!(!desk.is_accepted_by(NodeId(1)) && !desk.is_accepted_by(NodeId(2)));
        }
    });
}

#[test]
fn one_that_joins_learns_the_era_and_keeps_it() {
    play(async {
        let ends = Ends::default();
        let (_now, _inside) = sole(NOW, 1, &ends).await;
        let disk = directory(None, 4).await;
        let joins = of_era(None, &[], presence(4, own(4), 1, 0));
        let (new, _) = voter(&ends, joins, &disk).await;
        let members = [1, 4].map(NodeId).into();
        new.admit(&members, || Listing::Unknown).await.expect("admitted");
        assert_eq!(new.era(), NOW);
        let kept = quorate_storage::DataDir::read(&disk.crash()).await.expect("sound");
        assert_eq!(kept.expect("there").era, Some(NOW));
    });
}

#[test]
fn one_with_another_cluster_in_its_file_is_refused_by_name() {
    play(async {
        let ends = Ends::default();
        let mut desks = Vec::new();
        for (node, cluster) in [(1, "harbour"), (2, "harbour"), (3, "lagoon")] {
            let cluster = cluster.to_owned();
            let own = presence(node, own(u8::try_from(node).expect("small")), 1, 0);
            desks.push(voter(&ends, Presence { cluster, ..own }, &MemoryDisk::new()).await.0);
        }
        connect(&desks.iter().collect::<Vec<_>>());
        let said = admit(&desks[2]).await.expect_err("the members belong to another cluster");
        assert_says(
            &said,
            &["node n3 is configured for cluster `lagoon`", "belong to `harbour`", "[cluster]"],
        );
        pause(SAY_EVERY * 3).await;
        for desk in &desks[..2] {
            assert!(desk.failure().is_none() && !desk.is_accepted_by(NodeId(3)));
            let directories = desk.0.directories.lock().await;
            assert_eq!(directories.of(NodeId(3)), None, "a foreign directory is not recorded");
        }
        // A joining node is rejected by the single member that it contacts.
        let presence = Presence { cluster: "lagoon".to_owned(), ..presence(4, own(4), 1, 0) };
        let (joins, _) = voter(&ends, of_era(None, &[], presence), &MemoryDisk::new()).await;
        connect(&[&desks[0], &joins]);
        let said = joins
            .admit(&[1, 4].map(NodeId).into(), || Listing::Unknown)
            .await
            .expect_err("refused");
        assert!(matches!(said, AdmissionError::OtherCluster { .. }), "{said}");
    });
}
