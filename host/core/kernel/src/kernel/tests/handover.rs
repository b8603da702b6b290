//! The time left on leases across changes of leader.

use quorate_types::kv::{KvOperation, KvRequest, LeaseId, OperationResult};
use quorate_types::member::{MemberRequest, NewLeader};

use super::*;

const PEER: NodeId = NodeId(2);
const GROUP: GroupId = GroupId::SYSTEM;

/// A leader with a task lease and a key lease, each of which has three of ten seconds left.
struct Leases {
    env: Harness,
    worker: Worker,
    task: TaskId,
    key: LeaseId,
}

impl Leases {
    fn new() -> Self {
        let mut env = Harness::with_members(&[], &[NODE, PEER]);
        env.lead(true);
        env.feed(Input::Network(NetworkEvent::PeerUp(PEER)));
        env.feed(Input::GroupMembers { group: GROUP, voters: vec![NODE, PEER], learners: vec![] });
        let (worker, task) = (env.register("echo"), env.submit("echo"));
        env.take(worker, 0);
        let operations = vec![KvOperation::Grant { segment: "app".to_owned(), ttl_ms: 10_000 }];
        let grant = KvRequest { namespace: "default".to_owned(), request_id: None, operations };
        let done = env.ask(op::kv(vec![grant]));
        let Ok(OperationResult::Granted(info)) = &done[0][0] else { panic!("{done:?}") };
        env.advance(7 * SECOND);
        Self { env, worker, task, key: info.lease }
    }

    fn transfer(&mut self) {
        let lead = MemberRequest::Lead(NewLeader { group: GROUP, to: Some(PEER) });
        self.env.request(Request::Membership(lead));
    }

    /// Steps down, and returns the lease times that were sent to the peer.
    fn step_down(&mut self) -> Vec<ControlFrame> {
        self.env.feed(Input::Leadership { group: GROUP, leader: None, term: Term(1) });
        let mut frames = self.env.take_frames();
        frames.retain(|frame| matches!(frame, ControlFrame::LeaseTimes(_)));
        frames
    }

    /// Plays the successor, which has the same ledger.
    fn step_up(&mut self, term: u64) {
        self.env.feed(Input::Leadership { group: GROUP, leader: Some(NODE), term: Term(term) });
    }

    fn receive(&mut self, frames: &[ControlFrame]) {
        assert_eq!(frames.len(), 1);
        self.env.control(PEER, &frames[0]);
    }

    fn alive_after(&mut self, ms: u64) -> [bool; 2] {
        self.env.advance(Duration::from_millis(ms));
        let ledger = self.env.ledger();
        [ledger.lease(self.task).is_some(), ledger.kv_lease_ttl(self.key).is_some()]
    }
}

#[test]
fn planned_transfer_carries_the_time_left() {
    for arrives_first in [true, false] {
        let mut leases = Leases::new();
        leases.transfer();
        let frames = leases.step_down();
        if arrives_first {
            leases.receive(&frames);
        }
        leases.step_up(2);
        if !arrives_first {
            leases.receive(&frames);
        }
        assert_eq!(leases.alive_after(2_990), [true; 2]);
        assert_eq!(leases.alive_after(20), [false; 2]);
    }
}

#[test]
fn shutdown_carries_the_time_left() {
    let mut leases = Leases::new();
    leases.env.kernel.stop(leases.env.now());
    leases.env.run_effects();
    let frames = leases.step_down();
    leases.receive(&frames);
    leases.step_up(2);
    assert_eq!(leases.alive_after(3_010), [false; 2]);
}

#[test]
fn late_times_do_not_undo_a_renewal() {
    let mut leases = Leases::new();
    leases.transfer();
    let frames = leases.step_down();
    leases.step_up(2);
    leases.env.reply(Request::KeepAlive(leases.key));
    leases.env.reply(Request::Heartbeat(leases.worker.0, leases.worker.1, None));
    leases.receive(&frames);
    assert_eq!(leases.alive_after(9_990), [true; 2]);
}

#[test]
fn times_of_an_earlier_leader_are_ignored() {
    let mut leases = Leases::new();
    leases.transfer();
    let frames = leases.step_down();
    leases.receive(&frames);
    leases.step_up(3);
    assert_eq!(leases.alive_after(9_990), [true; 2], "the leader of term 2 may have renewed them");
}

#[test]
fn nothing_is_carried_after_an_election() {
    assert!(Leases::new().step_down().is_empty());
}
