//! A buffered TCP connection for the minimal clients of Quorate and NATS.

use std::io::{self, BufRead as _};

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const READ_BYTES: usize = 32 << 10;

pub(crate) struct Socket {
    stream: TcpStream,
    pub(crate) input: BytesMut,
    pub(crate) output: BytesMut,
}

impl Socket {
    pub(crate) async fn connect(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, input: BytesMut::new(), output: BytesMut::new() })
    }

    /// Appends to the output.
    pub(crate) fn put(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.output.extend_from_slice(part));
    }

    /// Sends the output, and then waits for more input. Cancelling this loses no data.
    pub(crate) async fn exchange(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _bytes => Ok(()),
        }
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.output).await
    }
}

/// The first line without its CRLF, if it is complete.
pub(crate) fn first_line(input: &[u8]) -> Option<&[u8]> {
    let mut rest = input;
    input[..rest.skip_until(b'\n').ok()?].strip_suffix(b"\r\n")
}

/// Parses decimal digits.
pub(crate) fn decimal(digits: &[u8]) -> Option<usize> {
    str::from_utf8(digits).ok()?.parse().ok()
}
