//! Adapter for older nodes. Below feature level 27, a reader polls: each of its requests waits for
//! one page. Such a request is a subscriber that ends with that page, or after a short wait.

use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::service::{Page, Topic};
use quorate_types::{Reply, RequestError, Time};

use super::subscribers::{Recipient, Subscribers};
use crate::context::Ctx;
use crate::message::PendingId;

/// The time after which a poll ends without a page. It is less than the sender's deadline.
pub(super) const fn wait_of(topic: &Topic) -> Duration {
    Duration::from_secs(if matches!(topic, Topic::Events(_)) { 3 } else { 1 })
}

#[derive(Debug, Default)]
pub(super) struct Polls(Deadlines<PendingId>);

impl Polls {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.0.earliest()
    }

    pub(super) fn add(&mut self, id: PendingId, until: Time) {
        self.0.set(id, until);
    }

    pub(super) fn remove(&mut self, id: PendingId) {
        self.0.cancel(id);
    }

    pub(super) fn answer(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        page: Result<Page, RequestError>,
    ) {
        self.remove(id);
        match page {
            Ok(Page::Events(events)) => cx.reply(id, Reply::TaskEvents(events)),
            Ok(Page::Output(attempt, part)) => cx.reply(id, Reply::Output(Some((attempt, part)))),
            Ok(Page::Signal | Page::Queued(_)) => unreachable!("no request polls for this topic"),
            Err(error) => cx.reject(id, error),
        }
    }

    pub(super) fn expire(&mut self, cx: &mut Ctx<'_>, subscribers: &mut Subscribers) {
        while let Some(id) = self.0.pop_expired(cx.now.mono) {
            let is_loading = subscribers.is_loading(Recipient::Request(id));
            match subscribers.remove(Recipient::Request(id)) {
                // An empty page would say that the stream has no further events.
                Some(_) if is_loading => {
                    cx.reject(
                        id,
                        RequestError::Unavailable("the events are being read".to_owned()),
                    );
                }
                Some(Topic::Events(_)) => cx.reply(id, Reply::TaskEvents(Vec::new())),
                Some(Topic::Output(..) | Topic::Signal { .. } | Topic::Queued { .. }) => {
                    cx.reply(id, Reply::Output(None))
                }
                None => {}
            }
        }
    }
}
