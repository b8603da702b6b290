//! Joining, actors, automatic voters, address corrections and draining.

use quorate_ledger::NodeUp;
use quorate_membership::Config;
use quorate_types::access::{AccessChange, Joiner, NewInvitation};
use quorate_types::idempotency::Idempotency;
use quorate_types::member::{MemberRequest, NewVoters};

use super::*;

fn cluster(agents: &[&str]) -> Harness {
    let mut env = Harness::with_agents(agents);
    env.group(&[1], &[]);
    env
}

fn joiner(id: u64) -> Joiner {
    Joiner {
        name: format!("node-{id}"),
        peer: format!("peer-{id}"),
        address: format!("host-{id}:7401"),
    }
}

/// Joins, connects and registers a node.
fn start(env: &mut Harness, id: u64) {
    let node = NodeId(id);
    assert_eq!(env.reply(Request::Join(None, joiner(id))), Reply::Joined(node));
    let mut peer = Membership::new(Config::new(node, [NODE, node].into(), Incarnation(1)), id);
    peer.peer_up(env.now, NODE);
    env.peers.insert(node, peer);
    env.feed(Input::Network(NetworkEvent::PeerUp(node)));
    env.apply(SystemCommand::NodeUp(NodeUp {
        node,
        name: node.to_string(),
        api: None,
        shards: 1,
        boot: 1,
    }));
    env.advance(SECOND);
}

fn voter_changes(env: &mut Harness) -> Vec<Vec<u64>> {
    let voters = |change| {
        let GroupChange::Voters(voters) = change else { return None };
        Some(voters.into_iter().map(|node| node.0).collect())
    };
    std::mem::take(&mut env.changes).into_iter().filter_map(voters).collect()
}

#[test]
fn bad_invitation_is_refused_without_a_log_entry_and_a_good_one_names_its_actor() {
    let mut env = cluster(&[]);
    let hash = Digest::of(b"secret");
    let before = env.index(GroupId::SYSTEM);
    assert!(matches!(env.error(Request::Join(Some(hash), joiner(2))), RequestError::Denied(_)));
    assert_eq!(env.index(GroupId::SYSTEM), before);

    let by = |key, request| {
        let key = Idempotency::new("", key, Digest::default());
        Request::As("ops".to_owned(), Box::new(Request::Keyed(key, Box::new(request))))
    };
    let invite = AccessChange::Invite(NewInvitation { hash, uses: 1, ttl_ms: 60_000 });
    assert!(matches!(env.reply(by("one", Request::ChangeAccess(invite))), Reply::Invitation(_)));
    assert_eq!(env.reply(Request::Join(Some(hash), joiner(2))), Reply::Joined(NodeId(2)));
    env.reply(by("several", Request::Membership(MemberRequest::Remove(NodeId(2)))));
    let log = env.ask(op::audit_log(3, Consistency::Linearizable));
    let actors: Vec<_> =
        log.iter().map(|one| (&*one.record.entry.act, one.record.actor.as_deref())).collect();
    assert_eq!(
        actors,
        [
            ("remove member", Some("ops")),
            ("admit member", None),
            ("create invitation", Some("ops"))
        ]
    );
}

#[test]
fn voters_grow_in_pairs_only_where_configured_and_not_against_an_operator() {
    for (configured, is_overruled, expected) in
        [(None, false, 0), (Some(3), false, 1), (Some(3), true, 0)]
    {
        let mut env = cluster(&[]);
        env.kernel.state.config.autopilot.voters = configured;
        start(&mut env, 2);
        env.group(&[1], &[2]);
        if is_overruled {
            let only = NewVoters { group: GroupId::SYSTEM, voters: [NODE].into() };
            env.reply(Request::Membership(MemberRequest::Voters(only)));
            env.changes.clear();
        }
        assert_eq!(voter_changes(&mut env), Vec::<Vec<u64>>::new(), "two voters are too few");
        start(&mut env, 3);
        env.group(&[1], &[2, 3]);
        assert_eq!(voter_changes(&mut env), vec![vec![1, 2, 3]; expected], "{configured:?}");
    }
}

#[test]
fn lost_voter_is_dropped_and_a_spare_server_takes_its_vote() {
    let mut env = cluster(&[]);
    env.kernel.state.config.autopilot.voters = Some(3);
    (2..=4).for_each(|id| start(&mut env, id));
    env.group(&[1, 2, 3], &[4]);
    let without = |lost| {
        let voters = [1, 2, 3].into_iter().filter(|id| *id != lost).map(NodeId).collect();
        Request::Membership(MemberRequest::Voters(NewVoters { group: GroupId::SYSTEM, voters }))
    };
    env.peers.remove(&NodeId(3));
    let down = NetworkEvent::PeerDown(NodeId(3), quorate_types::DisconnectReason::Refused);
    env.feed(Input::Network(down));
    assert!(matches!(env.error(without(2)), RequestError::Invalid(_)), "node 2 is up");
    assert_eq!(env.reply(without(3)), Reply::Done);
    env.group(&[1, 2], &[3, 4]);
    assert_eq!(voter_changes(&mut env), [vec![1, 2], vec![1, 2, 4]]);
}

#[test]
fn node_corrects_its_listed_address() {
    let mut env = cluster(&[]);
    env.kernel.state.config.autopilot.advertise = Some("moved:7401".to_owned());
    env.advance(SECOND);
    let listed = env.ledger().member_list().get(NODE).map(|member| member.address.clone());
    assert_eq!(listed.as_deref(), Some("moved:7401"));
}

#[test]
fn drained_node_hands_over_and_takes_no_work_until_undone() {
    let mut env = cluster(&["echo"]);
    assert!(env.error(Request::Drain(NODE, true)).to_string().contains("no other voter"));
    start(&mut env, 2);
    start(&mut env, 3);
    env.group(&[1, 2, 3], &[]);
    env.changes.clear();
    let drain = env.request(Request::Drain(NODE, true));
    assert!(
        matches!(env.changes[..], [GroupChange::Rebalance(to)] if to != NODE),
        "{:?}",
        env.changes
    );
    let task = env.submit("echo");
    assert_eq!((env.state(task), env.response(drain)), (TaskState::Queued, None), "it still leads");
    env.reply(Request::Drain(NODE, false));
    assert_eq!(env.state(task), TaskState::Leased);
    env.advance(SECOND);
    assert!(matches!(env.response(drain), Some(Err(RequestError::Conflict(_)))));
}
