//! The raise of the feature level that precedes everything else.

use quorate_ledger::{ClusterMember, FEATURE_LEVEL_MIN, NodeUp, ShardCommand};
use quorate_membership::Config;
use quorate_types::access::Joiner;
use quorate_types::idempotency::Idempotency;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::view::NodeView;

use super::*;
use crate::frame::{Operation, OperationError};

const PEER: NodeId = NodeId(2);
const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// A node without a leader, whose log an earlier release has left at a level.
fn upgraded(level: u32, members: &[NodeId]) -> Harness {
    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[("default", "echo")], members);
    let member =
        |(id, MemberInfo { name, peer, address })| ClusterMember { id, name, peer, address };
    let seed = env.kernel.state.config.members.clone().into_iter().map(member).collect();
    env.apply(SystemCommand::SeedMembers(seed));
    env.apply(SystemCommand::RaiseFeatureLevel(level));

    let voters = members.to_vec();
    env.feed(Input::GroupMembers { group: GroupId::SYSTEM, voters, learners: Vec::new() });
    env
}

fn connect_peer(env: &mut Harness) {
    let mut peer = Membership::new(Config::new(PEER, [NODE, PEER].into(), Incarnation(1)), 2);
    peer.peer_up(env.now, NODE);
    env.peers.insert(PEER, peer);
    env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
}

/// Takes the frames that were sent, and returns the id of the last one with this request.
fn sent_request(env: &mut Harness, wanted: &Request) -> u64 {
    let mut ids = env.take_frames().into_iter().filter_map(|frame| {
        let ControlFrame::Request { id, operation, .. } = frame else { return None };
        (operation.as_request() == Some(wanted)).then_some(id)
    });
    ids.next_back().expect("the peer got the request")
}

fn report_peer_status(env: &mut Harness, knows_level: u32) {
    let id = sent_request(env, &Request::NodeStatus);
    let (groups, policies) = (Vec::new(), BTreeMap::new());
    let status = NodeView { node: PEER, groups, feature_level: 1, knows_level, policies };
    env.control(PEER, &ControlFrame::Response { id, result: frame::reply(Reply::Node(status)) });
}

fn raise(to: Option<u32>) -> Request {
    Request::Membership(MemberRequest::Level(NewLevel { to }))
}

fn not_ready(env: &Harness) -> String {
    env.kernel.ready().expect_err("not ready")
}

#[test]
fn new_cluster_goes_to_the_highest_common_level() {
    for supported in [FEATURE_LEVEL_MIN, FEATURE_LEVEL_SUPPORTED] {
        let mut env = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE, PEER]);
        connect_peer(&mut env);
        env.lead(true);
        assert!(!env.ledger().member_list().is_seeded(), "the next leader sees a new cluster too");

        report_peer_status(&mut env, supported);
        assert_eq!(env.ledger().feature_level(), supported);
        assert!(env.ledger().member_list().is_seeded());
    }
}

#[test]
fn join_before_the_first_member_list_can_be_repeated() {
    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE]);
    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SUPPORTED));
    env.held = Some(Vec::new());
    env.lead(true);
    let joiner = Joiner { name: "b".into(), peer: "peer-b".into(), address: "b:7401".into() };

    let error = env.error(Request::Join(None, joiner.clone()));
    assert!(matches!(error, RequestError::Unavailable(_)), "{error:?}");

    env.release();
    assert_eq!(env.reply(Request::Join(None, joiner)), Reply::Joined(PEER));
}

#[test]
fn existing_cluster_goes_no_further_than_the_lowest_served_level() {
    for level in [1, 9, FEATURE_LEVEL_MIN - 1, FEATURE_LEVEL_MIN] {
        let mut env = upgraded(level, &[NODE]);
        env.lead(true);
        env.advance(10 * SECOND);
        assert_eq!((env.ledger().feature_level(), env.kernel.ready()), (FEATURE_LEVEL_MIN, Ok(())));

        env.reply(raise(None));
        assert_eq!(env.ledger().feature_level(), FEATURE_LEVEL_SUPPORTED);
    }
}

#[test]
fn lost_server_delays_the_initial_raise_and_blocks_a_later_one() {
    let mut env = upgraded(1, &[NODE, PEER]);
    env.lead(true);
    env.advance(2 * SECOND);
    assert_eq!(env.ledger().feature_level(), 1);

    env.advance(2 * SECOND);
    assert_eq!(env.ledger().feature_level(), FEATURE_LEVEL_MIN);
    assert!(env.error(raise(None)).to_string().contains("n2 did not answer"));
}

#[test]
fn server_that_is_only_slow_delays_the_raise_until_it_reports() {
    let mut env = upgraded(1, &[NODE, PEER]);
    connect_peer(&mut env);
    env.lead(true);
    env.advance(10 * SECOND);
    assert_eq!(env.ledger().feature_level(), 1);
    assert!(not_ready(&env).contains("n2 did not report"), "{}", not_ready(&env));
}

#[test]
fn outdated_server_is_named_and_nothing_is_served_until_its_upgrade() {
    let mut env = upgraded(9, &[NODE, PEER]);
    let waiting = vec![Submission::new(task("echo"), (9, 9, 9))];
    env.apply(ShardCommand::SubmitTasksV1(waiting));
    connect_peer(&mut env);
    env.lead(true);
    report_peer_status(&mut env, FEATURE_LEVEL_MIN - 1);
    assert!(not_ready(&env).contains("the binary of n2"), "{}", not_ready(&env));

    let index = env.index(GroupId::SYSTEM);
    let submission = env.request(Request::Submit(vec![Submission::new(task("echo"), (1, 1, 1))]));
    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    env.advance(SECOND / 2);
    assert_eq!((env.response(submission), env.index(GroupId::SYSTEM)), (None, index));
    assert!(matches!(env.events[..], [Err(RequestError::Unavailable(_))]));
    assert!(matches!(env.reply(Request::NodeStatus), Reply::Node(_)));

    report_peer_status(&mut env, FEATURE_LEVEL_SUPPORTED);
    assert!(matches!(env.response(submission), Some(Ok(Reply::Submitted(_)))));
    assert_eq!(env.work.len(), 2, "the stored task and the new one run");
}

#[test]
fn follower_asks_for_the_raise_and_reports_the_leaders_refusal() {
    let mut env = upgraded(FEATURE_LEVEL_MIN - 1, &[NODE, PEER]);
    connect_peer(&mut env);
    env.feed(Input::Leadership { group: GroupId::SYSTEM, leader: Some(PEER), term: Term(1) });
    env.advance(10 * SECOND);
    let is_start = |frame: ControlFrame| {
        !matches!(frame, ControlFrame::Request { operation: Operation::Api(_), .. })
    };
    assert!(env.take_frames().into_iter().all(is_start), "it may still be replaying the log");

    let up = NodeUp { node: NODE, name: "node-1".to_owned(), api: None, shards: 1, boot: 1 };
    env.apply(SystemCommand::NodeUp(up));
    env.advance(4 * SECOND);
    let id = sent_request(&mut env, &raise(Some(FEATURE_LEVEL_MIN)));
    let refusal = OperationError::Refused(RequestError::Conflict("n3 is too old".to_owned()));
    env.control(PEER, &ControlFrame::Response { id, result: Err(refusal) });
    assert!(not_ready(&env).ends_with("n3 is too old"), "{}", not_ready(&env));
}

#[test]
fn time_that_is_years_ahead_needs_an_operators_raise() {
    let mut env = upgraded(9, &[NODE]);
    let future = Command::from(ShardCommand::SubmitTasksV1(Vec::new())).encode(env.now + 2 * YEAR);
    let [applied, _proposed] = env.commit(Ticket(0), GroupId::SYSTEM, &future);
    env.feed(applied);
    env.lead(true);
    env.advance(10 * SECOND);
    assert!(not_ready(&env).contains("check the machines' clocks"), "{}", not_ready(&env));

    let held = env.request(Request::Policies(Consistency::Stale));
    env.advance(TIMEOUT);
    assert!(matches!(env.response(held), Some(Err(RequestError::Unavailable(_)))));
    assert!(matches!(env.error(raise(Some(10))), RequestError::Conflict(_)));

    // Level 9 can record neither the key nor the actor.
    let by_admin = Request::As("admin".to_owned(), Box::new(raise(None)));
    let key = Idempotency::new("default", "k", Digest::default());
    assert_eq!(env.reply(Request::Keyed(key, Box::new(by_admin))), Reply::Done);
    env.advance(SECOND);
    assert_eq!((env.ledger().feature_level(), env.kernel.ready()), (FEATURE_LEVEL_MIN, Ok(())));
    assert!(env.ledger().civil_time() < env.now + SECOND, "the time has been set back");
}
