//! Lets an HTTP/1.0 client tell a cut response from a whole one.
//!
//! HTTP/1.0 has no chunks, so a streamed response ends when its connection closes. During such a
//! response, closing the socket sends a reset instead, also if the node is killed.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::tls::Socket;

pub(super) struct ResetOnCut {
    socket: Box<dyn Socket>,
    /// Set before the first byte of a response that only the connection's close delimits.
    is_close_delimited: Arc<AtomicBool>,
    is_armed: bool,
}

impl ResetOnCut {
    pub(super) const fn new(socket: Box<dyn Socket>, is_close_delimited: Arc<AtomicBool>) -> Self {
        Self { socket, is_close_delimited, is_armed: false }
    }

    fn arm(&mut self) -> io::Result<()> {
        if !self.is_armed && self.is_close_delimited.load(Ordering::Relaxed) {
            self.socket.tcp().set_zero_linger()?;
            self.is_armed = true;
        }
        Ok(())
    }
}

impl AsyncRead for ResetOnCut {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ResetOnCut {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.arm()?;
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.arm()?;
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    /// hyper shuts a socket down only after a whole response.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.is_armed) {
            #[expect(deprecated, reason = "only a positive duration blocks the thread")]
            self.socket.tcp().set_linger(None)?;
        }
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
