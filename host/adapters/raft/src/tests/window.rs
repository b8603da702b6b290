//! Tests of the replication pipeline: its window, and late, reordered or missing replies.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::EntryPayload;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendError};
use openraft_rt::{AsyncRuntime, Instant};
use openraft_rt_sim::{SimInstant, SimRuntime};
use quorate_types::{Gone, GroupId, Lane, NodeId, SendError, Wire};

use crate::rpc::message::{Appended, Frame, Message, Received};
use crate::rpc::outbox::Outbox;
use crate::rpc::pipeline::Pipeline;
use crate::types::{CommittedLeaderId, Entry, Framed, LogId, Tc, Vote, locked};

const FOLLOWER: NodeId = NodeId(2);
const WITHIN: Duration = Duration::from_secs(1);

type Request = AppendEntriesRequest<Tc<SimRuntime>>;

/// Records every frame, except for those with a scripted send error.
#[derive(Clone, Default)]
struct Port {
    frames: Arc<Mutex<Vec<Bytes>>>,
    refusals: Arc<Mutex<VecDeque<Option<SendError>>>>,
}

impl Wire for Port {
    fn send(&self, _to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        if let Some(error) = locked(&self.refusals).pop_front().flatten() {
            return Err(error);
        }
        locked(&self.frames).push(frame);
        Ok(())
    }
}

/// Both ends of the lane to a follower.
struct Lines {
    port: Port,
    outbox: Arc<Outbox<SimRuntime>>,
}

impl Lines {
    fn refusing(refusals: impl IntoIterator<Item = Option<SendError>>) -> Self {
        let port = Port::default();
        locked(&port.refusals).extend(refusals);
        let outbox = Outbox::new(GroupId(0), port.clone(), 1);
        Self { port, outbox }
    }

    fn new() -> Self {
        Self::refusing([])
    }

    fn pipeline<S: Stream<Item = Request> + Unpin>(&self, input: S) -> Pipeline<SimRuntime, S> {
        Pipeline::new(Arc::clone(&self.outbox), FOLLOWER, Lane::Append, WITHIN, input)
    }

    fn sent(&self) -> usize {
        locked(&self.port.frames).len()
    }

    fn answer(&self, nth: usize, message: Message) {
        let id = Frame::decode(&locked(&self.port.frames)[nth]).unwrap().id;
        self.outbox.complete(FOLLOWER, id, message);
    }

    fn take(&self, nth: usize) {
        self.answer(nth, Message::Appended(Appended::Whole));
    }
}

fn id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1), index)
}

/// One append per index, each with a command of `bytes` bytes.
fn appends(indices: Range<u64>, bytes: usize) -> impl Stream<Item = Request> + Unpin {
    stream::iter(indices.map(move |index| AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: index.checked_sub(1).map(id),
        entries: vec![Entry {
            log_id: id(index),
            payload: EntryPayload::Normal(Framed::command(&vec![7; bytes])),
        }],
        leader_commit: None,
    }))
}

/// Polls the pipeline so that it sends, and asserts that no reply is ready.
async fn go_on<S: Stream<Item = Request> + Unpin>(pipeline: &mut Pipeline<SimRuntime, S>) {
    assert!(futures::poll!(pipeline.next()).is_pending());
}

#[test]
fn a_window_bounds_what_is_under_way_by_number_and_by_size() {
    SimRuntime::with_seed(1).block_on(async {
        let small = Lines::new();
        let mut pipeline = small.pipeline(appends(0..100, 10));
        go_on(&mut pipeline).await;
        assert_eq!(small.sent(), 32);
        small.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(Some(upto)))) if upto == id(0)));
        go_on(&mut pipeline).await;
        assert_eq!(small.sent(), 33, "one more for each that was answered");

        let large = Lines::new();
        let mut pipeline = large.pipeline(appends(0..100, 1 << 20));
        go_on(&mut pipeline).await;
        assert_eq!(large.sent(), 4, "4 MiB");
        large.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(Some(_))))));
        go_on(&mut pipeline).await;
        assert_eq!(large.sent(), 5);
    });
}

#[test]
fn when_all_is_answered_the_stream_ends() {
    SimRuntime::with_seed(1).block_on(async {
        let lines = Lines::new();
        let mut pipeline = lines.pipeline(appends(0..3, 10));
        go_on(&mut pipeline).await;
        for nth in 0..3 {
            lines.take(nth);
        }
        let answers: Vec<_> = pipeline.collect().await;
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok(Some(_))))), "{answers:?}");
        assert_eq!(answers.len(), 3);
    });
}

#[test]
fn a_lost_append_is_known_by_the_answer_to_the_next_or_by_its_time() {
    SimRuntime::with_seed(1).block_on(async {
        let lines = Lines::new();
        let mut pipeline = lines.pipeline(appends(0..3, 10));
        go_on(&mut pipeline).await;
        let since = SimInstant::now();
        lines.take(1);
        let overtaken = pipeline.next().await;
        assert!(matches!(overtaken, Some(Err(RPCError::Network(_)))), "{overtaken:?}");
        assert_eq!(SimInstant::now(), since, "long before its deadline");
        assert!(pipeline.next().await.is_none());

        let lines = Lines::new();
        let mut pipeline = lines.pipeline(appends(0..3, 10).chain(stream::pending()));
        go_on(&mut pipeline).await;
        SimRuntime::sleep(WITHIN / 2).await;
        lines.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(_)))));
        let late = pipeline.next().await;
        assert!(matches!(late, Some(Err(RPCError::Unreachable(_)))), "{late:?}");
        assert_eq!(SimInstant::now() - since, WITHIN, "by its own deadline");
    });
}

#[test]
fn a_full_lane_is_tried_again_and_a_lost_connection_is_told_after_what_was_answered() {
    SimRuntime::with_seed(1).block_on(async {
        let full = Lines::refusing([None, Some(SendError::Full)]);
        let mut pipeline = full.pipeline(appends(0..3, 10));
        go_on(&mut pipeline).await;
        assert_eq!(full.sent(), 1, "the order is kept");
        SimRuntime::sleep(Duration::from_millis(3)).await;
        go_on(&mut pipeline).await;
        assert_eq!(full.sent(), 3);

        let cut = Lines::refusing([None, Some(SendError::Unconnected)]);
        let mut pipeline = cut.pipeline(appends(0..3, 10));
        go_on(&mut pipeline).await;
        cut.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(_)))));
        let lost = pipeline.next().await;
        assert!(matches!(lost, Some(Err(RPCError::Unreachable(_)))), "{lost:?}");
        assert_eq!(cut.sent(), 1);

        let gone = Lines::new();
        let mut pipeline = gone.pipeline(appends(0..3, 10));
        go_on(&mut pipeline).await;
        gone.outbox.peer_gone(FOLLOWER, Gone::Timeout);
        let lost = pipeline.next().await;
        assert!(matches!(lost, Some(Err(RPCError::Unreachable(_)))), "{lost:?}");
    });
}

#[test]
fn a_refusal_is_handed_on_and_nonsense_is_a_lost_answer() {
    SimRuntime::with_seed(1).block_on(async {
        let refused = |from: u64, message: Message| async move {
            let lines = Lines::new();
            let mut pipeline = lines.pipeline(appends(from..from + 2, 10));
            go_on(&mut pipeline).await;
            lines.answer(0, message);
            let answer = pipeline.next().await.unwrap();
            assert!(pipeline.next().await.is_none(), "openraft begins another stream");
            answer
        };
        let conflict = || Message::Appended(Appended::Conflict);
        let answer = refused(5, conflict()).await;
        assert!(matches!(answer, Ok(Err(StreamAppendError::Conflict(at))) if at == id(4)));
        let vote = Vote::new_committed(9, 3);
        let answer = refused(5, Message::Appended(Appended::Higher(vote))).await;
        assert!(matches!(answer, Ok(Err(StreamAppendError::HigherVote(higher))) if higher == vote));
        for nonsense in [refused(0, conflict()), refused(5, Message::Received(Received::Refused))] {
            assert!(matches!(nonsense.await, Err(RPCError::Unreachable(_))));
        }
    });
}

#[test]
fn a_reply_that_says_what_none_says_is_no_frame() {
    use crate::rpc::message::Transferred;
    let replies = [
        (Message::Appended(Appended::Whole), [3, 9, 9]),
        (Message::Transferred(Transferred::Accepted), [1, 9, 9]),
        (Message::Received(Received::Refused), [0, 1, 9]),
    ];
    for (message, wrong) in replies {
        let bytes = Frame { group: GroupId(0), id: 1, message }.encode();
        assert!(Frame::decode(&bytes).is_ok());
        for result in wrong {
            // The result is the last byte. These values are unknown or need further fields.
            let mut other = bytes.to_vec();
            *other.last_mut().unwrap() = result;
            assert!(Frame::decode(&Bytes::from(other)).is_err(), "{result}");
        }
    }
}
