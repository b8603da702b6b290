//! Follows a topic through changes of its leader. The kernel ends a subscription at any failure, and
//! this opens the next one at the reader's position.

use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::service::{Page, Source, Topic};
use quorate_types::time::micros;
use tokio::time::{Instant, sleep};

use crate::server::Shared;

const REOPEN_PAUSE: Duration = Duration::from_millis(20);

type Pages = Box<dyn Source<Result<Page, RequestError>>>;

pub(crate) struct Subscription {
    api: Shared,
    /// Has the position after the last page.
    topic: Topic,
    /// `None` until the first read, and after an error.
    pages: Option<Pages>,
    /// The time for which a leader is sought.
    timeout: Duration,
}

impl Subscription {
    pub(crate) const fn new(api: Shared, topic: Topic, deadline_ms: u64) -> Self {
        Self { api, topic, pages: None, timeout: Duration::from_millis(deadline_ms) }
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
            let pages = self.pages.get_or_insert_with(|| {
                let now = Instant::now();
                let until = *give_up_at.get_or_insert(now + self.timeout);
                let deadline_ms = (micros(until.saturating_duration_since(now)) / 1_000).max(1);
                self.api.node.subscribe(answered_at_once(&self.topic), deadline_ms)
            });
            let received = pages.next().await.unwrap_or_else(|| Err(ended()));

            let error = match received {
                // The page shows only that a leader was found, so the next outage gets its full time.
                Ok(page) if is_known(&self.topic, &page) => {
                    give_up_at = None;
                    continue;
                }
                Ok(page) => {
                    self.topic.advance(&page);
                    return Ok(page);
                }
                Err(error) => error,
            };
            self.pages = None;

            let has_time = give_up_at.is_none_or(|until| Instant::now() + REOPEN_PAUSE < until);
            if !has_time || !matches!(error, RequestError::Unavailable(_)) {
                return Err(error);
            }
            sleep(REOPEN_PAUSE).await;
        }
    }
}

/// The topic in a form that gets a first page even if nothing has changed. Without one, an idle
/// subscription could not be told from one that still seeks its leader.
fn answered_at_once(topic: &Topic) -> Topic {
    match topic {
        Topic::Queued { session, .. } => Topic::Queued { session: session.clone(), known: None },
        // Events always get a first page, the reader of output retries for ever, and the wait of a
        // signal ends before its deadline.
        Topic::Events(_) | Topic::Output(..) | Topic::Signal { .. } => topic.clone(),
    }
}

/// Whether the reader has had the content of this page.
fn is_known(topic: &Topic, page: &Page) -> bool {
    let (Topic::Queued { known: Some(known), .. }, Page::Queued(turns)) = (topic, page) else {
        return false;
    };
    turns.iter().map(|turn| &turn.task).eq(known)
}

fn ended() -> RequestError {
    RequestError::Unavailable("the subscription has ended".to_owned())
}
