//! Pipelined log replication to one follower.
//!
//! The stream owns its input, so openraft drops both together. The stream ends at the first error
//! and openraft starts another. openraft sets no deadline: it polls a stream to its end, even after
//! it has closed the input.
//!
//! Lanes and replies are ordered, so a reply to the second append reveals that the first was lost,
//! long before its deadline.
//!
//! An empty append after others is a *commit notice*. A notice needs no reply: the next append or
//! heartbeat repeats the commit index, and openraft counts one reply for all requests that end at
//! the same entry. It dates that reply by the earliest of them, so a notice never confirms a read.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft_rt::{AsyncRuntime, Instant};
use quorate_types::limits::{COMMAND_BYTES_MAX, FRAME_BYTES_MAX, LANE_BYTES_MAX};
use quorate_types::{Lane, NodeId, SendError};

use crate::rpc::message::{Append, Appended, Message};
use crate::rpc::outbox::{Outbox, PendingReply, RequestError};
use crate::types::{LogId, Tc};

/// Limits on the appends in flight to one follower, by count and by bytes. The byte limit can be
/// exceeded by one append, and the total must fit the lane's queue, which drops any excess. 4 MiB
/// fill a 20 ms path at 200 MB/s.
const WINDOW: usize = 32;
const WINDOW_BYTES: usize = FRAME_BYTES_MAX;

const _: () = assert!(WINDOW_BYTES + COMMAND_BYTES_MAX + (1 << 20) < LANE_BYTES_MAX);

/// Retry delay when the lane is full, possibly because of another group. A lane drains at hundreds
/// of megabytes per second.
const FULL_RETRY: Duration = Duration::from_millis(2);

type Timer<RT> = Pin<Box<<RT as AsyncRuntime>::Sleep>>;
type Reply<RT> = Result<AppendResult<Tc<RT>>, RPCError<Tc<RT>>>;

struct InFlight<RT: AsyncRuntime> {
    pending: PendingReply<RT>,
    deadline: RT::Instant,
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
}

/// Turns a stream of append requests into an ordered stream of replies.
pub(crate) struct Pipeline<RT: AsyncRuntime, S> {
    outbox: Arc<Outbox<RT>>,
    peer: NodeId,
    lane: Lane,
    timeout: Duration,
    /// `None` once the input has ended.
    input: Option<S>,
    sent: VecDeque<InFlight<RT>>,
    sent_bytes: usize,
    /// An append that found the lane full, with its size and retry timer.
    deferred: Option<(Message, usize, Timer<RT>)>,
    /// A send error, reported after the replies to earlier requests.
    unsent: Option<RequestError>,
    /// Set when the follower accepted only a prefix of a request. Later requests are then invalid,
    /// and openraft considers the rest sent, so the stream must restart.
    truncated: bool,
    /// The oldest request's deadline timer, created lazily.
    timer: Option<Timer<RT>>,
    started: bool,
    ended: bool,
}

impl<RT, S> Pipeline<RT, S>
where
    RT: AsyncRuntime,
    S: Stream<Item = AppendEntriesRequest<Tc<RT>>> + Unpin,
{
    pub(crate) fn new(
        outbox: Arc<Outbox<RT>>,
        peer: NodeId,
        lane: Lane,
        timeout: Duration,
        input: S,
    ) -> Self {
        Self {
            outbox,
            peer,
            lane,
            timeout,
            input: Some(input),
            sent: VecDeque::with_capacity(WINDOW),
            sent_bytes: 0,
            deferred: None,
            unsent: None,
            truncated: false,
            timer: None,
            started: false,
            ended: false,
        }
    }

    fn fill(&mut self, context: &mut Context<'_>) {
        if let Some((.., retry)) = &mut self.deferred {
            if retry.as_mut().poll(context).is_pending() {
                return;
            }
            if let Some((append, bytes, _retry)) = self.deferred.take() {
                self.send(append, bytes, context);
            }
        }
        while self.has_capacity() {
            let Some(input) = &mut self.input else { return };
            match Pin::new(input).poll_next(context) {
                Poll::Pending => return,
                Poll::Ready(None) => self.input = None,
                Poll::Ready(Some(request)) => {
                    let (prev, commit) = (request.prev_log_id, request.leader_commit);
                    let append =
                        Append { vote: request.vote, prev, commit, entries: request.entries };
                    self.take(append, context);
                }
            }
        }
    }

    fn take(&mut self, append: Append, context: &mut Context<'_>) {
        let follows = std::mem::replace(&mut self.started, true);
        if follows && append.entries.is_empty() && self.lane == Lane::Append {
            return self.outbox.notify(self.peer, self.lane, &Message::Append(append));
        }

        let bytes = append.bytes();
        self.send(Message::Append(append), bytes, context);
    }

    fn has_capacity(&self) -> bool {
        let free = self.unsent.is_none() && self.deferred.is_none() && !self.truncated;
        free && self.sent.len() < WINDOW && self.sent_bytes < WINDOW_BYTES
    }

    /// Sends `message`, which occupies `bytes` of the window until it is answered.
    fn send(&mut self, message: Message, bytes: usize, context: &mut Context<'_>) {
        let Message::Append(append) = &message else { return };
        let prev = append.prev;
        let last = append.entries.last().map(|entry| entry.log_id).or(prev);
        match self.outbox.request(self.peer, self.lane, &message) {
            Ok(pending) => {
                let deadline = RT::Instant::now() + self.timeout;
                self.sent.push_back(InFlight { pending, deadline, prev, last, bytes });
                self.sent_bytes += bytes;
            }
            Err(SendError::Full) => {
                let mut retry = Box::pin(RT::sleep(FULL_RETRY));
                // Poll the timer once to register the waker.
                if retry.as_mut().poll(context).is_ready() {
                    context.waker().wake_by_ref();
                }
                self.deferred = Some((message, bytes, retry));
            }
            Err(error @ (SendError::Unconnected | SendError::TooLarge)) => {
                self.unsent = Some(error.into());
            }
        }
    }

    fn poll_oldest(&mut self, context: &mut Context<'_>) -> Poll<Reply<RT>> {
        let Some(oldest) = self.sent.front_mut() else { return Poll::Pending };
        if let Poll::Ready(reply) = Pin::new(&mut oldest.pending).poll(context) {
            let (prev, last) = (oldest.prev, oldest.last);
            self.sent_bytes -= oldest.bytes;
            self.sent.pop_front();
            return Poll::Ready(reply.map_or_else(unreachable, |reply| accept(reply, prev, last)));
        }
        let deadline = oldest.deadline;
        if let Some(second) = self.sent.get_mut(1)
            && let Poll::Ready(reply) = Pin::new(&mut second.pending).poll(context)
        {
            // The follower is reachable, so return an error that causes no backoff.
            let gap_error = NetworkError::from_string("an append was lost");
            return Poll::Ready(
                reply.map_or_else(unreachable, |_later| Err(RPCError::Network(gap_error))),
            );
        }
        loop {
            let timer = self.timer.get_or_insert_with(|| Box::pin(RT::sleep_until(deadline)));
            ready!(timer.as_mut().poll(context));
            // The timer may belong to an older request. Rearm it unless this deadline has passed.
            self.timer = None;
            if RT::Instant::now() >= deadline {
                return Poll::Ready(unreachable(RequestError::Timeout));
            }
        }
    }
}

impl<RT, S> Stream for Pipeline<RT, S>
where
    RT: AsyncRuntime,
    S: Stream<Item = AppendEntriesRequest<Tc<RT>>> + Unpin,
{
    type Item = Reply<RT>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Reply<RT>>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        this.fill(context);
        let answer = if this.truncated {
            Err(RPCError::Network(NetworkError::from_string("an append was partly accepted")))
        } else if let Some(oldest) = this.sent.front() {
            let last = oldest.last;
            let answer = ready!(this.poll_oldest(context));
            this.truncated = matches!(&answer, Ok(Ok(upto)) if *upto < last);
            answer
        } else if let Some(error) = this.unsent.take() {
            unreachable(error)
        } else if this.input.is_some() || this.deferred.is_some() {
            return Poll::Pending;
        } else {
            this.ended = true;
            return Poll::Ready(None);
        };
        if !matches!(answer, Ok(Ok(_))) {
            this.ended = true;
            this.input = None;
            this.sent.clear();
            this.deferred = None;
        }
        Poll::Ready(Some(answer))
    }
}

impl<RT: AsyncRuntime, S> Unpin for Pipeline<RT, S> {}

/// Reports a lost request as *unreachable* so that openraft backs off. A leader that receives no
/// replies then stays silent long enough for the others to hold an election.
fn unreachable<RT: AsyncRuntime>(error: RequestError) -> Reply<RT> {
    Err(RPCError::Unreachable(Unreachable::from_string(error)))
}

fn accept<RT: AsyncRuntime>(reply: Message, prev: Option<LogId>, last: Option<LogId>) -> Reply<RT> {
    let Message::Appended(appended) = reply else {
        return unreachable(RequestError::UnexpectedReply);
    };
    Ok(match (appended, prev) {
        (Appended::Whole, _) => Ok(last),
        (Appended::Upto(upto), _) => Ok(upto),
        // Frames carry no hint, so the leader finds the last common entry by binary search.
        (Appended::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
        // Nothing precedes the first entry, so nothing can conflict with it.
        (Appended::Conflict, None) => return unreachable(RequestError::UnexpectedReply),
        (Appended::Higher(vote), _) => Err(AppendError::HigherVote(vote)),
    })
}

pub(crate) fn appended<RT: AsyncRuntime>(response: AppendResult<Tc<RT>>) -> Appended {
    match response {
        Ok(_last) => Appended::Whole,
        Err(AppendError::Conflict { .. }) => Appended::Conflict,
        Err(AppendError::HigherVote(vote)) => Appended::Higher(vote),
    }
}

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use futures::StreamExt;
    use openraft::EntryPayload;
    use openraft_rt_tokio::TokioRuntime;
    use parking_lot::Mutex;
    use quorate_types::{GroupId, Network};

    use super::*;
    use crate::rpc::message::Frame;
    use crate::types::{CommittedLeaderId, Entry, Vote};

    #[derive(Clone)]
    struct Sink(Arc<Mutex<Vec<Bytes>>>);

    impl Network for Sink {
        fn send(&self, _to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
            self.0.lock().push(frame);
            Ok(())
        }
    }

    fn id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(1), index)
    }

    fn entry(index: u64) -> Entry {
        Entry { log_id: id(index), payload: EntryPayload::Blank }
    }

    fn request(
        prev_log_id: Option<LogId>,
        entries: Vec<Entry>,
    ) -> AppendEntriesRequest<Tc<TokioRuntime>> {
        let vote = Vote::new_committed(1, 1);
        AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: None }
    }

    #[test]
    fn partial_append_restarts_stream() {
        TokioRuntime::run(part_taken());
    }

    async fn part_taken() {
        let frames = Arc::default();
        let outbox = Outbox::<TokioRuntime>::new(GroupId(0), Sink(Arc::clone(&frames)), 1);
        let requests =
            [request(None, vec![entry(0), entry(1)]), request(Some(id(1)), vec![entry(2)])];
        // No further requests arrive, as in an idle group.
        let input = futures::stream::iter(requests).chain(futures::stream::pending());
        let timeout = Duration::from_secs(60);
        let (peer, lane) = (NodeId(2), Lane::Append);
        let mut pipeline = Pipeline::new(Arc::clone(&outbox), peer, lane, timeout, Box::pin(input));

        let first = {
            let mut answered = std::pin::pin!(pipeline.next());
            assert!(futures::poll!(answered.as_mut()).is_pending());
            let request_id = Frame::decode(&frames.lock()[0]).expect("whole").id;
            let taken = Appended::Upto(Some(id(0)));
            outbox.complete(peer, request_id, Message::Appended(taken));
            answered.await
        };
        assert!(matches!(first, Some(Ok(Ok(Some(upto)))) if upto == id(0)), "{first:?}");
        let second = pipeline.next().await;
        assert!(matches!(second, Some(Err(RPCError::Network(_)))), "{second:?}");
        assert!(pipeline.next().await.is_none(), "openraft begins another stream");
    }
}
