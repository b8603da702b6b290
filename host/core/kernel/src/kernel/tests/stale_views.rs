//! A node whose view is behind must not give an error that its client takes as final.

use quorate_ledger::{NodeUp, ShardCommand};
use quorate_types::Token;
use quorate_types::worker::{OutputPart, WorkerRequest};

use super::*;
use crate::frame::OperationError;

/// Commits a command without telling the kernel. Returns the input that does so.
fn commit_unseen(env: &mut Harness, command: impl Into<Command>) -> Input {
    let entry = command.into().encode(env.now);
    let inputs = env.commit(Ticket(u64::MAX), GroupId::SYSTEM, &entry);
    inputs.into_iter().find(|input| matches!(input, Input::Applied { .. })).expect("applied")
}

#[test]
fn registration_through_a_node_that_was_declared_down_can_be_retried() {
    let node = NodeId(2);
    let mut env = Harness::with_members(&[], &[NODE, node]);
    env.lead(true);
    let up = NodeUp { node, name: "frozen".to_owned(), api: None, shards: 1, boot: 1 };
    env.apply(SystemCommand::NodeUp(up));
    let incarnation = Incarnation(1);
    env.apply(SystemCommand::NodeDown(NodeDown { node, incarnation, reason: "silent".to_owned() }));

    let spec = AgentSpec { node, node_incarnation: incarnation, ..worker_spec("w", &["echo"]) };
    let operation = Request::Register(spec).into();
    let group = Some(GroupId::SYSTEM);
    env.control(node, &ControlFrame::Request { id: 1, group, operation, timeout_ms: 1_000 });

    let Some(ControlFrame::Response { result, .. }) = env.take_frames().pop() else {
        panic!("no response");
    };
    let can_retry = matches!(result, Err(OperationError::Refused(RequestError::Unavailable(_))));
    assert!(can_retry, "{result:?}");
}

#[test]
fn lease_that_the_leader_has_not_applied_yet_has_not_ended() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let task = env.submit("echo");
    let applied = commit_unseen(&mut env, ShardCommand::Assign(vec![assignment(task, worker)]));
    let token = env.ledger().lease(task).expect("a lease").token;

    let part = OutputPart { offset: 0, bytes: "first".into() };
    let output = env.request(Request::Worker(WorkerRequest::TaskOutput(task, token, part)));
    let renewal = env.request(Request::Renew(task, token));
    let unknown = env.request(Request::Renew(task, Token(token.0 + 1)));
    env.feed(applied);

    assert_eq!(env.response(renewal), Some(Ok(Reply::Renewed(10_000))));
    assert!(matches!(env.response(output), Some(Ok(_))));
    assert!(matches!(env.response(unknown), Some(Err(RequestError::Conflict(_)))));
}

#[test]
fn feature_level_that_the_node_has_not_applied_yet_refuses_nothing() {
    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE]);
    let applied =
        commit_unseen(&mut env, SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SUPPORTED));

    let request = env.request(Request::RecordBackup(env.now));
    env.feed(applied);
    env.lead(true);

    assert_eq!(env.response(request), Some(Ok(Reply::Done)));
}
