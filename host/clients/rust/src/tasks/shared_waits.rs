//! Lets any number of waits for tasks share a few requests.
//!
//! A request cannot take further tasks once it is sent. So each runs in a *lane*, and later lanes
//! have shorter requests: a new wait finds a free lane soon. When a request ends with unfinished
//! tasks, it takes those of the later lanes too, so long waits gather in long requests.
//!
//! Only finished tasks are delivered. After an error a waiter opens a watch of its own, which
//! reports that error if it lasts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::TaskId;
use quorate_types::tolerant::read_response;
use quorate_types::view::TaskView;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::client::Client;
use crate::http::retry::HttpRequest;
use crate::http::sse::{Frames, SseError};

/// The `wait_ms` of each lane.
const LANES: [u64; 10] = [30_000, 30_000, 30_000, 30_000, 8_000, 2_000, 500, 120, 30, 10];
/// The server's limit on one request.
const TASKS_MAX: usize = 10_000;
/// The waits that get a request of their own, which needs no background task.
const UNSHARED_MAX: usize = 8;
/// The least time between two requests for a task, unless its lane is shorter.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A node sends a comment right after the headers. If it is this late, a proxy buffers the body.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(500);
/// Such a proxy holds a task's event back until the request ends, so requests are kept this short.
const BUFFERED_WAIT_MS: u64 = 250;
/// A request for one task ends with that task. It only must not be taken for a lost connection.
const BUFFERED_SINGLE_WAIT_MS: u64 = 20_000;
/// The time after which a long request is tried again.
const BUFFERED_PERIOD: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Waited {
    id: TaskId,
    task: Option<TaskView>,
}

/// The senders of the waiters of each task.
type Waiters = BTreeMap<TaskId, Vec<oneshot::Sender<TaskView>>>;

#[derive(Default)]
struct Table {
    /// A later wait for the same task joins no earlier request, whose answer may precede a retry.
    unsent: Waiters,
    /// The waiters of each lane that is in use.
    lanes: BTreeMap<usize, Waiters>,
    /// The time until which a proxy is assumed to buffer responses.
    buffered_until: Option<Instant>,
}

impl Table {
    fn put_back(&mut self, waiters: Waiters) {
        for (id, mut senders) in waiters {
            senders.retain(|sender| !sender.is_closed());
            if !senders.is_empty() {
                self.unsent.entry(id).or_default().extend(senders);
            }
        }
    }

    /// Takes the first free lane, unless nothing is to be sent.
    fn start_lane(&mut self) -> Option<(usize, BTreeSet<TaskId>)> {
        let lane = (0..LANES.len()).find(|lane| !self.lanes.contains_key(lane))?;
        let waiters: Waiters =
            std::iter::from_fn(|| self.unsent.pop_first()).take(TASKS_MAX).collect();
        if waiters.is_empty() {
            return None;
        }

        let ids = waiters.keys().copied().collect();
        self.lanes.insert(lane, waiters);
        Some((lane, ids))
    }

    fn end_lane(&mut self, lane: usize) {
        let left = self.lanes.remove(&lane).unwrap_or_default();
        if left.is_empty() {
            return;
        }

        self.put_back(left);
        for later in (lane + 1..LANES.len()).rev() {
            let space = TASKS_MAX.saturating_sub(self.unsent.len());
            let fitting = self.lanes.get_mut(&later).filter(|waiters| waiters.len() <= space);
            let moved = fitting.map(std::mem::take).unwrap_or_default();
            self.put_back(moved);
        }
    }
}

pub(crate) struct SharedWaits {
    pub(super) unshared: Semaphore,
    /// Held by the one waiter that is looking for a failure of its task.
    pub(super) looking: tokio::sync::Mutex<()>,
    table: Mutex<Table>,
}

impl SharedWaits {
    pub(crate) fn new() -> Self {
        Self {
            unshared: Semaphore::new(UNSHARED_MAX),
            looking: tokio::sync::Mutex::default(),
            table: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A lane in use. If it is dropped early, as with its runtime, its waiters open their own watches.
struct Lane {
    client: Client,
    number: usize,
    has_ended: bool,
}

impl Drop for Lane {
    fn drop(&mut self) {
        if !self.has_ended {
            let mut table = self.client.0.waits.lock();
            table.lanes.remove(&self.number);
            table.unsent.clear();
        }
    }
}

impl Lane {
    async fn run(mut self, ids: BTreeSet<TaskId>) {
        if self.request(ids).await.is_some() {
            self.has_ended = true;
            self.client.0.waits.lock().end_lane(self.number);
            self.client.start_lanes();
        }
    }

    /// Returns `None` if the request should not be repeated.
    async fn request(&self, ids: BTreeSet<TaskId>) -> Option<()> {
        let repeat_from =
            Instant::now() + RETRY_PAUSE.min(Duration::from_millis(LANES[self.number]));
        let buffered_until = self.client.0.waits.lock().buffered_until;
        let is_buffered = buffered_until.is_some_and(|until| Instant::now() < until);
        let wait_ms = match (is_buffered, ids.len()) {
            (false, _) => LANES[self.number],
            (true, 1) => LANES[self.number].min(BUFFERED_SINGLE_WAIT_MS),
            // A request costs its node in proportion to its tasks.
            (true, count) => LANES[self.number].min(BUFFERED_WAIT_MS.max(count as u64 / 2)),
        };

        let body = json!({ "ids": ids, "wait_ms": wait_ms });
        let request = HttpRequest::post(&["v1", "tasks:wait"]).json(&body).ok()?;
        let mut frames = Frames::of(self.client.send_for_headers(request).await.ok()?.response);

        let mut is_open = true;
        if !is_buffered {
            match timeout(FIRST_BYTE_TIMEOUT, frames.read()).await {
                Ok(Ok(())) => {}
                Ok(Err(SseError::Lost)) => is_open = false,
                Ok(Err(SseError::Garbled(_))) => return None,
                Err(_elapsed) => {
                    let until = Instant::now() + BUFFERED_PERIOD;
                    self.client.0.waits.lock().buffered_until = Some(until);
                    return Some(());
                }
            }
        }

        let mut has_failed = false;
        while is_open {
            match frames.next().await {
                Ok(frame) if matches!(frame.event.as_str(), "task" | "failed") => {
                    let waited = read_response(|| serde_json::from_str(&frame.data)).ok()?;
                    self.deliver(waited);
                }
                Ok(frame) => has_failed |= frame.event == "problem",
                Err(SseError::Lost) => is_open = false,
                Err(SseError::Garbled(_)) => return None,
            }
        }

        if has_failed || !frames.is_complete {
            self.client.fail_over().await;
        }
        // A node that is stopping ends every request at once.
        if self.client.0.waits.lock().lanes.get(&self.number).is_some_and(|it| !it.is_empty()) {
            tokio::time::sleep_until(repeat_from).await;
        }
        Some(())
    }

    fn deliver(&self, Waited { id, task }: Waited) {
        let senders =
            self.client.0.waits.lock().lanes.get_mut(&self.number).and_then(|it| it.remove(&id));
        if let Some(task) = task {
            senders.into_iter().flatten().for_each(|sender| drop(sender.send(task.clone())));
        }
    }
}

impl Client {
    /// The finished task, or `None` if the caller must watch it.
    pub(super) async fn wait_shared(&self, id: TaskId) -> Option<TaskView> {
        let (sender, finished) = oneshot::channel();
        self.0.waits.lock().unsent.entry(id).or_default().push(sender);

        // The waits that start together share a request.
        tokio::task::yield_now().await;
        self.start_lanes();
        finished.await.ok()
    }

    fn start_lanes(&self) {
        loop {
            let Some((number, ids)) = self.0.waits.lock().start_lane() else { return };
            tokio::spawn(Lane { client: self.clone(), number, has_ended: false }.run(ids));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::client::ClientOptions;

    /// Plays a proxy that passes only the headers on. Returns the request's `wait_ms`.
    async fn hold_back_body(listener: &TcpListener) -> (TcpStream, u64) {
        let (mut socket, _peer) = listener.accept().await.expect("a client");
        let mut request = Vec::new();
        while !request.ends_with(b"}") {
            assert_ne!(socket.read_buf(&mut request).await.expect("a request"), 0);
        }
        let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n";
        socket.write_all(head.as_bytes()).await.expect("an open connection");

        let request = String::from_utf8(request).expect("text");
        let (_head, body) = request.split_once("\r\n\r\n").expect("a body");
        let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
        (socket, body["wait_ms"].as_u64().expect("a wait"))
    }

    #[tokio::test]
    async fn waits_become_short_behind_a_buffering_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let client = Client::new(ClientOptions::new([url], None)).expect("valid options");
        let waits =
            async { tokio::join!(client.wait_shared(TaskId(1)), client.wait_shared(TaskId(2))) };

        let proxy = async {
            let (_held, first) = hold_back_body(&listener).await;
            let (_held, second) = hold_back_body(&listener).await;
            [first, second]
        };
        tokio::select! {
            asked = proxy => assert_eq!(asked, [LANES[0], BUFFERED_WAIT_MS]),
            ended = waits => panic!("{ended:?}"),
        }
    }

    #[test]
    fn long_waits_gather_in_the_first_lane() {
        let mut table = Table::default();
        let mut receivers = Vec::new();
        for id in 0..10_000 {
            let (sender, receiver) = oneshot::channel();
            table.unsent.insert(TaskId(id), vec![sender]);
            receivers.push(receiver);
            table.start_lane();
        }
        assert_eq!(table.lanes.len(), LANES.len());

        table.end_lane(0);
        let (lane, ids) = table.start_lane().expect("a request");
        assert_eq!((lane, ids.len()), (0, 10_000));
        (1..LANES.len()).for_each(|lane| table.end_lane(lane));
        assert_eq!(table.start_lane(), None);

        drop(receivers);
        table.end_lane(0);
        assert_eq!(table.start_lane(), None, "nobody waits any more");
    }
}
