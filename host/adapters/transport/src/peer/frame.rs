//! Framing on a lane's stream: a big-endian `u32` length, then an opaque body. The length is
//! checked before the body is allocated.

use std::io;

use bytes::Bytes;
use futures::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use quorate_types::limits::FRAME_BYTES_MAX;

use crate::peer::queue::BATCH_BYTES;

/// A reserved length: the sender is shutting down gracefully and writes nothing more.
const CLOSE_MARKER: u32 = u32::MAX;

/// The size into which the multiplexer splits writes. Larger bodies are written directly, because
/// copying them costs more than the saved write. Each reader buffers this much, so a peer's seven
/// idle lanes cost 112 KiB.
const SEGMENT_BYTES: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("frame length {bytes} exceeds the limit of {FRAME_BYTES_MAX} bytes")]
    TooLarge { bytes: u32 },
    #[error("the stream ended")]
    Ended(#[from] io::Error),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Incoming {
    Frame(Bytes),
    CloseMarker,
}

pub(crate) struct FrameReader<S>(BufReader<S>);

impl<S: AsyncRead + Unpin> FrameReader<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self(BufReader::with_capacity(SEGMENT_BYTES, stream))
    }

    /// Reads the next frame into its own allocation, so that retaining it does not pin the read
    /// buffer. A slow peer can hold at most one frame of [`FRAME_BYTES_MAX`] per lane.
    pub(crate) async fn next(&mut self) -> Result<Incoming, FrameError> {
        let mut head = [0; 4];
        self.0.read_exact(&mut head).await?;
        let announced = u32::from_be_bytes(head);
        if announced == CLOSE_MARKER {
            return Ok(Incoming::CloseMarker);
        }
        let bytes = usize::try_from(announced)
            .ok()
            .filter(|bytes| *bytes <= FRAME_BYTES_MAX)
            .ok_or(FrameError::TooLarge { bytes: announced })?;
        let mut body = vec![0; bytes];
        self.0.read_exact(&mut body).await?;
        Ok(Incoming::Frame(Bytes::from(body)))
    }
}

pub(crate) struct FrameWriter<S> {
    stream: S,
    joined: Vec<u8>,
}

impl<S: AsyncWrite + Unpin> FrameWriter<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, joined: Vec::new() }
    }

    /// Writes all of `frames`, small ones joined into few writes. Does not flush.
    pub(crate) async fn write(&mut self, frames: &[Bytes]) -> io::Result<()> {
        for frame in frames {
            // The queue rejects frames above `FRAME_BYTES_MAX`, so the length fits.
            let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
            self.joined.extend_from_slice(&length.to_be_bytes());
            if frame.len() <= SEGMENT_BYTES {
                self.joined.extend_from_slice(frame);
                if self.joined.len() >= BATCH_BYTES {
                    self.write_joined().await?;
                }
            } else {
                self.write_joined().await?;
                self.stream.write_all(frame).await?;
            }
        }
        self.write_joined().await
    }

    async fn write_joined(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.joined).await?;
        self.joined.clear();
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.stream.flush().await
    }

    pub(crate) async fn close(mut self) -> io::Result<()> {
        self.stream.write_all(&CLOSE_MARKER.to_be_bytes()).await?;
        self.stream.close().await
    }
}

const _: () = assert!(FRAME_BYTES_MAX < u32::MAX as usize);

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use futures::io::Cursor;

    #[test]
    fn frames_round_trip_in_order_before_close_marker() {
        let sizes = [0, 1, 100, SEGMENT_BYTES, SEGMENT_BYTES + 1, BATCH_BYTES, FRAME_BYTES_MAX];
        let frames: Vec<Bytes> = sizes.iter().map(|size| Bytes::from(vec![5; *size])).collect();
        let mut wire = Vec::new();
        block_on(async {
            let mut writer = FrameWriter::new(Cursor::new(&mut wire));
            writer.write(&frames).await.unwrap();
            writer.close().await.unwrap();
            let mut reader = FrameReader::new(Cursor::new(&wire));
            for frame in frames {
                assert_eq!(reader.next().await.unwrap(), Incoming::Frame(frame));
            }
            assert_eq!(reader.next().await.unwrap(), Incoming::CloseMarker);
            assert!(matches!(reader.next().await, Err(FrameError::Ended(_))));
        });
    }

    #[test]
    fn oversized_length_is_rejected_and_torn_frame_ends_stream() {
        let over = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_be_bytes();
        let mut reader = FrameReader::new(Cursor::new(over));
        let refused = block_on(reader.next());
        assert!(matches!(refused, Err(FrameError::TooLarge { bytes }) if bytes == 4_194_305));

        let mut reader = FrameReader::new(Cursor::new([0, 0, 0, 9, 1, 2]));
        assert!(matches!(block_on(reader.next()), Err(FrameError::Ended(_))));
    }
}
