//! The events of tasks and sessions: a worker publishes them, and readers follow them.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream;
use quorate_types::http::{EventInput, PublishEvents};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, EventQuery, Page, Publication, StreamId, Topic, op};
use quorate_types::session::SessionId;
use quorate_types::task_event::{EventsPublished, TaskEvent};
use quorate_types::{RequestError, TaskId};
use tokio::sync::OwnedSemaphorePermit;

use super::journal::spec_of;
use super::sessions::named;
use crate::server::access::ticket::TicketStream;
use crate::server::answer::Json;
use crate::server::sse::{EventData, Events, sse};
use crate::server::subscription::Subscription;
use crate::server::{ApiError, ApiResult, Closing, Input};

/// The time without a leader after which the stream ends, so that the client tries another node.
const OUTAGE_MS_MAX: u64 = 15_000;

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
    match SessionId::of(&spec_of(input, task).await?) {
        Some(session) => follow(input, StreamId::Session(session), Some(task), after).await,
        None => follow(input, StreamId::Task(task), None, after).await,
    }
}

pub(crate) async fn of_session(input: &Input) -> ApiResult<Events<TaskEvent>> {
    follow(input, StreamId::Session(named(input)?), None, input.after()?).await
}

async fn follow(
    input: &Input,
    stream: StreamId,
    turn: Option<TaskId>,
    after: Option<u64>,
) -> ApiResult<Events<TaskEvent>> {
    let after = after.unwrap_or(0);
    let waits = input.params.flag("follow")?.unwrap_or(true);
    let permit = input.api.stream_permit()?;
    let ticket = input.access.ticket().map(|claims| input.api.ticket_streams.open(&claims.session));

    let query = EventQuery { stream, turn, after, waits, consistency: Consistency::Linearizable };
    let mut follower = Follower {
        pages: Subscription::new(Arc::clone(&input.api), Topic::Events(query), input.deadline()),
        unsent: VecDeque::new(),
        has_last_page: false,
        // A reader that does not follow would take the end of the stream for its head.
        closing: waits.then(|| input.api.closing()),
        ticket: ticket.transpose()?,
        _permit: permit,
    };

    // The first page precedes the response, so that a bad offset gets its status.
    let first = follower.pages.next().await.map_err(explained)?;
    follower.take(first);
    follower.pages.set_deadline(OUTAGE_MS_MAX);

    Ok(sse(stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        let event = follower.next().await.transpose()?;
        let goes_on = event.is_ok();
        let item = event.map(|event| (Some(event.offset.to_string()), event)).map_err(explained);
        Some((item, goes_on.then_some(follower)))
    })))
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
    closing: Option<Closing>,
    /// Present if the reader has a ticket.
    ticket: Option<TicketStream>,
    _permit: OwnedSemaphorePermit,
}

impl Follower {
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
            let page = match &mut self.closing {
                Some(closing) => tokio::select! {
                    page = self.pages.next() => page?,
                    () = closing.wait() => return Ok(None),
                },
                None => self.pages.next().await?,
            };
            self.take(page);
        }
        Ok(self.unsent.pop_front())
    }
}
