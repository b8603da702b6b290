//! A minimal external worker that echoes calls. It has them pushed, or polls for them.

use std::convert::Infallible;
use std::fmt::Write as _;

use anyhow::Context as _;
use bytes::{Buf as _, BytesMut};
use quorate_types::http::Registered;
use serde::Deserialize;

use super::Http;
use crate::socket::first_line;

/// As in the client libraries.
const PUSH_HEADER: &str = "quorate-push-ms: 500\r\n";

pub(super) struct Responder {
    pub(super) polling: Http,
    pub(super) reporting: Http,
    pub(super) agent: Registered,
    pub(super) slots: u32,
    pub(super) wants_push: bool,
}

#[derive(Deserialize)]
struct Work<'a> {
    /// The event that ends a response has none.
    #[serde(default, borrow)]
    calls: Vec<Call<'a>>,
}

#[derive(Deserialize)]
struct Call<'a> {
    id: &'a str,
    input: Input<'a>,
}

#[derive(Deserialize)]
struct Input<'a> {
    text: &'a str,
}

/// The items of a JSON list of replies.
#[derive(Default)]
struct Replies(String);

impl Replies {
    fn echo(&mut self, work: &[u8]) -> anyhow::Result<()> {
        for Call { id, input } in serde_json::from_slice::<Work<'_>>(work)?.calls {
            let comma = if self.0.is_empty() { "" } else { "," };
            write!(self.0, r#"{comma}{{"id":"{id}","result":"{}"}}"#, input.text)?;
        }
        Ok(())
    }
}

impl Responder {
    pub(super) async fn run(mut self) -> anyhow::Result<Infallible> {
        let path = format!("/v1/agents/{}/exchange", self.agent.id);
        let header = if self.wants_push { PUSH_HEADER } else { "" };
        let mut replies = Replies::default();
        loop {
            let poll = self.exchange(std::mem::take(&mut replies), self.slots);
            let body = self.polling.post(&path, header, &poll).await?.success()?;
            // A stream has no length, so its body is still unread.
            if body.is_empty() {
                self.answer_stream(&path).await?;
            } else {
                replies.echo(&body)?;
            }
        }
    }

    fn exchange(&self, Replies(replies): Replies, max: u32) -> String {
        let incarnation = self.agent.incarnation.0;
        format!(
            r#"{{"incarnation":{incarnation},"max":{max},"wait_ms":3000,"replies":[{replies}]}}"#
        )
    }

    /// Answers all calls that have arrived with one request, until the stream ends.
    async fn answer_stream(&mut self, path: &str) -> anyhow::Result<()> {
        loop {
            let mut replies = Replies::default();
            let mut has_ended = false;
            while let Some(chunk) = take_chunk(&mut self.polling.socket.input) {
                has_ended = chunk.is_empty();
                let events = str::from_utf8(&chunk).context("a chunk holds whole events")?;
                for data in events.lines().filter_map(|line| line.strip_prefix("data: ")) {
                    replies.echo(data.as_bytes())?;
                }
            }

            if !replies.0.is_empty() {
                let report = self.exchange(replies, 0);
                self.reporting.post(path, "", &report).await?.success()?;
            }
            if has_ended {
                return Ok(());
            }
            self.polling.socket.exchange().await?;
        }
    }
}

/// Removes a chunk of a response from the input if it is complete.
fn take_chunk(input: &mut BytesMut) -> Option<BytesMut> {
    let line = first_line(input)?;
    let start = line.len() + 2;
    let end = start + usize::from_str_radix(str::from_utf8(line).ok()?, 16).ok()?;
    if input.len() < end + 2 {
        return None;
    }

    let chunk = input.split_to(end).split_off(start);
    input.advance(2);
    Some(chunk)
}
