//! The frames of a call between two nodes.

use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::span::SpanId;

use super::*;
use crate::frame::{CallFrame, CallUpdate};

const PEER: NodeId = NodeId(2);

/// Serves a peer's call with a streamed chunk and `rest`, and returns the frames of the reply.
fn serve(env: &mut Harness, rest: Bytes) -> Vec<CallFrame> {
    let agent = env.ledger().agents().next().expect("the agent is registered");
    let spec = Box::new(CallSpec { parent: Some(SpanId(9)), ..call("echo") });
    let start = CallFrame::CompactStart(CallId(1), 2, agent.id, agent.incarnation, 500, spec);
    let frame = frame::encode(&start);
    env.feed(Input::Network(NetworkEvent::Frame { from: PEER, lane: Lane::Call, frame }));
    let (work, order) = env.work.pop().expect("work was started");
    assert_eq!((order.attempt, order.trace, order.parent), (2, TraceId(1), Some(SpanId(9))));
    assert_eq!((&*order.capability, order.input), ("echo", Payload::Inline("ask".into())));
    env.feed(Input::WorkUpdate(work, AgentUpdate::Chunk("ab".into())));
    env.feed(Input::WorkEnded(work, Ok(Payload::Inline(rest))));
    let sent = env.sent.drain(..).filter(|(to, lane, _frame)| (*to, *lane) == (PEER, Lane::Call));
    sent.map(|(_to, _lane, frame)| frame::decode(&frame).expect("a call frame")).collect()
}

#[test]
fn last_chunk_carries_the_end_of_a_reply() {
    let mut env = Harness::with_agents(&["echo"]);
    let short = serve(&mut env, "cde".into());
    assert!(
        matches!(&short[..], [_, CallFrame::LastChunk(CallId(1), 2, 5, last)] if last == "cde")
    );
    let empty = serve(&mut env, Bytes::new());
    assert!(matches!(empty[..], [_, CallFrame::Update { update: CallUpdate::Done(2), .. }]));
    let long = serve(&mut env, vec![7; CALL_BYTES_MAX + 1].into());
    let [_, _, CallFrame::LastChunk(_, _, total, last)] = &long[..] else { panic!("three frames") };
    assert_eq!((usize::try_from(*total), last.len()), (Ok(CALL_BYTES_MAX + 3), 1));
}

#[test]
fn last_chunk_reaches_the_caller_as_a_chunk_and_an_end() {
    let mut env = Harness::with_agents(&["echo"]);
    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    env.finish_last(Ok(Payload::Inline("reply".into())));
    let [Ok(CallEvent::Chunk(chunk)), Ok(CallEvent::Done { attempts: 1, .. })] = &env.events[..]
    else {
        panic!("{:?}", env.events)
    };
    assert_eq!(chunk, "reply");
}
