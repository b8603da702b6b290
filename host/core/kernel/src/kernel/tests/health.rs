//! Node and partition events, readiness, and the leader that a node reports.

use quorate_ledger::NodeUp;
use quorate_membership::Config;
use quorate_types::DisconnectReason;
use quorate_types::health::ClusterEventKind;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn ids(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// A ready node in a healthy cluster of `count` voters, which follows n2.
fn follower(count: u64) -> Harness {
    let members: Vec<NodeId> = (1..=count).map(NodeId).collect();
    let mut env = Harness::with_members(&[], &members);
    for node in 2..=count {
        env.start_peer(node, count);
    }
    env.feed(Input::GroupMembers { group: GroupId::SYSTEM, voters: members, learners: Vec::new() });
    // The node registers while it leads, because the harness commits only its own proposals.
    env.lead(true);
    env.follow(Some(2), 2);
    env.advance(SECOND);
    assert_eq!((env.kernel.ready(), env.reported_leader()), (Ok(()), Some(2)));
    assert_eq!(env.event_names(), [""; 0], "a healthy start is no event");
    env
}

impl Harness {
    fn start_peer(&mut self, node: u64, count: u64) {
        let config = Config::new(NodeId(node), (1..=count).map(NodeId).collect(), Incarnation(1));
        let mut peer = Membership::new(config, node);
        peer.peer_up(self.now, NODE);
        self.peers.insert(NodeId(node), peer);
        self.feed(Input::Network(NetworkEvent::PeerUp(NodeId(node))));
    }

    fn kill_peer(&mut self, node: u64) {
        self.peers.remove(&NodeId(node));
        self.feed(Input::Network(NetworkEvent::PeerDown(NodeId(node), DisconnectReason::Refused)));
    }

    fn follow(&mut self, leader: Option<u64>, term: u64) {
        let (group, leader) = (GroupId::SYSTEM, leader.map(NodeId));
        self.feed(Input::Leadership { group, leader, term: Term(term) });
    }

    fn reported_leader(&mut self) -> Option<u64> {
        let view = self.ask(op::node_status());
        view.groups[0].leader.map(|leader| leader.0)
    }

    /// Takes the names of the events so far.
    fn event_names(&mut self) -> Vec<&'static str> {
        self.cluster_events.drain(..).map(|event| event.name()).collect()
    }
}

fn partition(reachable: &[u64], unreachable: &[u64], quorum: bool) -> ClusterEventKind {
    let (reachable, unreachable) = (ids(reachable), ids(unreachable));
    ClusterEventKind::PartitionDetected { reachable, unreachable, quorum }
}

#[test]
fn survivor_forgets_dead_leader_and_names_the_repair() {
    let mut env = follower(3);
    env.kill_peer(2);
    env.kill_peer(3);
    let reason = env.kernel.ready().expect_err("no quorum");
    assert!(reason.contains("n2, n3") && reason.contains("quorate cluster recover"), "{reason}");
    assert_eq!(env.reported_leader(), None);
    env.advance(25 * SECOND);
    assert!(env.kernel.ready().is_err());
    assert_eq!(env.cluster_events.last(), Some(&partition(&[1], &[2, 3], false)));
    assert_eq!(env.event_names(), ["node-down", "node-down", "partition-detected"]);

    env.start_peer(3, 3);
    assert!(env.kernel.ready().is_err(), "a quorum is not yet a leader");
    env.follow(Some(3), 3);
    env.advance(SECOND);
    assert_eq!((env.kernel.ready(), env.reported_leader()), (Ok(()), Some(3)));
    assert_eq!(env.event_names(), ["node-up", "partition-healed"]);
}

#[test]
fn readiness_outlasts_an_election_but_not_a_missing_leader() {
    let mut env = follower(3);
    env.kill_peer(2);
    assert_eq!((env.kernel.ready(), env.reported_leader()), (Ok(()), None));
    env.follow(None, 3);
    env.advance(SECOND);
    assert_eq!(env.kernel.ready(), Ok(()));
    env.follow(Some(3), 3);
    env.advance(10 * SECOND);
    assert_eq!((env.kernel.ready(), env.reported_leader()), (Ok(()), Some(3)));
    assert_eq!(env.event_names(), ["node-down"], "a stopped node is no partition");

    env.follow(None, 4);
    env.advance(4 * SECOND);
    assert_eq!(env.kernel.ready(), Err("no leader of group g0 is known".to_owned()));
}

#[test]
fn both_sides_report_a_partition_within_two_seconds() {
    for (lost, expected) in [
        (&[4, 5][..], partition(&[1, 2, 3], &[4, 5], true)),
        (&[3, 4, 5], partition(&[1, 2], &[3, 4, 5], false)),
    ] {
        let mut env = follower(5);
        let mut cut: BTreeMap<_, _> =
            env.peers.extract_if(.., |node, _peer| lost.contains(&node.0)).collect();
        env.advance(2 * SECOND);
        assert_eq!(env.cluster_events.last(), Some(&expected));
        let suspected = vec!["node-suspect"; lost.len()];
        assert_eq!(env.event_names(), [&suspected[..], &["partition-detected"]].concat());
        let has_quorum = lost.len() == 2;
        assert_eq!(env.kernel.ready().is_ok(), has_quorum);
        assert_eq!(env.reported_leader(), has_quorum.then_some(2), "n2 is on this side");

        env.advance(10 * SECOND);
        assert_eq!(env.event_names(), vec!["node-down"; lost.len()]);
        env.peers.append(&mut cut);
        env.advance(5 * SECOND);
        let up = vec!["node-up"; lost.len()];
        assert_eq!(env.event_names(), [&up[..], &["partition-healed"]].concat());
        assert_eq!(env.kernel.ready(), Ok(()));
    }
}

#[test]
fn policy_moves_suspicion_only_within_the_guard_rails() {
    // The first policy declares every silent node dead, and the last none.
    for (silence_ms, down_after) in [(0, 2), (6_000, 6), (600_000, 30)] {
        let mut env = Harness::with_members(&[], &ids(&[1, 2]));
        env.lead(true);
        let mut request = apply_policy("failure", "fixed-retry", Plan::default(), true);
        if let Request::ApplyPolicy { config, .. } = &mut request {
            *config = format!(r#"{{"silence-ms": {silence_ms}}}"#);
        }
        env.reply(request);
        env.start_peer(2, 2);
        env.advance(40 * SECOND);
        assert_eq!(env.event_names(), [""; 0], "a node that answers is never accused");
        env.peers.clear();
        env.advance(down_after * SECOND - SECOND / 4);
        assert!(!env.event_names().contains(&"node-down"), "{silence_ms}");
        env.advance(SECOND);
        let names = env.event_names();
        assert!(names.contains(&"node-down"), "{silence_ms}");
        assert!(down_after < 30 || names.contains(&"policy-fault"), "an override is reported");
    }
}

#[test]
fn short_silence_is_no_partition() {
    let mut env = follower(3);
    let mut frozen = std::mem::take(&mut env.peers);
    env.advance(SECOND * 6 / 10);
    assert_eq!((env.kernel.ready(), env.reported_leader()), (Ok(()), Some(2)));
    env.peers.append(&mut frozen);
    for node in [2, 3] {
        env.feed(Input::Network(NetworkEvent::PeerUp(NodeId(node))));
    }
    env.advance(5 * SECOND);
    assert!(env.event_names().iter().all(|name| ["node-suspect", "node-up"].contains(name)));
}

#[test]
fn node_that_starts_alone_reports_it_after_a_grace() {
    let members = ids(&[1, 2, 3]);
    let mut env = Harness::with_members(&[], &members);
    env.feed(Input::GroupMembers { group: GroupId::SYSTEM, voters: members, learners: Vec::new() });
    env.advance(9 * SECOND);
    assert_eq!(env.cluster_events, []);
    env.advance(2 * SECOND);
    assert_eq!(env.cluster_events.last(), Some(&partition(&[1], &[2, 3], false)));
}

#[test]
fn gossip_records_of_retired_agents_are_swept() {
    let mut env = follower(3);
    env.lead(true);
    let (agent, incarnation) = env.register("echo");
    let sample = quorate_types::LoadSample { in_flight: 1, load: 1, latency_us: 1, success_ppm: 1 };
    env.reply(Request::Heartbeat(agent, incarnation, Some(sample)));
    let is_gossiped = |env: &Harness| env.peers[&NodeId(2)].reading(agent).is_some();
    env.advance(SECOND);
    assert!(is_gossiped(&env));
    env.reply(Request::Deregister(agent, incarnation));
    env.advance(125 * SECOND);
    assert!(env.ledger().agent(agent).is_some(), "the ledger keeps the record for a day");
    assert!(!is_gossiped(&env));
}

#[test]
fn moved_worker_leaves_the_load_sample_of_its_dead_node_behind() {
    let (mut env, home) = (follower(3), NodeId(2));
    env.lead(true);
    let up = NodeUp { node: home, name: "n2".to_owned(), api: None, shards: 1, boot: 1 };
    env.apply(SystemCommand::NodeUp(up));

    let spec = AgentSpec { node_incarnation: Incarnation(1), ..worker_spec("proxy", &["llm"]) };
    let mut registration = Registration::from(AgentSpec { node: home, ..spec });
    registration.options.calls = true;
    let registered = env.apply(SystemCommand::Register(registration));
    let Outcome::Registered(agent, incarnation) = registered else { panic!("{registered:?}") };

    let busy = LoadSample { in_flight: 9, load: 9, latency_us: 1, success_ppm: 1 };
    let peer = env.peers.get_mut(&home).expect("a peer");
    peer.publish_reading(agent, busy);
    peer.tick(env.now);
    let in_flight = |env: &mut Harness| {
        env.advance(2 * SECOND);
        env.ask(op::agent(agent, Consistency::Stale)).agent.reading.expect("a sample").in_flight
    };
    assert_eq!(in_flight(&mut env), 9);

    env.kill_peer(2);
    env.advance(SECOND);
    env.reply(Request::Heartbeat(agent, incarnation, None));
    assert_eq!(in_flight(&mut env), 0);
}

#[test]
fn new_leader_soon_repeats_a_rejected_proposal_that_a_node_is_down() {
    let (mut env, node) = (follower(3), NodeId(2));
    let up = NodeUp { node, name: "n2".to_owned(), api: None, shards: 1, boot: 1 };
    env.apply(SystemCommand::NodeUp(up));
    env.kill_peer(2);
    env.held = Some(Vec::new());
    env.follow(Some(1), 3);
    let rejected = env.held.take().expect("held");
    assert!(!rejected.is_empty());
    for effect in rejected {
        let Effect::Propose(ticket, ..) = effect else { continue };
        env.feed(Input::Proposed(ticket, Err(crate::LogFailure::NotLeader)));
    }
    let is_down = |env: &Harness| env.ledger().node(node).is_some_and(|it| it.down.is_some());
    assert!(!is_down(&env));
    env.advance(Duration::from_millis(50));
    assert!(is_down(&env));
}
