//! An exchange whose response stays open, so that the node can push further work.

use std::time::Duration;

use quorate_types::AgentId;
use quorate_types::http::{Exchange, Exchanged, HEADER_PUSH_MS, PushEnd};
use quorate_types::tolerant::read_response;
use reqwest::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::response::{BodyTimeouts, OpenResponse};
use crate::http::sse::{Frame, Frames};

/// The work that one exchange brings. See [`Client::exchange_pushed`].
#[derive(Debug)]
pub struct PushedWork(Batches<Exchanged>);

impl PushedWork {
    /// The next work, or `None` once the response has ended or broken. Send the next exchange then,
    /// which also gets any lasting error. Cancellation safe.
    pub async fn next(&mut self) -> Option<Exchanged> {
        self.0.next().await
    }
}

/// The time from a response's first event to its last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenTime {
    pub(crate) at_node: Duration,
    pub(crate) at_worker: Duration,
}

#[derive(Debug)]
pub(crate) struct Batches<T> {
    first: Option<T>,
    /// `None` for a plain answer, and after the end.
    frames: Option<Frames>,
    started: Instant,
    time_max: Duration,
    /// Known once a stream has ended in order.
    pub(crate) open_time: Option<OpenTime>,
}

impl<T: DeserializeOwned> Batches<T> {
    /// Reads the first work, so that a response without any fails like any other request.
    async fn open(
        open: OpenResponse,
        timeouts: BodyTimeouts,
        time_max: Duration,
    ) -> Result<Self, ClientError> {
        let media_type = open.response.headers().get(CONTENT_TYPE);
        let is_stream =
            media_type.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"));
        let mut batches =
            Self { first: None, frames: None, started: Instant::now(), time_max, open_time: None };
        if !is_stream {
            batches.first = Some(open.read(timeouts).await?.json()?);
            return Ok(batches);
        }

        batches.frames = Some(Frames::of(open.response).unbounded());
        let Ok(Some(first)) = timeout(timeouts.total, batches.next_event()).await else {
            let what = "an event stream without work".to_owned();
            return Err(ClientError::Garbled { url: open.url.to_string(), what });
        };
        Ok(Self { first: Some(first), started: Instant::now(), ..batches })
    }

    pub(crate) async fn next(&mut self) -> Option<T> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }

        let work = timeout_at(self.started + self.time_max, self.next_event()).await.ok().flatten();
        if work.is_none() {
            self.frames = None;
        }
        work
    }

    /// Reads on after the last event, so that the connection can be used again.
    async fn next_event(&mut self) -> Option<T> {
        loop {
            let frame = self.frames.as_mut()?.next().await.ok()?;
            match frame.event.as_str() {
                "work" => return parse(&frame),
                "end" => {
                    let at_node = Duration::from_millis(parse::<PushEnd>(&frame)?.open_ms);
                    self.open_time = Some(OpenTime { at_node, at_worker: self.started.elapsed() });
                }
                "problem" => return None,
                _unknown => {}
            }
        }
    }
}

fn parse<T: DeserializeOwned>(frame: &Frame) -> Option<T> {
    read_response(|| serde_json::from_str(&frame.data)).ok()
}

impl Client {
    /// Like [`Self::exchange`], but after the first work the node pushes more for the time of
    /// `window`, which is at most 5 s. An older node sends only the first.
    pub async fn exchange_pushed(
        &self,
        agent: AgentId,
        exchange: &Exchange,
        window: Duration,
    ) -> Result<PushedWork, ClientError> {
        self.exchange_batches(agent, exchange, Some(window)).await.map(PushedWork)
    }

    /// Without a window, this is a plain poll.
    pub(crate) async fn exchange_batches<T: DeserializeOwned>(
        &self,
        agent: AgentId,
        exchange: &Exchange,
        window: Option<Duration>,
    ) -> Result<Batches<T>, ClientError> {
        let mut request = self.exchange_request(agent, exchange)?;
        if let Some(window) = window {
            request = request.header(HEADER_PUSH_MS, window.as_millis());
        }

        let time_max = window.unwrap_or_default().saturating_add(self.0.timeout);
        self.send_and_read(request, move |open, timeouts| Batches::open(open, timeouts, time_max))
            .await
    }
}
