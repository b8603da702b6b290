//! Pushes work to an external worker, over the response of its exchange.
//!
//! From the first work on, this node polls on the worker's behalf and sends each answer as an event.
//! The worker's slots are its credits, which results and replies return through any request.
//!
//! The response ends after a short window. The worker's next exchange then shows that it is alive,
//! and lists what it holds, so a stream needs no acknowledgements and no recovery of its own.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use quorate_types::AgentId;
use quorate_types::http::{Exchange, HEADER_PUSH_MS, PUSH_MS_MAX, PushEnd, Receipt};
use quorate_types::time::micros;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, PolledWork, WorkPoll};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use super::poll::take_work;
use crate::server::access::Access;
use crate::server::sse::{EventData, Events, sse};
use crate::server::wire::{ExchangedBody, Shape, WorkBody};
use crate::server::{ApiError, ApiResult, Input, Shared, headers};

/// Broadcasts without replies take no slot. A response ends once it has carried this many, so that
/// a slow worker can leave the rest in its bounded mailbox.
const MESSAGES_MAX: usize = 256;
/// A worker with this many calls is busy, so its next calls wait a moment for each other. Otherwise
/// each would cost an event and a reply of its own, where a worker that polls gets them in batches.
const BUSY_CALLS: usize = 4;
const BATCH_WAIT: Duration = Duration::from_millis(1);

/// An event of pushed work.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum PushEvent {
    Work(ExchangedBody),
    End(PushEnd),
}

impl EventData for PushEvent {
    const NAMES: &'static [&'static str] = &["work", "end"];

    fn name(&self) -> &'static str {
        match self {
            Self::Work(_) => "work",
            Self::End(_) => "end",
        }
    }
}

pub(super) struct Push {
    api: Shared,
    access: Access,
    shape: Shape,
    deadline_ms: u64,
    window: Duration,
    /// The next poll. It lists no leases, because only the worker knows which ones have arrived.
    poll: WorkPoll,
    messages: usize,
}

impl Push {
    /// Returns `None` for a plain poll. A worker with lower limits than its slots has no standing
    /// credits, because the node cannot tell when those limits change.
    pub(super) fn requested(
        input: &Input,
        agent: AgentId,
        exchange: &Exchange,
    ) -> ApiResult<Option<Self>> {
        let window = headers::one(&input.parts.headers, HEADER_PUSH_MS, parse_window)?;
        let is_limited = exchange.max_leases.or(exchange.max_calls).is_some();

        Ok(window.filter(|_window| !is_limited).map(|window| Self {
            api: Arc::clone(&input.api),
            access: input.access.clone(),
            shape: input.shape,
            deadline_ms: input.deadline(),
            window,
            poll: WorkPoll {
                running: exchange.running.clone(),
                is_standing: true,
                ..WorkPoll::new(agent, exchange.incarnation, exchange.max, 0)
            },
            messages: 0,
        }))
    }

    /// Opens the response with the answer to the exchange itself.
    pub(super) fn start(
        mut self,
        results: Vec<Receipt>,
        replies: Vec<Receipt>,
        work: PolledWork,
    ) -> Events<PushEvent> {
        let started = Instant::now();
        let first = PushEvent::Work(ExchangedBody::new(results, replies, self.deliver(work)));

        let rest = stream::unfold(Some(self), move |push| async move {
            let mut push = push?;
            let event = push.next(started).await;
            let goes_on = matches!(event, Ok(PushEvent::Work(_)));
            Some((event, goes_on.then_some(push)))
        });
        let events = stream::iter([Ok(first)]).chain(rest);
        sse(events.map(|event| event.map(|data| (None, data)))).in_progress()
    }

    async fn next(&mut self, started: Instant) -> ApiResult<PushEvent> {
        if self.poll.running.len() >= BUSY_CALLS {
            tokio::time::sleep(BATCH_WAIT).await;
        }

        let wait_ms = micros(self.window.saturating_sub(started.elapsed())) / 1000;
        if wait_ms > 0 && self.messages < MESSAGES_MAX {
            let poll = WorkPoll { wait_ms, ..self.poll.clone() };
            let work = take_work(&self.api, &self.access, poll, self.deadline_ms).await?;
            if work != PolledWork::default() {
                let work = self.deliver(work);
                return Ok(PushEvent::Work(ExchangedBody::new(Vec::new(), Vec::new(), work)));
            }
        }

        self.access.check_valid(&self.api)?;
        Ok(PushEvent::End(PushEnd::new(micros(started.elapsed()) / 1000)))
    }

    /// Updates the next poll as the worker would.
    fn deliver(&mut self, work: PolledWork) -> WorkBody {
        let running = &mut self.poll.running;
        running.retain(|id| !work.cancelled.contains(id));
        running.extend(work.calls.iter().filter(|call| call.reply).map(|call| call.id));
        running.truncate(EXCHANGE_ITEMS_MAX);

        self.messages += work.calls.iter().filter(|call| !call.reply).count();
        WorkBody::new(work, self.shape, &self.api)
    }
}

fn parse_window(text: &str) -> ApiResult<Duration> {
    let window_ms = text.parse().ok().filter(|ms| (1..=PUSH_MS_MAX).contains(ms));
    window_ms.map(Duration::from_millis).ok_or_else(|| {
        ApiError::invalid(
            format!("invalid {HEADER_PUSH_MS} header `{text}`"),
            format!("set it to 1 to {PUSH_MS_MAX} ms, or omit it"),
        )
    })
}
