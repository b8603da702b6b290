//! Follows a topic through changes of its leader. The kernel ends a subscription at any failure, and
//! this opens the next one at the reader's position.

use std::time::Duration;

use quorate_types::feature_level::FEATURE_LEVEL_STREAMS;
use quorate_types::service::{Consistency, EventQuery, Page, Source, Topic, op};
use quorate_types::time::micros;
use quorate_types::{Reply, RequestError};
use tokio::time::{Instant, sleep};

use crate::server::Shared;

const REOPEN_PAUSE: Duration = Duration::from_millis(20);
/// An older leader holds a poll for three seconds at most.
const POLL_DEADLINE_MS: u64 = 5_000;
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(25);

enum State {
    Closed,
    Open(Box<dyn Source<Result<Page, RequestError>>>),
    /// The cluster has older nodes, which cannot push.
    Polling,
}

pub(crate) struct Subscription {
    api: Shared,
    /// Has the position after the last page.
    topic: Topic,
    state: State,
    /// The time for which a leader is sought.
    timeout: Duration,
}

impl Subscription {
    pub(crate) const fn new(api: Shared, topic: Topic, deadline_ms: u64) -> Self {
        Self { api, topic, state: State::Closed, timeout: Duration::from_millis(deadline_ms) }
    }

    pub(crate) const fn set_deadline(&mut self, deadline_ms: u64) {
        self.timeout = Duration::from_millis(deadline_ms);
    }

    pub(crate) const fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Waits for the next page. Dropping the future loses nothing, and neither does an error.
    pub(crate) async fn next(&mut self) -> Result<Page, RequestError> {
        let mut give_up_at = None;
        loop {
            let received = match &mut self.state {
                State::Open(pages) => pages.next().await.unwrap_or_else(|| Err(ended())),
                State::Polling => self.poll().await,
                State::Closed => {
                    let now = Instant::now();
                    let until = *give_up_at.get_or_insert(now + self.timeout);
                    self.open(until.saturating_duration_since(now)).await
                }
            };

            let error = match received {
                Ok(page) => {
                    self.topic.advance(&page);
                    return Ok(page);
                }
                Err(error) => error,
            };
            self.state = State::Closed;

            let has_time = give_up_at.is_none_or(|until| Instant::now() + REOPEN_PAUSE < until);
            if !has_time || !matches!(error, RequestError::Unavailable(_)) {
                return Err(error);
            }
            sleep(REOPEN_PAUSE).await;
        }
    }

    async fn open(&mut self, timeout: Duration) -> Result<Page, RequestError> {
        let deadline_ms = (micros(timeout) / 1_000).max(1);
        if self.api.node.feature_level() < FEATURE_LEVEL_STREAMS {
            return self.start_polling(deadline_ms).await;
        }

        self.state = State::Open(self.api.node.subscribe(self.topic.clone(), deadline_ms));
        let State::Open(pages) = &mut self.state else { unreachable!("just opened") };
        pages.next().await.unwrap_or_else(|| Err(ended()))
    }
}

fn ended() -> RequestError {
    RequestError::Unavailable("the subscription has ended".to_owned())
}

/// Adapter for older nodes. Below feature level 27, each page takes a request.
impl Subscription {
    async fn start_polling(&mut self, deadline_ms: u64) -> Result<Page, RequestError> {
        let Topic::Events(query) = &self.topic else {
            self.state = State::Polling;
            return self.poll().await;
        };

        let read = op::task_events(EventQuery { waits: false, ..query.clone() });
        let events = self.api.request_raw(read, deadline_ms).await?;
        if query.waits {
            self.state = State::Polling;
        }
        Ok(Page::Events(events))
    }

    async fn poll(&mut self) -> Result<Page, RequestError> {
        let mut topic = self.topic.clone();
        match &mut topic {
            Topic::Events(query) => query.consistency = Consistency::Stale,
            Topic::Output(..) => {}
            Topic::Queued { .. } => unreachable!("the route has checked the feature level"),
            // The reader checks again, and may find that the moment has not come.
            Topic::Signal { .. } => {
                sleep(SIGNAL_POLL_INTERVAL).await;
                return Ok(Page::Signal);
            }
        }

        while self.api.node.feature_level() < FEATURE_LEVEL_STREAMS {
            let reply = self.api.request_raw(op::untyped(topic.read()), POLL_DEADLINE_MS).await;
            // A deposed leader may not know the offset. The first read that follows is linearizable.
            let reply = reply.map_err(|error| RequestError::Unavailable(error.to_string()))?;

            match (reply, &topic) {
                (Reply::TaskEvents(events), _) if events.is_empty() => {}
                (Reply::TaskEvents(events), _) => return Ok(Page::Events(events)),
                (Reply::Output(None), _) => {}
                (Reply::Output(Some((attempt, part))), Topic::Output(_task, position))
                    if attempt >= position.attempt =>
                {
                    return Ok(Page::Output(attempt, part));
                }
                _ => return Err(op::unexpected_reply()),
            }
        }
        Err(ended())
    }
}
