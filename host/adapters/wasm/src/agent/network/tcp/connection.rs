//! A connection of `quorate:worker/tcp`, none of whose operations block.
//!
//! The guest's own task reads and writes, so a query costs no switch to another task. A task exists
//! only for what must go on while the guest computes or is idle: connecting, a handshake, and bytes
//! that the operating system has not taken at once.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::tcp_egress::{TcpError, TcpErrorKind as Kind, TcpPeer, TcpStream, TlsOptions};
use tokio::sync::watch;
use tokio::time::sleep;
use wasmtime_wasi::p2::Pollable;
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn};

use super::Permit;
use super::stream::BufferedStream;

/// The time for which a dropped connection may go on sending its last chunk.
const LINGER: Duration = Duration::from_secs(10);

/// The texts in the options of a handshake. All public roots together take a quarter of this.
const TLS_OPTIONS_BYTES_MAX: usize = 1 << 20;

type Shared = Arc<Mutex<State>>;

/// The guest's handle. Dropping it closes the connection.
#[expect(unreachable_pub, reason = "the generated bindings re-export it")]
pub struct Connection(Shared);

struct State {
    phase: Phase,
    /// Absent once the connection has failed or is closed.
    permit: Option<Permit>,
    /// Connects, shakes hands or sends. An open connection takes no bytes while it has one.
    task: Option<AbortOnDropJoinHandle<()>>,
    /// The guest, if it waits for that task.
    waiter: Option<Waker>,
    /// Whether the guest has dropped its handle.
    is_dropped: watch::Sender<bool>,
}

enum Phase {
    /// The task has the stream.
    Opening,
    Open(BufferedStream),
    Failed(TcpError),
}

#[derive(Clone, Copy)]
pub(in crate::agent) enum Direction {
    Read,
    Write,
}

/// Ready while an operation would return something or fail.
pub(in crate::agent) struct Readiness {
    shared: Shared,
    direction: Direction,
}

impl Connection {
    fn new(phase: Phase, permit: Option<Permit>) -> Self {
        let is_dropped = watch::Sender::new(false);
        Self(Arc::new(Mutex::new(State { phase, permit, task: None, waiter: None, is_dropped })))
    }

    pub(super) fn failed(error: TcpError) -> Self {
        Self::new(Phase::Failed(error), None)
    }

    pub(super) fn opening(
        permit: Permit,
        stream: impl Future<Output = Result<Box<dyn TcpStream>, TcpError>> + Send + 'static,
    ) -> Self {
        let connection = Self::new(Phase::Opening, Some(permit));

        // The task must not finish before its handle is stored.
        let mut state = connection.0.lock();
        state.task = Some(spawn(open(Arc::clone(&connection.0), stream)));
        drop(state);

        connection
    }

    pub(in crate::agent) fn established(&self) -> Result<Option<TcpPeer>, TcpError> {
        let mut state = self.0.lock();
        let Some(stream) = state.stream()? else { return Ok(None) };

        stream.check_sent()?;
        Ok(Some(stream.peer()))
    }

    pub(in crate::agent) fn start_tls(&self, options: TlsOptions) -> Result<(), TcpError> {
        let mut state = self.0.lock();
        let Some(stream) = state.stream()? else {
            return Err(Kind::Invalid.because("TLS needs an established connection"));
        };
        if stream.is_shut_down() || stream.peer().tls.is_some() {
            return Err(Kind::Invalid.because("the connection is shut down, or has TLS already"));
        }
        stream.check_sent()?;

        // Such bytes would be read as if they had been encrypted.
        if stream.has_unread() {
            let reason = "the server has sent unexpected bytes before the TLS handshake";
            return Err(state.fail(Kind::Tls.because(reason)));
        }
        state.reserve_for(&options)?;

        let Phase::Open(mut stream) = mem::replace(&mut state.phase, Phase::Opening) else {
            unreachable!("the connection is open")
        };
        let handshake = async move {
            poll_fn(|cx| stream.poll_send(cx)).await;
            stream.check_sent()?;
            stream.into_inner().start_tls(options).await
        };
        state.task = Some(spawn(open(Arc::clone(&self.0), handshake)));
        Ok(())
    }

    /// Returns `None` if no byte has arrived, and no bytes at the end of the stream.
    pub(in crate::agent) fn read(&self, length_max: usize) -> Result<Option<Vec<u8>>, TcpError> {
        let mut state = self.0.lock();
        let Some(stream) = state.stream()? else { return Ok(None) };
        if length_max == 0 {
            return Err(Kind::Invalid.because("a read must ask for at least one byte"));
        }

        match stream.poll_receive(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => Ok(None),
            Poll::Ready(Ok(())) => Ok(Some(stream.take(length_max))),
            Poll::Ready(Err(error)) => Err(state.fail(error)),
        }
    }

    /// Returns the number of bytes that are taken.
    pub(in crate::agent) fn write(&self, data: &[u8]) -> Result<usize, TcpError> {
        let mut state = self.0.lock();
        let is_busy = state.task.is_some();
        let Some(stream) = state.stream()? else { return Ok(0) };
        if stream.is_shut_down() {
            return Err(Kind::Invalid.because("the connection is shut down for writing"));
        }
        if is_busy {
            return Ok(0);
        }
        stream.check_sent()?;

        let length = stream.queue(data);
        self.send(&mut state);
        state.stream()?.map_or(Ok(()), BufferedStream::check_sent)?;
        Ok(length)
    }

    pub(in crate::agent) fn shutdown(&self) {
        let mut state = self.0.lock();
        let Phase::Open(stream) = &mut state.phase else { return };
        if stream.is_shut_down() {
            return;
        }

        stream.shut_down();
        if state.task.is_none() {
            self.send(&mut state);
        }
    }

    pub(in crate::agent) fn readiness(&self, direction: Direction) -> Readiness {
        Readiness { shared: Arc::clone(&self.0), direction }
    }

    /// Sends what the operating system takes at once, and leaves the rest to a task.
    fn send(&self, state: &mut State) {
        if state.poll_send(&mut Context::from_waker(Waker::noop())).is_pending() {
            let is_dropped = state.is_dropped.subscribe();
            state.task = Some(spawn(send_rest(Arc::clone(&self.0), is_dropped)));
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_dropped.send_replace(true);

        let is_sending = matches!(state.phase, Phase::Open(_)) && state.task.is_some();
        if !is_sending {
            state.close();
        }
    }
}

impl State {
    /// Returns `None` while the connection is being opened.
    fn stream(&mut self) -> Result<Option<&mut BufferedStream>, TcpError> {
        match &mut self.phase {
            Phase::Opening => Ok(None),
            Phase::Open(stream) => Ok(Some(stream)),
            Phase::Failed(error) => Err(error.clone()),
        }
    }

    /// Counts the options of a handshake, which the connection keeps in another form.
    fn reserve_for(&mut self, options: &TlsOptions) -> Result<(), TcpError> {
        let TlsOptions { server_name, roots, identity, alpn, .. } = options;
        let texts = [server_name, roots].into_iter().chain(identity).chain(alpn);
        let bytes: usize = texts.map(|text| size_of::<String>() + text.len()).sum();
        if bytes > TLS_OPTIONS_BYTES_MAX {
            return Err(Kind::Invalid.because(format!(
                "the certificates and other options of TLS exceed {TLS_OPTIONS_BYTES_MAX} bytes"
            )));
        }

        let Some(permit) = &mut self.permit else { unreachable!("the connection is open") };
        let reserved = permit.reserve(bytes).map_err(|error| permit.network.reported(error));
        reserved.map_err(|error| self.fail(error))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.phase {
            Phase::Open(stream) => stream.poll_send(cx),
            // A handshake has taken over the bytes, and has aborted the task that asks.
            Phase::Opening => Poll::Pending,
            Phase::Failed(_) => Poll::Ready(()),
        }
    }

    fn poll_ready(&mut self, direction: Direction, cx: &mut Context<'_>) -> Poll<()> {
        if *self.is_dropped.borrow() {
            return Poll::Ready(());
        }

        // The task may end the connection, and a stream that is dropped wakes nobody.
        let is_busy = self.task.is_some();
        if is_busy {
            self.waiter = Some(cx.waker().clone());
        }

        match (&mut self.phase, direction) {
            (Phase::Opening, _) => Poll::Pending,
            (Phase::Open(stream), Direction::Write) if is_busy && !stream.is_shut_down() => {
                Poll::Pending
            }
            (Phase::Open(_), Direction::Write) | (Phase::Failed(_), _) => Poll::Ready(()),
            (Phase::Open(stream), Direction::Read) => stream.poll_receive(cx).map(|received| {
                if let Err(error) = received {
                    self.fail(error);
                }
            }),
        }
    }

    fn end_task(&mut self) {
        self.task = None;
        if let Some(waiter) = self.waiter.take() {
            waiter.wake();
        }
    }

    /// Closes the stream, and returns the error that every later operation gets too.
    fn fail(&mut self, error: TcpError) -> TcpError {
        self.phase = Phase::Failed(error.clone());
        self.permit = None;
        self.end_task();
        error
    }

    fn close(&mut self) {
        self.fail(Kind::Invalid.because("the connection is closed"));
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for Readiness {
    async fn ready(&mut self) {
        poll_fn(|cx| self.shared.lock().poll_ready(self.direction, cx)).await;
    }
}

async fn open(shared: Shared, stream: impl Future<Output = Result<Box<dyn TcpStream>, TcpError>>) {
    let opened = stream.await;

    // An abort does not stop a task that is running.
    let mut state = shared.lock();
    if !matches!(state.phase, Phase::Opening) {
        return;
    }

    match opened {
        Ok(stream) => {
            state.phase = Phase::Open(BufferedStream::new(stream));
            state.end_task();
        }
        Err(error) => drop(state.fail(error)),
    }
}

async fn send_rest(shared: Shared, mut is_dropped: watch::Receiver<bool>) {
    // The outcome is recorded under the same lock, so the guest never sees a task that has nothing left.
    let sent = poll_fn(|cx| {
        let mut state = shared.lock();
        let is_dropped = *state.is_dropped.borrow();
        state.poll_send(cx).map(|()| if is_dropped { state.close() } else { state.end_task() })
    });
    let abandoned = async {
        is_dropped.changed().await.ok();
        sleep(LINGER).await;
    };

    tokio::select! {
        biased;
        () = sent => {}
        () = abandoned => shared.lock().close(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::service::ReplyFuture;

    use super::*;

    /// A server that has answered and reset the connection.
    struct Refusing {
        chunks: Vec<&'static [u8]>,
        /// Whether the first write has to wait, so that it fails in the background.
        is_full: bool,
    }

    impl TcpStream for Refusing {
        fn peer(&self) -> TcpPeer {
            unreachable!()
        }

        fn poll_read(
            &mut self,
            _: &mut Context<'_>,
            to: &mut [u8],
        ) -> Poll<Result<usize, TcpError>> {
            let chunk = self.chunks.pop().unwrap_or_default();
            to[..chunk.len()].copy_from_slice(chunk);
            Poll::Ready(Ok(chunk.len()))
        }

        fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<Result<usize, TcpError>> {
            if mem::take(&mut self.is_full) { Poll::Pending } else { Poll::Ready(Err(reset())) }
        }

        fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
            unreachable!()
        }

        fn poll_shutdown(&mut self, _: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
            unreachable!()
        }

        fn start_tls(
            self: Box<Self>,
            _options: TlsOptions,
        ) -> ReplyFuture<Result<Box<dyn TcpStream>, TcpError>> {
            unreachable!()
        }
    }

    fn reset() -> TcpError {
        Kind::Reset.because("reset")
    }

    #[tokio::test]
    async fn failed_write_keeps_the_bytes_that_have_arrived() {
        for is_full in [false, true] {
            let server = Refusing { chunks: vec![b"large", b"too "], is_full };
            let stream = BufferedStream::new(Box::new(server));
            let connection = Connection::new(Phase::Open(stream), None);
            assert_eq!(connection.read(1), Ok(Some(b"t".to_vec())));

            assert_eq!(connection.write(b"body"), if is_full { Ok(4) } else { Err(reset()) });
            connection.readiness(Direction::Write).ready().await;

            assert_eq!(connection.read(64), Ok(Some(b"oo ".to_vec())));
            assert_eq!(connection.read(64), Ok(Some(b"large".to_vec())));
            // The reader gets the error unless the writer has.
            let end = if is_full { Err(reset()) } else { Ok(Some(Vec::new())) };
            assert_eq!(connection.read(64), end);
            assert_eq!(connection.write(b"more"), Err(reset()));
        }
    }
}
