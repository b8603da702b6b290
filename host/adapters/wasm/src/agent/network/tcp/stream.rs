//! An established connection with a buffer in each direction, which turn polling into readiness.

use std::ops::Range;
use std::task::{Context, Poll, ready};

use quorate_types::tcp_egress::{TcpError, TcpErrorKind as Kind, TcpPeer, TcpStream};

/// The most that one call reads or writes, and so the size of each buffer.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct BufferedStream {
    stream: Box<dyn TcpStream>,
    incoming: Box<[u8]>,
    /// The part of `incoming` that the guest has yet to take.
    unread: Range<usize>,
    has_incoming_ended: bool,
    unsent: Vec<u8>,
    is_shut_down: bool,
    /// The error that has ended the outgoing stream. The bytes that had arrived can still be read,
    /// and often say why the server has closed the connection.
    send_error: Option<TcpError>,
    is_send_error_reported: bool,
}

impl BufferedStream {
    pub(super) fn new(stream: Box<dyn TcpStream>) -> Self {
        Self {
            stream,
            incoming: vec![0; CHUNK_BYTES].into(),
            unread: 0..0,
            has_incoming_ended: false,
            unsent: Vec::new(),
            is_shut_down: false,
            send_error: None,
            is_send_error_reported: false,
        }
    }

    pub(super) fn peer(&self) -> TcpPeer {
        self.stream.peer()
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    pub(super) const fn is_shut_down(&self) -> bool {
        self.is_shut_down
    }

    /// Waits for bytes, or for the end of the stream.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
        if !self.has_unread() && !self.has_incoming_ended {
            let length = ready!(self.stream.poll_read(cx, &mut self.incoming))?;
            self.unread = 0..length;
            self.has_incoming_ended = length == 0;
        }

        // The system reports a reset only once, so a truncated stream would seem complete.
        if self.has_incoming_ended && !self.is_send_error_reported {
            self.check_sent()?;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the error that has ended the outgoing stream, for the guest.
    pub(super) fn check_sent(&mut self) -> Result<(), TcpError> {
        self.is_send_error_reported = self.send_error.is_some();
        self.send_error.clone().map_or(Ok(()), Err)
    }

    /// Takes bytes that have been received.
    pub(super) fn take(&mut self, length_max: usize) -> Vec<u8> {
        let start = self.unread.start;
        self.unread.start += self.unread.len().min(length_max);
        self.incoming[start..self.unread.start].to_vec()
    }

    /// Queues the start of `data` for [`Self::poll_send`], and returns its length.
    pub(super) fn queue(&mut self, data: &[u8]) -> usize {
        assert!(self.unsent.is_empty() && !self.is_shut_down, "the stream takes no bytes now");

        self.unsent.extend_from_slice(&data[..data.len().min(CHUNK_BYTES)]);
        self.unsent.len()
    }

    /// Makes [`Self::poll_send`] end the outgoing stream.
    pub(super) const fn shut_down(&mut self) {
        self.is_shut_down = true;
    }

    /// Hands all that is queued to the operating system. [`Self::check_sent`] has the outcome.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.send_error.is_none() {
            self.send_error = ready!(self.poll_write_all(cx)).err();
        }
        Poll::Ready(())
    }

    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TcpError>> {
        while !self.unsent.is_empty() {
            let length = ready!(self.stream.poll_write(cx, &self.unsent))?;
            if length == 0 {
                return Poll::Ready(Err(Kind::Reset.because("the connection takes no more bytes")));
            }
            self.unsent.drain(..length);
        }

        if self.is_shut_down { self.stream.poll_shutdown(cx) } else { self.stream.poll_flush(cx) }
    }

    pub(super) fn into_inner(self) -> Box<dyn TcpStream> {
        self.stream
    }
}
