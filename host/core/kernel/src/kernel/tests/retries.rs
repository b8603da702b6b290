//! Retries of requests that a leader declines.

use super::*;
use crate::frame::OperationError;

/// Declines all requests to `leader` for `ms` milliseconds. Returns the most attempts of any one.
fn tries(env: &mut Harness, leader: NodeId, ms: u32) -> usize {
    let mut tries = BTreeMap::new();
    for _ in 0..ms {
        for (_to, lane, sent) in std::mem::take(&mut env.sent) {
            let Ok(ControlFrame::Request { id, .. }) = frame::decode(&sent) else { continue };
            *tries.entry(id).or_default() += 1;
            let frame = frame::encode_response(id, Err(OperationError::NotLeader(None)));
            env.feed(Input::Network(NetworkEvent::Frame { from: leader, lane, frame }));
        }
        env.advance(Duration::from_millis(1));
    }
    tries.into_values().max().unwrap_or(0)
}

#[test]
fn retries_back_off_and_reset_on_leader_change() {
    let mut env = Harness::with_members(&[], &[NODE, NodeId(2), NodeId(3)]);
    for leader in [NodeId(2), NodeId(3)] {
        env.feed(Input::Network(NetworkEvent::PeerUp(leader)));
        let term = Term(leader.0);
        env.feed(Input::Leadership { group: GroupId::SYSTEM, leader: Some(leader), term });
        let (at_first, later) = (tries(&mut env, leader, 10), tries(&mut env, leader, 1_000));
        assert!(at_first >= 3 && (20..30).contains(&later), "{at_first}, then {later}");
    }
}
