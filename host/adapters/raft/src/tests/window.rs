//! Tests of the replication pipeline: its window, and late, reordered or missing replies.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::EntryPayload;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft_rt::{AsyncRuntime, Instant};
use parking_lot::Mutex;
use quorate_sim_runtime::{SimInstant, SimRuntime};
use quorate_types::{DisconnectReason, GroupId, Lane, Network, NodeId, SendError};

use crate::rpc::message::{Appended, Frame, Message, Received};
use crate::rpc::outbox::Outbox;
use crate::rpc::pipeline::Pipeline;
use crate::types::{CommittedLeaderId, Entry, Framed, LogId, Tc, Vote};

const FOLLOWER: NodeId = NodeId(2);
const TIMEOUT: Duration = Duration::from_secs(1);

type Request = AppendEntriesRequest<Tc<SimRuntime>>;

/// Records every frame, except for those with a scripted send error.
#[derive(Clone, Default)]
struct RecordingNetwork {
    frames: Arc<Mutex<Vec<Bytes>>>,
    send_errors: Arc<Mutex<VecDeque<Option<SendError>>>>,
}

impl Network for RecordingNetwork {
    fn send(&self, _to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        if let Some(error) = self.send_errors.lock().pop_front().flatten() {
            return Err(error);
        }
        self.frames.lock().push(frame);
        Ok(())
    }
}

/// Both ends of the lane to a follower.
struct Fixture {
    port: RecordingNetwork,
    outbox: Arc<Outbox<SimRuntime>>,
}

impl Fixture {
    fn refusing(send_errors: impl IntoIterator<Item = Option<SendError>>) -> Self {
        let port = RecordingNetwork::default();
        port.send_errors.lock().extend(send_errors);
        let outbox = Outbox::new(GroupId(0), port.clone(), 1);
        Self { port, outbox }
    }

    fn new() -> Self {
        Self::refusing([])
    }

    fn pipeline<S: Stream<Item = Request> + Unpin>(&self, input: S) -> Pipeline<SimRuntime, S> {
        Pipeline::new(Arc::clone(&self.outbox), FOLLOWER, Lane::Append, TIMEOUT, input)
    }

    fn sent(&self) -> usize {
        self.port.frames.lock().len()
    }

    fn answer(&self, nth: usize, message: Message) {
        let id = Frame::decode(&self.port.frames.lock()[nth]).unwrap().id;
        self.outbox.complete(FOLLOWER, id, message);
    }

    fn take(&self, nth: usize) {
        self.answer(nth, Message::Appended(Appended::Whole));
    }
}

fn id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1), index)
}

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
async fn poll_once<S: Stream<Item = Request> + Unpin>(pipeline: &mut Pipeline<SimRuntime, S>) {
    assert!(futures::poll!(pipeline.next()).is_pending());
}

#[test]
fn window_limits_appends_by_count_and_size() {
    SimRuntime::with_seed(1).block_on(async {
        let small = Fixture::new();
        let mut pipeline = small.pipeline(appends(0..100, 10));
        poll_once(&mut pipeline).await;
        assert_eq!(small.sent(), 32);
        small.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(Some(upto)))) if upto == id(0)));
        poll_once(&mut pipeline).await;
        assert_eq!(small.sent(), 33, "one more for each that was answered");

        let large = Fixture::new();
        let mut pipeline = large.pipeline(appends(0..100, 1 << 20));
        poll_once(&mut pipeline).await;
        assert_eq!(large.sent(), 4, "4 MiB");
        large.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(Some(_))))));
        poll_once(&mut pipeline).await;
        assert_eq!(large.sent(), 5);
    });
}

#[test]
fn stream_ends_after_last_reply() {
    SimRuntime::with_seed(1).block_on(async {
        let fixture = Fixture::new();
        let mut pipeline = fixture.pipeline(appends(0..3, 10));
        poll_once(&mut pipeline).await;
        for nth in 0..3 {
            fixture.take(nth);
        }
        let answers: Vec<_> = pipeline.collect().await;
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok(Some(_))))), "{answers:?}");
        assert_eq!(answers.len(), 3);
    });
}

#[test]
fn lost_append_is_detected_by_next_reply_or_timeout() {
    SimRuntime::with_seed(1).block_on(async {
        let fixture = Fixture::new();
        let mut pipeline = fixture.pipeline(appends(0..3, 10));
        poll_once(&mut pipeline).await;
        let since = SimInstant::now();
        fixture.take(1);
        let overtaken = pipeline.next().await;
        assert!(matches!(overtaken, Some(Err(RPCError::Network(_)))), "{overtaken:?}");
        assert_eq!(SimInstant::now(), since, "long before its deadline");
        assert!(pipeline.next().await.is_none());

        let fixture = Fixture::new();
        let mut pipeline = fixture.pipeline(appends(0..3, 10).chain(stream::pending()));
        poll_once(&mut pipeline).await;
        SimRuntime::sleep(TIMEOUT / 2).await;
        fixture.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(_)))));
        let late = pipeline.next().await;
        assert!(matches!(late, Some(Err(RPCError::Unreachable(_)))), "{late:?}");
        assert_eq!(SimInstant::now() - since, TIMEOUT, "by its own deadline");
    });
}

#[test]
fn full_lane_is_retried_and_disconnect_follows_replies() {
    SimRuntime::with_seed(1).block_on(async {
        let full = Fixture::refusing([None, Some(SendError::Full)]);
        let mut pipeline = full.pipeline(appends(0..3, 10));
        poll_once(&mut pipeline).await;
        assert_eq!(full.sent(), 1, "the order is kept");
        SimRuntime::sleep(Duration::from_millis(3)).await;
        poll_once(&mut pipeline).await;
        assert_eq!(full.sent(), 3);

        let cut = Fixture::refusing([None, Some(SendError::Unconnected)]);
        let mut pipeline = cut.pipeline(appends(0..3, 10));
        poll_once(&mut pipeline).await;
        cut.take(0);
        assert!(matches!(pipeline.next().await, Some(Ok(Ok(_)))));
        let lost = pipeline.next().await;
        assert!(matches!(lost, Some(Err(RPCError::Unreachable(_)))), "{lost:?}");
        assert_eq!(cut.sent(), 1);

        let gone = Fixture::new();
        let mut pipeline = gone.pipeline(appends(0..3, 10));
        poll_once(&mut pipeline).await;
        gone.outbox.peer_gone(FOLLOWER, DisconnectReason::Timeout);
        let lost = pipeline.next().await;
        assert!(matches!(lost, Some(Err(RPCError::Unreachable(_)))), "{lost:?}");
    });
}

#[test]
fn rejections_propagate_and_unexpected_replies_are_unreachable() {
    SimRuntime::with_seed(1).block_on(async {
        let refused = |from: u64, message: Message| async move {
            let fixture = Fixture::new();
            let mut pipeline = fixture.pipeline(appends(from..from + 2, 10));
            poll_once(&mut pipeline).await;
            fixture.answer(0, message);
            let answer = pipeline.next().await.unwrap();
            assert!(pipeline.next().await.is_none(), "openraft begins another stream");
            answer
        };
        let conflict = || Message::Appended(Appended::Conflict);
        let answer = refused(5, conflict()).await;
        assert!(matches!(
            answer,
            Ok(Err(AppendError::Conflict { log_id: at, hint: None })) if at == id(4)
        ));
        let vote = Vote::new_committed(9, 3);
        let answer = refused(5, Message::Appended(Appended::Higher(vote))).await;
        assert!(matches!(answer, Ok(Err(AppendError::HigherVote(higher))) if higher == vote));
        for unexpected in [refused(0, conflict()), refused(5, Message::Received(Received::Refused))]
        {
            assert!(matches!(unexpected.await, Err(RPCError::Unreachable(_))));
        }
    });
}

#[test]
fn reply_with_invalid_result_fails_to_decode() {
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
