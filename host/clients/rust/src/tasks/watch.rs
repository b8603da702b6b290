//! Watching a task's state until it finishes.

use quorate_types::TaskId;
use quorate_types::http::TaskResponse;
use quorate_types::view::TaskView;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::HttpRequest;
use crate::tasks::sessions::{OWN_SESSION, check_awaitable};

/// A task's current state, then its state after each change until it finishes. The stream
/// reconnects by itself, and each connection starts with the current state.
#[derive(Debug)]
pub struct TaskStream {
    reader: ReconnectingReader,
    id: TaskId,
    last: Option<TaskView>,
    ended: bool,
}

impl Client {
    /// Watches a task.
    pub async fn watch(&self, id: TaskId) -> Result<TaskStream, ClientError> {
        let reader = ReconnectingReader::open(self, watch_request(id)).await?;
        Ok(TaskStream { reader, id, last: None, ended: false })
    }

    /// Waits until a task reaches a final state. Fails if a turn waits for a later turn of its own
    /// session, which could never start. Concurrent waits share a few connections.
    ///
    /// A run that fails is retried and then paused, and the wait goes on. That is logged once, or
    /// written to standard error if the program has no `tracing` subscriber.
    pub async fn wait(&self, id: TaskId) -> Result<TaskView, ClientError> {
        tokio::select! {
            biased;
            finished = self.wait_silently(id) => finished,
            never = self.report_failure(id) => match never {},
        }
    }

    async fn wait_silently(&self, id: TaskId) -> Result<TaskView, ClientError> {
        // A turn must see the unfinished task, to detect a deadlock.
        let is_turn = OWN_SESSION.try_with(Option::is_some).unwrap_or(false);
        let unshared = self.0.waits.unshared.try_acquire();
        if unshared.is_err()
            && !is_turn
            && let Some(task) = self.wait_shared(id).await
        {
            return Ok(task);
        }

        let mut stream = self.watch(id).await?;
        loop {
            match stream.next().await {
                Some(Ok(task)) if task.state.is_final() => return Ok(task),
                Some(Ok(unfinished)) => check_awaitable(&unfinished)?,
                Some(Err(error)) => return Err(error),
                None => stream = self.watch(id).await?,
            }
        }
    }
}

impl TaskStream {
    /// The next state, or `None` after a final state or an error.
    pub async fn next(&mut self) -> Option<Result<TaskView, ClientError>> {
        if self.ended {
            return None;
        }
        let next = self.advance().await;
        self.ended = next.as_ref().map_or(true, |task| task.state.is_final());
        Some(next)
    }

    async fn advance(&mut self) -> Result<TaskView, ClientError> {
        let id = self.id;
        loop {
            let frame = self.reader.next(|| Some(watch_request(id))).await?;
            let task = self.reader.json::<TaskResponse>(&frame)?.task;
            // After a reconnection, the first state may repeat the last one delivered.
            if self.last.as_ref() != Some(&task) {
                self.last = Some(task.clone());
                return Ok(task);
            }
        }
    }
}

fn watch_request(id: TaskId) -> HttpRequest {
    HttpRequest::get(&["v1", "tasks", &id.to_string(), "watch"])
}
