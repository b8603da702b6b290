//! Following a task's output while it runs.

use bytes::Bytes;
use quorate_types::http::{OutputChunk, TaskResponse};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::view::TaskView;
use quorate_types::{Payload, TaskId};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::HttpRequest;

/// An item of [`TaskOutput`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutputEvent {
    /// The next bytes of an attempt's output.
    Chunk {
        /// The attempt, from 1.
        attempt: u32,
        /// The number of the attempt's bytes before `data`. After earlier output, 0 means that a new
        /// attempt has started over, which only a reader [with restarts](TaskOutput::with_restarts)
        /// sees.
        offset: u64,
        /// The bytes.
        data: Bytes,
    },
    /// The task in its final state. If it completed, the chunks since offset 0 are its result.
    End(Box<TaskView>),
}

/// A task's output, and then its final state. The stream reconnects by itself, and resumes after the
/// last byte that it delivered.
#[derive(Debug)]
pub struct TaskOutput {
    reader: ReconnectingReader,
    id: TaskId,
    position: Option<Position>,
    handles_restarts: bool,
    ended: bool,
}

/// The end of the last chunk.
#[derive(Clone, Copy, Debug)]
struct Position {
    attempt: u32,
    offset: u64,
}

impl Client {
    /// Follows a task's output. A task that has completed, or that streams nothing, gives its whole
    /// result. If another attempt starts over after the first chunk, the stream ends with a conflict.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client, id: quorate_types::TaskId) -> Result<(), quorate_client::ClientError> {
    /// let mut output = client.follow(id).await?;
    /// while let Some(event) = output.next().await {
    ///     if let quorate_client::OutputEvent::Chunk { data, .. } = event? {
    ///         print!("{}", String::from_utf8_lossy(&data));
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn follow(&self, id: TaskId) -> Result<TaskOutput, ClientError> {
        let reader = ReconnectingReader::open(self, request(id, None)).await?;
        Ok(TaskOutput { reader, id, position: None, handles_restarts: false, ended: false })
    }
}

impl TaskOutput {
    /// Goes on when another attempt starts over. The reader must then discard what it has, at each
    /// chunk whose offset is 0.
    #[must_use]
    pub fn with_restarts(self) -> Self {
        Self { handles_restarts: true, ..self }
    }

    /// The next event, or `None` after [`OutputEvent::End`] or an error.
    pub async fn next(&mut self) -> Option<Result<OutputEvent, ClientError>> {
        if self.ended {
            return None;
        }
        let next = self.advance().await;
        self.ended = !matches!(next, Ok(OutputEvent::Chunk { .. }));
        Some(next)
    }

    async fn advance(&mut self) -> Result<OutputEvent, ClientError> {
        let (id, position) = (self.id, self.position);
        loop {
            let frame = self.reader.next(|| Some(request(id, position))).await?;
            match frame.event.as_str() {
                "output" => {
                    let OutputChunk { attempt, offset, chunk } = self.reader.json(&frame)?;
                    let Payload::Inline(data) = chunk else {
                        return Err(self.reader.malformed("a chunk of output is a blob"));
                    };
                    self.check_restart(attempt, offset)?;

                    let end = offset.saturating_add(data.len() as u64);
                    self.position = Some(Position { attempt, offset: end });
                    return Ok(OutputEvent::Chunk { attempt, offset, data });
                }
                "task" => {
                    let task = self.reader.json::<TaskResponse>(&frame)?.task;
                    // An empty result has no chunk that would show the restart.
                    if task.result == Some(Payload::Inline(Bytes::new())) {
                        self.check_restart(task.attempts, 0)?;
                    }
                    return Ok(OutputEvent::End(Box::new(task)));
                }
                // A newer node may send other events.
                _other => {}
            }
        }
    }

    /// Fails if the output goes on from an `offset` that the reader has passed.
    fn check_restart(&self, attempt: u32, offset: u64) -> Result<(), ClientError> {
        if self.handles_restarts || self.position.is_none_or(|read| read.offset <= offset) {
            return Ok(());
        }

        let detail = format!(
            "the output of task {} started over in attempt {attempt}, so the part that was read is \
             void",
            self.id
        );
        let next = "follow the task again, or use `with_restarts` and start over at the offset 0";
        Err(Problem::new(ProblemKind::Conflict, detail, next).into())
    }
}

fn request(id: TaskId, after: Option<Position>) -> HttpRequest {
    HttpRequest::get(&["v1", "tasks", &id.to_string(), "output"])
        .streaming()
        .query_if("attempt", after.map(|position| position.attempt))
        .query_if("offset", after.map(|position| position.offset))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::ClientOptions;

    #[tokio::test]
    async fn cut_stream_resumes_after_the_last_whole_event() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = listener.local_addr().expect("bound").to_string();
        let client = Client::new(ClientOptions::new([url], None)).expect("valid");
        let event = |attempt: u32, offset: u64, text: &str| {
            let chunk = serde_json::json!({ "text": text });
            let data = serde_json::json!({ "attempt": attempt, "offset": offset, "chunk": chunk });
            format!("event: output\ndata: {data}\n\n")
        };
        let cut = event(1, 0, "ab") + &event(1, 2, "é") + "event: output\ndata: {\"att";
        let serve = async {
            let mut requests = Vec::new();
            for events in [cut, event(2, 0, "c")] {
                let (mut stream, _peer) = listener.accept().await.expect("a connection");
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    assert_ne!(stream.read_buf(&mut head).await.expect("a request"), 0);
                }
                let response =
                    format!("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n{events}");
                stream.write_all(response.as_bytes()).await.expect("written");
                requests.push(String::from_utf8(head).expect("text"));
            }
            requests
        };
        let follow = async {
            let output = client.follow(TaskId::new(0, 1)).await.expect("connected");
            let mut output = output.with_restarts();
            for (attempt, offset, text) in [(1, 0, "ab"), (1, 2, "é"), (2, 0, "c")] {
                let event = output.next().await.expect("an event").expect("no error");
                assert_eq!(event, OutputEvent::Chunk { attempt, offset, data: text.into() });
            }
        };
        let (requests, ()) = tokio::join!(serve, follow);
        assert!(requests[1].contains("/output?attempt=1&offset=4 "), "{}", requests[1]);
    }
}
