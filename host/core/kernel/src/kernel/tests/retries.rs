//! Requests that wait for a leader.

use super::*;
use crate::frame::{self, Control, Setback};

/// How often the most asked thing is asked of `leader` in so many milliseconds, who takes nothing.
fn tries(one: &mut One, leader: NodeId, ms: u32) -> usize {
    let mut tries = BTreeMap::new();
    for _ in 0..ms {
        for (_to, lane, sent) in std::mem::take(&mut one.sent) {
            let Ok(Control::Ask { id, .. }) = frame::decode(&sent) else { continue };
            *tries.entry(id).or_default() += 1;
            let frame = frame::encode_answer(id, Err(Setback::NotLeader(None)));
            one.give(Input::Wire(quorate_types::WireEvent::Frame { from: leader, lane, frame }));
        }
        one.pass(Duration::from_millis(1));
    }
    tries.into_values().max().unwrap_or(0)
}

#[test]
fn who_leads_no_more_is_asked_ever_more_seldom_and_the_next_one_quickly() {
    let mut one = One::made(&[], &[NODE, NodeId(2), NodeId(3)]);
    for leader in [NodeId(2), NodeId(3)] {
        one.give(Input::Wire(quorate_types::WireEvent::PeerUp(leader)));
        one.give(Input::Leadership {
            group: GroupId::SYSTEM,
            leader: Some(leader),
            term: Term(leader.0),
        });
        let (at_first, later) = (tries(&mut one, leader, 10), tries(&mut one, leader, 1_000));
        assert!(at_first >= 3 && (20..30).contains(&later), "{at_first}, then {later}");
    }
}
