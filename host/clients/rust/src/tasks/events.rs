//! Following the events of a task or a session.

use quorate_types::TaskId;
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::HttpRequest;

/// Decodes the value of a [`TaskEvent`].
pub trait EventJson {
    /// The emitted value, parsed as JSON. Only an event of the kind `data` has one.
    fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error>;
}

impl EventJson for TaskEvent {
    fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(self.bytes())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Task,
    Session,
}

/// The events of a task or a session. The stream reconnects by itself, and resumes after the last
/// event that it delivered.
#[derive(Debug)]
pub struct TaskEventStream {
    reader: ReconnectingReader,
    request: HttpRequest,
    source: Source,
    after: u64,
    follow: bool,
    ended: bool,
}

impl Client {
    /// Reads a task's events after the offset `after`, or from the oldest with 0. With `follow`, the
    /// stream goes on until the task ends. An expired offset is a `Compacted` error.
    pub async fn task_events(
        &self,
        id: TaskId,
        after: u64,
        follow: bool,
    ) -> Result<TaskEventStream, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "events"]);
        TaskEventStream::open(self, request, Source::Task, after, follow).await
    }
}

impl TaskEventStream {
    pub(super) async fn open(
        client: &Client,
        request: HttpRequest,
        source: Source,
        after: u64,
        follow: bool,
    ) -> Result<Self, ClientError> {
        let request = request.query("follow", follow);
        let reader =
            ReconnectingReader::open(client, request.clone().query("after", after)).await?;
        Ok(Self { reader, request, source, after, follow, ended: false })
    }

    /// The next event. Returns `None` after an error, after the `end` in a task's own stream, and
    /// after the latest event if the stream does not follow. Cancellation safe.
    pub async fn next(&mut self) -> Option<Result<TaskEvent, ClientError>> {
        if self.ended {
            return None;
        }

        let next = self.advance().await.transpose();
        self.ended = match &next {
            Some(Ok(event)) => self.source == Source::Task && event.kind == TaskEventKind::End,
            Some(Err(_)) | None => true,
        };
        next
    }

    async fn advance(&mut self) -> Result<Option<TaskEvent>, ClientError> {
        loop {
            let resume = || self.request.clone().query("after", self.after);
            let Some(frame) = self.reader.next_or_end(resume, !self.follow).await? else {
                return Ok(None);
            };

            let event: TaskEvent = self.reader.json(&frame)?;
            self.after = event.offset;
            if event.kind != TaskEventKind::Unknown {
                return Ok(Some(event));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::RequestError;
    use quorate_types::problem::Problem;
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::ClientOptions;

    #[tokio::test]
    async fn read_resumes_after_a_cut_and_an_outage_and_ends_with_a_whole_response() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = listener.local_addr().expect("bound").to_string();
        let client = Client::new(ClientOptions::new([url], None)).expect("valid");

        let event = |offset: u64, kind: &str| {
            format!("event: {kind}\ndata: {}\n\n", json!({ "offset": offset, "kind": kind }))
        };
        let outage = json!(Problem::from(RequestError::Unavailable("no leader".to_owned())));
        let responses = [
            (0, event(1, "data") + &event(2, "novel"), 1),
            (2, event(3, "data") + &format!("event: problem\ndata: {outage}\n\n"), 0),
            (3, event(4, "data"), 0),
        ];
        let serve = async {
            for (after, body, missing_bytes) in responses {
                let (mut stream, _peer) = listener.accept().await.expect("a connection");
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    assert_ne!(stream.read_buf(&mut head).await.expect("a request"), 0);
                }
                assert!(String::from_utf8_lossy(&head).contains(&format!("after={after} ")));

                let response = format!(
                    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close\r\n\
                     content-length: {}\r\n\r\n{body}",
                    body.len() + missing_bytes
                );
                stream.write_all(response.as_bytes()).await.expect("written");
            }
        };
        let read = async {
            let mut events = client.task_events(TaskId::new(0, 1), 0, false).await.expect("open");
            for offset in [1, 3, 4] {
                assert_eq!(events.next().await.expect("an event").expect("valid").offset, offset);
            }
            assert!(events.next().await.is_none());
        };
        tokio::join!(serve, read);
    }
}
