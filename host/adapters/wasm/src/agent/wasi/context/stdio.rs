//! A guest's standard output and standard error. Only a write to a streamed result waits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::AsyncWrite;
use wasmtime_wasi::cli::{IsTerminal, StdoutStream};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};

use crate::agent::running::output::Output;
use crate::agent::telemetry::console::{SharedConsole, Stream};
use crate::memory::buffer::BufferError;

/// The guest cannot be preempted during a write, so each write is short.
const WRITE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone)]
pub(in crate::agent) enum Sink {
    Console(SharedConsole, Stream),
    /// The result of a command.
    Result(Arc<Output>),
}

impl Sink {
    fn push(&self, bytes: &[u8]) -> Result<(), BufferError> {
        match self {
            Self::Console(console, stream) => console.lock().write(*stream, bytes),
            Self::Result(output) => output.push(bytes)?,
        }
        Ok(())
    }
}

impl IsTerminal for Sink {
    fn is_terminal(&self) -> bool {
        false
    }
}

impl StdoutStream for Sink {
    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.clone())
    }

    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.clone())
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for Sink {
    /// Preview 1 splits a long write into many, between which other agents get their turn.
    async fn ready(&mut self) {
        tokio::task::coop::consume_budget().await;
        if let Self::Result(output) = self {
            output.ready().await;
        }
    }
}

impl OutputStream for Sink {
    /// Traps on overflow, because programs ignore failed writes and would return half a result.
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > WRITE_BYTES_MAX {
            return Err(StreamError::trap("a write is longer than `check-write` allows"));
        }
        self.push(&bytes).map_err(|error| StreamError::Trap(error.into()))
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        let is_full = matches!(self, Self::Result(output) if output.is_full());
        Ok(if is_full { 0 } else { WRITE_BYTES_MAX })
    }
}

impl AsyncWrite for Sink {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.push(bytes).map(|()| bytes.len()).map_err(io::Error::other))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
