//! A program's output, which is either kept as its result or streamed to its caller.
//!
//! A stream is paced by its reader. The relay stays at most a window ahead of the caller, and the
//! program at most [`PENDING_BYTES_MAX`] ahead of the relay.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::passthrough::{ResponseHead, WINDOW_BYTES};
use quorate_types::progress::{AgentUpdate, Listener, ReadPosition};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::agent::node::work::AgentFault;
use crate::memory::buffer::{Buffer, BufferError, Buffers};

/// The unsent bytes at which a program's next write waits.
const PENDING_BYTES_MAX: usize = 64 << 10;

/// The size of one part, which must fit a frame.
const PART_BYTES_MAX: usize = 256 << 10;

/// Each part is an input to the event loop, so small writes within this time are sent together.
const PART_INTERVAL: Duration = Duration::from_millis(1);

/// The wait after which the caller's node is asked for its position, in case a frame was lost.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

pub(in crate::agent) struct Output {
    state: Mutex<State>,
    written: Notify,
    drained: Notify,
}

struct State {
    buffer: Buffer,
    /// The head of an HTTP response, until it is sent.
    head: Option<ResponseHead>,
    is_streaming: bool,
}

impl Output {
    pub(in crate::agent) fn new(buffer: Buffer) -> Self {
        let state = Mutex::new(State { buffer, head: None, is_streaming: false });
        Self { state, written: Notify::new(), drained: Notify::new() }
    }

    /// Creates the stream of a reply that a worker from source writes.
    pub(in crate::agent) fn of_reply(buffers: &Buffers) -> Arc<Self> {
        let limit = usize::try_from(BLOB_BYTES_MAX).unwrap_or(usize::MAX);
        let output = Self::new(buffers.create(limit));

        output.start_stream(None);
        Arc::new(output)
    }

    /// Lets the relay send `head`, and all that is written from now on.
    pub(in crate::agent) fn start_stream(&self, head: Option<ResponseHead>) {
        let mut state = self.state.lock();
        state.head = head;
        state.is_streaming = true;
        self.written.notify_one();
    }

    pub(in crate::agent) fn push(&self, bytes: &[u8]) -> Result<(), BufferError> {
        let mut state = self.state.lock();
        state.buffer.push(bytes)?;
        if state.is_streaming {
            self.written.notify_one();
        }
        Ok(())
    }

    pub(in crate::agent) fn is_full(&self) -> bool {
        let state = self.state.lock();
        state.is_streaming && state.buffer.as_ref().len() >= PENDING_BYTES_MAX
    }

    /// Waits until the program may write more.
    pub(in crate::agent) async fn ready(&self) {
        loop {
            let drained = self.drained.notified();
            if !self.is_full() {
                return;
            }
            drained.await;
        }
    }

    pub(in crate::agent) fn take(&self) -> Bytes {
        self.state.lock().buffer.take()
    }
}

/// Sends a streaming [`Output`] to the caller.
pub(in crate::agent) struct Relay<'a> {
    output: &'a Output,
    listener: Listener,
    /// `None` for a listener that takes any amount.
    position: Option<ReadPosition>,
    sent_bytes: u64,
    has_begun: bool,
}

impl<'a> Relay<'a> {
    pub(in crate::agent) fn new(
        output: &'a Output,
        listener: Listener,
        position: Option<ReadPosition>,
    ) -> Self {
        Self { output, listener, position, sent_bytes: 0, has_begun: false }
    }

    /// Runs beside the program. Dropping the future loses no output.
    pub(in crate::agent) async fn run(&mut self) -> Result<Infallible, AgentFault> {
        self.output.written.notified().await;
        loop {
            match self.send_next()? {
                0 => self.output.written.notified().await,
                1..PENDING_BYTES_MAX => sleep(PART_INTERVAL).await,
                _ => {}
            }

            let needed = self.sent_bytes.saturating_sub(WINDOW_BYTES);
            while let Some(position) = &self.position
                && timeout(PROBE_INTERVAL, position.reached(needed)).await.is_err()
            {
                self.send(AgentUpdate::Part(Bytes::new()))?;
            }
        }
    }

    /// Sends the rest. A failure before the first part sends nothing, so that it can be retried.
    pub(in crate::agent) fn finish(&mut self, has_succeeded: bool) -> Result<(), AgentFault> {
        if self.has_begun {
            while self.send_next()? > 0 {}
        } else if has_succeeded {
            // The body travels with the result.
            self.send_head()?;
        }
        Ok(())
    }

    fn send_head(&mut self) -> Result<(), AgentFault> {
        let head = self.output.state.lock().head.take();
        head.map_or(Ok(()), |head| self.send(AgentUpdate::Head(head)))
    }

    /// Sends one part, if there is any output, and returns its length.
    fn send_next(&mut self) -> Result<usize, AgentFault> {
        self.send_head()?;

        let part = self.output.state.lock().buffer.pop(PART_BYTES_MAX);
        let length = part.len();
        if length > 0 {
            self.output.drained.notify_waiters();
            self.sent_bytes += length as u64;
            self.send(AgentUpdate::Part(part))?;
        }
        Ok(length)
    }

    fn send(&mut self, update: AgentUpdate) -> Result<(), AgentFault> {
        self.has_begun = true;
        (self.listener)(update)
            .map_err(|error| AgentFault::Failed(format!("cannot send the output: {error}")))
    }
}
