//! New work while the voters' disks are nearly full.

use quorate_types::DisconnectReason;
use quorate_types::doctor::{DiskSpace, Resources};
use quorate_types::schedule::{ScheduleRequest, ScheduleSpec};
use quorate_types::service::{TaskFilter, WorkflowRequest};
use quorate_types::workflow::GraphTask;

use super::*;
use crate::frame::VitalsFrame;

const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
const FULL: DiskSpace = DiskSpace { free: 24, size: 2_000 };
const ROOMY: DiskSpace = DiskSpace { free: 25, size: 2_000 };

fn leader_of(voters: &[NodeId]) -> Harness {
    let mut env = Harness::with_members(&[], voters);
    env.lead(true);

    let voters = voters.to_vec();
    env.feed(Input::GroupMembers { group: GroupId::SYSTEM, voters, learners: Vec::new() });
    env
}

fn report_own(env: &mut Harness, space: DiskSpace) {
    env.feed(Input::Resources(Resources { disk: Some(space), ..Resources::default() }));
}

fn report_peer(env: &mut Harness, peer: NodeId, space: DiskSpace) {
    let (sent, wall) = (env.now().mono, env.now().wall);
    let disk = crate::DiskHealth::default();
    let answer = VitalsFrame::Answer { sent, wall, disk, space: Some(space) };
    env.control(peer, &ControlFrame::Vitals(answer));
}

fn submission(env: &Harness) -> Submission {
    Submission::new(task("work"), (9, 9, env.last_id))
}

fn accepts_task(env: &mut Harness) -> bool {
    let Reply::Submitted(results) = env.reply(Request::Submit(vec![submission(env)])) else {
        panic!("a submission gets its results");
    };
    match &results[..] {
        [Ok(_)] => true,
        [Err(RequestError::Full { what, .. })] if what.contains("disk space") => false,
        other => panic!("{other:?}"),
    }
}

fn stored_tasks(env: &mut Harness) -> usize {
    let filter = TaskFilter { limit: 100, ..TaskFilter::default() };
    env.ask(op::tasks(filter, Consistency::Linearizable)).tasks.len()
}

#[test]
fn full_disk_refuses_tasks_and_graphs_and_holds_firings_back() {
    let mut env = leader_of(&[NODE]);
    let spec = ScheduleSpec::new("tick", "* * * * *", task("work"));
    env.reply(Request::Schedule(ScheduleRequest::Add(Box::new(spec))));
    report_own(&mut env, FULL);

    assert!(!accepts_task(&mut env));
    let submission = submission(&env);
    let only = GraphTask { name: "only".to_owned(), after: Vec::new(), submission };
    let refusal = env.error(Request::Workflow(WorkflowRequest::SubmitGraph(vec![only])));
    assert!(matches!(refusal, RequestError::Full { .. }), "{refusal}");
    env.advance(70 * SECOND);
    assert_eq!(stored_tasks(&mut env), 0);

    report_own(&mut env, ROOMY);
    env.advance(SECOND);
    assert_eq!(stored_tasks(&mut env), 1, "the firing has waited");
    assert!(accepts_task(&mut env));
}

#[test]
fn tasks_are_refused_only_if_no_majority_has_space() {
    let [second, third] = PEERS;
    let mut env = leader_of(&[NODE, second, third]);
    for peer in PEERS {
        env.feed(Input::Network(NetworkEvent::PeerUp(peer)));
    }

    report_own(&mut env, FULL);
    assert!(accepts_task(&mut env), "the peers have reported nothing");
    report_peer(&mut env, second, ROOMY);
    report_peer(&mut env, third, ROOMY);
    assert!(accepts_task(&mut env), "only the leader's disk is full");

    report_peer(&mut env, third, FULL);
    assert!(!accepts_task(&mut env));
    report_own(&mut env, ROOMY);
    assert!(accepts_task(&mut env));

    env.feed(Input::Network(NetworkEvent::PeerDown(second, DisconnectReason::Refused)));
    assert!(!accepts_task(&mut env), "a commit needs the full disk");
}
