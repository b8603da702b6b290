//! Publishes an attempt's events and drops, one request at a time.
//!
//! The leader holds them only in memory until a write stores them. So the publisher sends them again
//! if an answer shows that a new leader lacks them.

use std::task::Poll;
use std::time::Duration;

use quorate_types::http::PublishEvents;
use quorate_types::task_event::EventsPublished;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{TaskId, Time, Token};

use super::Events;
use crate::context::Cx;
use crate::net::{Fault, Retry, Ticket};
use crate::pacing::Pacer;

/// An event that a write takes within this time is never published.
const PUBLISH_DELAY: Duration = Duration::from_millis(5);
/// The longest time between publications, whose answers reveal a new leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which the leader may lack an event before it is sent again. A write may have it.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

pub(in crate::run) struct Publisher {
    task: TaskId,
    token: Token,
    /// The number of the first item that has not been sent.
    cursor: u32,
    /// The request in flight, and whether it has all items.
    sent: Option<(Ticket, bool)>,
    /// The time since which the leader has lacked an item that was sent.
    gap_since: Option<Time>,
    /// The time at which to publish, even without a new item.
    probe_at: Option<Time>,
    pacer: Pacer,
}

impl Publisher {
    pub(in crate::run) fn new(task: TaskId, token: Token) -> Self {
        let pacer = Pacer::default();
        Self { task, token, cursor: 1, sent: None, gap_since: None, probe_at: None, pacer }
    }

    /// A refusal does not end the attempt, whose task may just have suspended. If the cluster takes
    /// no events, it refuses their write too.
    pub(in crate::run) fn receive(&mut self, cx: &mut Cx<'_>, events: &mut Events) {
        let Some((ticket, is_all)) = self.sent else { return };
        let Poll::Ready(answer) = cx.answer(ticket) else { return };
        self.sent = None;

        match answer {
            Ok(WorkAnswer::Published(published)) => {
                self.on_published(cx.now, events, published, is_all)
            }
            other => {
                let fault = other.err().unwrap_or_else(Fault::unexpected);
                events.refusal = Some(fault.failure("cannot publish events"));
            }
        }
    }

    fn on_published(
        &mut self,
        now: Time,
        events: &mut Events,
        answer: EventsPublished,
        is_all: bool,
    ) {
        events.buffer.on_stored_outside_steps(answer.stored_outside_steps);

        // Until all is sent, the drop that closes a gap may still lie ahead.
        if answer.next >= self.cursor {
            self.gap_since = None;
        } else if is_all && now.since(*self.gap_since.get_or_insert(now)) >= REPEAT_AFTER {
            self.gap_since = None;
            self.cursor = answer.next;
        }
    }

    pub(in crate::run) fn send(&mut self, cx: &mut Cx<'_>, events: &Events) {
        if self.sent.is_some() || events.refusal.is_some() || !self.is_due(cx, events) {
            return;
        }

        let mut body = PublishEvents { token: self.token, events: Vec::new(), drops: Vec::new() };
        let is_all = events.buffer.fill(&mut body, &mut self.cursor);
        if !is_all {
            // The rest of a large backlog does not wait for a tick.
            self.pacer = Pacer::default();
        } else if !body.events.is_empty() {
            self.pacer.on_sent(cx.now);
        }

        self.probe_at = None;
        self.sent = Some((cx.send(WorkRequest::Publish(self.task, body), Retry::ALWAYS), is_all));
    }

    /// Waits for a new item, or for a pause while earlier ones are not stored.
    fn is_due(&mut self, cx: &mut Cx<'_>, events: &Events) -> bool {
        let buffer = &events.buffer;
        if buffer.needs_count() {
            return true;
        }
        if !buffer.has_items_from(1) {
            self.probe_at = None;
            self.pacer.on_idle();
            return false;
        }

        let pause = if self.gap_since.is_some() { REPEAT_AFTER } else { PROBE_INTERVAL };
        let probe_at = *self.probe_at.get_or_insert(cx.now + pause);
        let has_reason = buffer.has_items_from(self.cursor) || cx.is_due(probe_at);
        has_reason && self.pacer.is_due(cx, PUBLISH_DELAY)
    }
}
