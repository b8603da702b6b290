//! A worker's stream, which carries all of its traffic apart from blobs.
//!
//! Results and replies that arrive together go to the node as one request. Every other frame is
//! served by itself, so none waits for another and a refused one affects no other.

mod credits;
mod entries;
mod reports;
mod requests;

use std::sync::Arc;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::problem::Problem;
use quorate_types::service::NodePhase;
use quorate_types::stream_protocol::{
    HEARTBEAT, HEARTBEAT_INTERVAL, put_frame, read_frame, take_frame,
};
use quorate_types::worker_stream::{
    NodeFrame, NodeStatus, PARAMETER, WorkAnswer, WorkRequest, WorkerFrame,
};
use quorate_types::{AgentId, RequestError, cbor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::credits::{Deliverer, Latest};
use self::reports::Reports;
use self::requests::Table;
pub(crate) use self::requests::serve_hosted;
use super::stream_socket::{Peer, Protocol, StreamError};
use super::{Running, bounded};
use crate::routes::agents::exchange::namespace_limit;
use crate::server::outbox::Urgency;
use crate::server::{ApiError, ApiResult, Input};

/// The permits of each of a stream's tables. A frame takes one, and one more for each 4 KiB, so a
/// table holds 64 MiB, or a renewal for each of a worker's most slots.
const PERMITS: u32 = 16_384;
/// The share of a read, whose answer may be a page of 1 MiB.
const READ_PERMITS: u32 = 256;
/// The share of credits, each of which may hold a delivery for a worker that does not read.
const CREDITS_PERMITS: u32 = PERMITS / 16;

/// Whether a request to `/v1/stream` asks for a worker's frames.
pub(super) fn is_requested(input: &Input) -> ApiResult<bool> {
    Ok(input.params.flag(PARAMETER)?.unwrap_or(false))
}

pub(super) struct WorkerStream {
    peer: Arc<Peer>,
    /// Whether the frames are those of one POST, after which the worker cannot give more credits.
    is_post: bool,
    /// The free permits of each [`Table`].
    tables: [Arc<Semaphore>; 6],
    /// The status that the worker knows.
    status: Mutex<Option<NodeStatus>>,
    credits: Latest,
    deliverer: Deliverer,
    /// The latest agent that the token was found to cover. An agent's namespace never changes.
    allowed: Mutex<Option<AgentId>>,
}

impl WorkerStream {
    pub(super) async fn upgraded(peer: Arc<Peer>) -> Arc<Self> {
        Self::open(peer, false).await
    }

    async fn open(peer: Arc<Peer>, is_post: bool) -> Arc<Self> {
        let stream = Self {
            peer,
            is_post,
            tables: std::array::from_fn(|_table| Arc::new(Semaphore::new(PERMITS as usize))),
            status: Mutex::default(),
            credits: Latest::default(),
            deliverer: Deliverer::default(),
            allowed: Mutex::default(),
        };

        stream.send_status().await;
        Arc::new(stream)
    }

    /// Sends the node's status, unless the worker knows it.
    async fn send_status(&self) {
        let api = &self.peer.api;
        let status = NodeStatus {
            is_draining: api.is_closing() || api.node.phase() != NodePhase::Serving,
            is_ready: api.node.ready().is_ok(),
            leader: api.node.leader_url(),
        };

        let known = self.status.lock().replace(status.clone());
        if known.as_ref() != Some(&status) {
            self.send(&NodeFrame::Status(status), Urgency::Now).await;
        }
    }

    async fn send(&self, frame: &NodeFrame, urgency: Urgency) {
        self.peer.outbox.put_with(urgency, |out| put(out, frame)).await;
    }

    /// Withholds an answer that is ready only after the token has ended. The worker then repeats its
    /// request with another token, instead of taking the refusal for the request's own.
    async fn answer(&self, id: u64, answer: Result<WorkAnswer, Box<Problem>>, urgency: Urgency) {
        if self.peer.has_valid_token() {
            self.send(&NodeFrame::Answer(id, answer), urgency).await;
        }
    }

    fn input(&self, timeout_ms: u64) -> Input {
        let Peer { api, access, outbox, trace, .. } = &*self.peer;
        Input::of_frame(
            Arc::clone(api),
            access.clone(),
            outbox.account().clone(),
            *trace,
            bounded(timeout_ms),
        )
    }

    /// Checks a token that is limited to namespaces against a worker.
    async fn check_agent(&self, agent: AgentId, deadline_ms: u64) -> Result<(), RequestError> {
        if *self.allowed.lock() != Some(agent) {
            Box::pin(namespace_limit(&self.peer.api, &self.peer.access, agent, deadline_ms))
                .await?;
            *self.allowed.lock() = Some(agent);
        }
        Ok(())
    }

    /// Takes a frame's share of its table. Returns `None` if the frame has been refused.
    async fn admit(
        self: &Arc<Self>,
        frame: &WorkerFrame,
        bytes: usize,
        reports: &mut Reports,
        running: &mut Running,
    ) -> Option<OwnedSemaphorePermit> {
        let traits = requests::Traits::of(&frame.request);
        if let Err(denied) = self.peer.access.check_role(traits.role, "this request") {
            let denied = problem(denied);
            if let Some(line) = requests::audit_line(&self.peer, &frame.request) {
                line.fail(*denied.clone());
            }
            self.answer(frame.id, Err(denied), Urgency::Now).await;
            return None;
        }

        let own = u32::try_from(1 + (bytes >> 12)).unwrap_or(PERMITS);
        let weight = match traits.table {
            Table::Reads | Table::Runner => own.max(READ_PERMITS),
            Table::Credits => own.max(CREDITS_PERMITS),
            Table::Prompt | Table::Tokens | Table::LargeParts => own,
        };
        let table = &self.tables[traits.table as usize];
        if let Ok(permit) = Arc::clone(table).try_acquire_many_owned(weight) {
            return Some(permit);
        }

        if traits.table != Table::Prompt {
            let what = "the table of this stream's requests".to_owned();
            let busy = RequestError::Busy { what, retry_after_ms: 50 };
            self.answer(frame.id, Err(problem(busy)), Urgency::Now).await;
            return None;
        }
        // The unsent reports may hold the permits that this frame needs.
        reports.flush(self, running);
        Arc::clone(table).acquire_many_owned(weight).await.ok()
    }

    fn start(
        self: &Arc<Self>,
        frame: WorkerFrame,
        permit: OwnedSemaphorePermit,
        reports: &mut Reports,
        running: &mut Running,
    ) {
        let WorkerFrame { id, timeout_ms, request } = frame;

        if let WorkRequest::Finish(finish) = request {
            reports.add_result(self, running, (id, timeout_ms), *finish, permit);
        } else if let WorkRequest::Reply(reply) = request {
            reports.add_reply(self, running, (id, timeout_ms), *reply, permit);
        } else if let WorkRequest::Credits(credits) = request {
            // The results before the credits have freed slots.
            reports.flush(self, running);
            let number = self.credits.replace(&credits);
            let served =
                credits::serve(Arc::clone(self), (id, timeout_ms), number, *credits, permit);
            if self.is_post {
                running.polls.spawn(served);
            } else {
                self.deliverer.add(&mut running.polls, Box::pin(served));
            }
        } else {
            running.requests.spawn(requests::serve(
                Arc::clone(self),
                (id, timeout_ms),
                request,
                permit,
            ));
        }
    }
}

impl Protocol for WorkerStream {
    fn peer(&self) -> &Peer {
        &self.peer
    }

    async fn handle_frames(
        self: &Arc<Self>,
        buffer: &mut BytesMut,
        running: &mut Running,
    ) -> Result<(), StreamError> {
        let mut reports = Reports::default();

        while let Some(bytes) = take_frame(buffer)? {
            let frame: WorkerFrame = read_frame(&bytes)?;
            if let Some(permit) = self.admit(&frame, bytes.len(), &mut reports, running).await {
                self.start(frame, permit, &mut reports, running);
            }
        }

        reports.flush(self, running);
        Ok(())
    }

    fn has_requests(&self) -> bool {
        self.tables.iter().any(|table| table.available_permits() < PERMITS as usize)
    }

    fn farewell(&self, error: &StreamError) -> Option<BytesMut> {
        let reason = match error {
            StreamError::Io(_) => return None,
            StreamError::Frame(defect) => bad_frame(defect),
            StreamError::Denied(denied) => denied.clone().into(),
            StreamError::TokenEnded => {
                let ended = self.peer.access.check_valid(&self.peer.api).err();
                ended.unwrap_or_else(|| RequestError::Denied(error.to_string()).into())
            }
        };

        let mut frame = BytesMut::new();
        put(&mut frame, &NodeFrame::Closed(problem(reason)));
        Some(frame)
    }

    async fn on_closed(&self) {}
}

/// Serves the frames of one POST. Its response ends with the last answer.
pub(super) async fn answer_post(peer: Arc<Peer>, frames: &[u8]) -> ApiResult<Body> {
    check_whole(frames)?;
    let stream = WorkerStream::open(peer, true).await;
    let mut buffer = BytesMut::from(frames);

    // Dropping the response drops this future, and so ends the requests.
    let served = Box::pin({
        let stream = Arc::clone(&stream);
        async move {
            let mut running = Running::default();
            if stream.handle_frames(&mut buffer, &mut running).await.is_ok() {
                while running.requests.join_next().await.is_some() {}
                while running.polls.join_next().await.is_some() {}
            }
        }
    });

    let chunks =
        futures::stream::unfold((stream, Some(served)), |(stream, mut served)| async move {
            let outbox = &stream.peer.outbox;
            let mut out = BytesMut::new();

            if let Some(running) = &mut served {
                tokio::select! {
                    biased;
                    () = running => served = None,
                    has_answers = outbox.take(&mut out, HEARTBEAT_INTERVAL) => if !has_answers {
                        out.extend_from_slice(HEARTBEAT);
                    },
                }
            }
            outbox.gather(&mut out).await;
            (!out.is_empty())
                .then(|| (Ok::<_, std::convert::Infallible>(out.freeze()), (stream, served)))
        });
    Ok(Body::from_stream(chunks))
}

/// A POST with a bad frame has no effect.
fn check_whole(frames: &[u8]) -> ApiResult<()> {
    let mut rest = BytesMut::from(frames);
    while let Some(frame) = take_frame(&mut rest).map_err(|defect| bad_frame(&defect))? {
        read_frame::<WorkerFrame>(&frame).map_err(|defect| bad_frame(&defect))?;
    }

    if rest.is_empty() { Ok(()) } else { Err(bad_frame(&"the last frame is incomplete")) }
}

fn bad_frame(defect: &dyn std::fmt::Display) -> ApiError {
    let next = "upgrade the nodes before the workers, and check that no proxy changes the stream";
    ApiError::invalid(format!("invalid frame on a worker's stream: {defect}"), next)
}

fn problem(error: impl Into<ApiError>) -> Box<Problem> {
    Box::new(error.into().problem().clone())
}

/// Encodes a frame, in parts if it exceeds the limit.
fn put(out: &mut BytesMut, frame: &NodeFrame) {
    if put_frame(out, frame).is_ok() {
        return;
    }

    let mut rest = Bytes::from(cbor::encode(frame));
    while !rest.is_empty() {
        let bytes = rest.split_to(rest.len().min(FRAME_BYTES_MAX / 2));
        let is_put = put_frame(out, &NodeFrame::Part { bytes, is_last: rest.is_empty() }).is_ok();
        assert!(is_put, "a part fits a frame");
    }
}
