//! The events of tasks and sessions: a worker publishes them, and readers follow them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use quorate_types::http::{EventInput, PublishEvents};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, EventQuery, Page, Publication, StreamId, Topic, op};
use quorate_types::session::SessionId;
use quorate_types::task_event::{EventsPublished, TaskEvent};
use quorate_types::ticket::TicketVerb;
use quorate_types::{RequestError, TaskId};
use tokio::sync::OwnedSemaphorePermit;

use super::journal::spec_of;
use super::lost_packs::LostPackWatch;
use super::queued::{Notice, QueuedTurns, SessionEvent};
use super::sessions::named;
use crate::server::access::ticket::{self, TicketStream};
use crate::server::answer::Json;
use crate::server::sse::{EventData, Events, sse};
use crate::server::subscription::Subscription;
use crate::server::{ApiError, ApiResult, Closing, Input, Shared};

/// The time without a leader after which the stream ends, so that the client tries another node.
const OUTAGE_MS_MAX: u64 = 15_000;
/// Below the 50 ended turns that a session shows, of which one marks the start.
const LAST_TURNS_MAX: u64 = 40;

impl EventData for TaskEvent {
    const NAMES: &'static [&'static str] = &[];

    fn name(&self) -> &'static str {
        self.kind.name()
    }
}

pub(crate) async fn publish(
    input: &Input,
    body: PublishEvents,
) -> ApiResult<Json<EventsPublished>> {
    publish_for(input, input.id()?, body).await.map(Json)
}

pub(crate) async fn publish_for(
    input: &Input,
    task: TaskId,
    body: PublishEvents,
) -> ApiResult<EventsPublished> {
    let PublishEvents { token, events, drops } = body;
    let events = EventInput::into_events(events)?;
    input.request(op::publish_events(Publication { task, token, events, drops })).await
}

pub(crate) async fn of_task(input: &Input) -> ApiResult<Events<TaskEvent>> {
    let task = input.id()?;
    let after = input.after()?;
    let session = SessionId::of(&spec_of(input, task).await?);
    let turn = session.is_some().then_some(task);
    let stream = session.map_or(StreamId::Task(task), StreamId::Session);

    let follower = Follower::open(input, stream, turn, after.unwrap_or(0)).await?;
    Ok(sse(
        until_error(follower.into_stream()).map_ok(|event| (Some(event.offset.to_string()), event))
    ))
}

pub(crate) async fn of_session(input: &Input) -> ApiResult<Events<SessionEvent>> {
    let session = named(input)?;
    let last_turns = input.params.one::<u64>("last_turns")?;
    let wants_queued = input.params.flag("queued")?.unwrap_or(false);

    // The application's server may send messages that the holder of a ticket must not see.
    if wants_queued
        && let Some(claims) = input.access.ticket()
        && !claims.allow.contains(&TicketVerb::Queued)
    {
        return Err(ticket::refuses("`queued=true`, which needs the permission `queued`").into());
    }

    // The request's own position wins, because a reader repeats its query when it reconnects.
    let (after, start) = match (input.after()?, last_turns) {
        (None, Some(count)) => {
            let offset = start_of_last_turns(input, &session, count).await?;
            // A reader that reconnects before the first event would otherwise get later turns.
            (offset, Some(Ok(SessionEvent::Notice(Notice::Start { offset }))))
        }
        (after, _) => (after.unwrap_or(0), None),
    };
    let follower = Follower::open(input, StreamId::Session(session.clone()), None, after).await?;
    let waits = follower.closing.is_some();
    let mut events = follower.into_stream().map_ok(SessionEvent::Event).boxed();

    if wants_queued {
        let mut queued = QueuedTurns::new(input, session, OUTAGE_MS_MAX);
        let first = stream::iter([Ok(queued.next().await?)]);
        events = first.chain(if waits { queued.merge_with(events) } else { events }).boxed();
    }
    Ok(sse(until_error(stream::iter(start).chain(events)).map_ok(|event| (event.id(), event))))
}

/// The offset after which the events of the last `count` ended turns follow.
async fn start_of_last_turns(input: &Input, session: &SessionId, count: u64) -> ApiResult<u64> {
    if count > LAST_TURNS_MAX {
        let detail = format!("`last_turns` is {count}; the limit is {LAST_TURNS_MAX}");
        return Err(ApiError::invalid(detail, "read more turns with after=0"));
    }

    let read = op::session(session.clone(), Consistency::Linearizable);
    let turns = match input.api.request_raw(read, input.deadline()).await {
        Err(RequestError::NotFound(_)) => return Ok(0),
        session => session?.turns,
    };

    // A retried turn has several ends, or has one and is unfinished again. Only its last entry counts.
    let latest = turns.chunk_by(|one, next| one.task == next.task).filter_map(<[_]>::last);
    let mut ends = latest.rev().filter_map(|turn| turn.offset);
    Ok(ends.nth(usize::try_from(count).unwrap_or(usize::MAX)).unwrap_or(0))
}

/// Ends a stream after its first error, without waiting for a further item.
fn until_error<T: Send>(
    items: impl Stream<Item = Result<T, RequestError>> + Send + 'static,
) -> impl Stream<Item = ApiResult<T>> + Send {
    stream::unfold(Some(Box::pin(items)), |items| async move {
        let mut items = items?;
        let item = items.next().await?;
        let goes_on = item.is_ok();
        Some((item.map_err(explained), goes_on.then_some(items)))
    })
}

fn explained(error: RequestError) -> ApiError {
    let RequestError::Compacted(offset) = error else { return error.into() };
    let detail = format!("{offset} has expired, or is not from this stream");
    let next = "forget the events that you have, and read again with after=0";
    Problem::new(ProblemKind::Compacted, detail, next).into()
}

struct Follower {
    pages: Subscription,
    unsent: VecDeque<TaskEvent>,
    has_last_page: bool,
    api: Shared,
    /// The one turn that is followed, if any.
    turns: BTreeSet<TaskId>,
    closing: Option<Closing>,
    /// Present if the reader has a ticket.
    ticket: Option<TicketStream>,
    _permit: OwnedSemaphorePermit,
}

impl Follower {
    async fn open(
        input: &Input,
        stream: StreamId,
        turn: Option<TaskId>,
        after: u64,
    ) -> ApiResult<Self> {
        let waits = input.params.flag("follow")?.unwrap_or(true);
        let permit = input.api.stream_permit()?;
        let ticket =
            input.access.ticket().map(|claims| input.api.ticket_streams.open(&claims.session));

        let query =
            EventQuery { stream, turn, after, waits, consistency: Consistency::Linearizable };
        let mut follower = Self {
            pages: Subscription::new(
                Arc::clone(&input.api),
                Topic::Events(query),
                input.deadline(),
            ),
            unsent: VecDeque::new(),
            has_last_page: false,
            api: Arc::clone(&input.api),
            turns: turn.into_iter().collect(),
            // A reader that does not follow would take the end of the stream for its head.
            closing: waits.then(|| input.api.closing()),
            ticket: ticket.transpose()?,
            _permit: permit,
        };

        // The first page precedes the response, so that a bad offset gets its status.
        let first = follower.pages.next().await.map_err(explained)?;
        follower.take(first);
        follower.pages.set_deadline(OUTAGE_MS_MAX);
        Ok(follower)
    }

    fn into_stream(self) -> impl Stream<Item = Result<TaskEvent, RequestError>> + Send {
        stream::unfold(self, |mut follower| async move {
            let event = follower.next().await.transpose()?;
            Some((event, follower))
        })
    }

    fn take(&mut self, page: Page) {
        self.has_last_page = self.pages.topic().ends_with(&page);
        if let Page::Events(events) = page {
            self.unsent = events.into();
        }

        // An error's text is meant for the application's developers, and may quote anything.
        if self.ticket.is_some() {
            self.unsent.iter_mut().for_each(|event| event.error = None);
        }
    }

    /// Returns the next event. `None` ends the stream, after the last page or at shutdown.
    async fn next(&mut self) -> Result<Option<TaskEvent>, RequestError> {
        while self.unsent.is_empty() && !self.has_last_page {
            let mut lost_packs = LostPackWatch::new();
            let page = match &mut self.closing {
                Some(closing) => tokio::select! {
                    page = self.pages.next() => page?,
                    (_turn, error) = lost_packs.next(&*self.api.node, &self.turns),
                        if !self.turns.is_empty() => return Err(error),
                    () = closing.wait() => return Ok(None),
                },
                None => self.pages.next().await?,
            };
            self.take(page);
        }
        Ok(self.unsent.pop_front())
    }
}
