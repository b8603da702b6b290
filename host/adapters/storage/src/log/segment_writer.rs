//! Buffers frames for the active segment, makes the buffer durable with one write and one sync, and
//! rolls to the next segment when a frame does not fit.

use bytes::BytesMut;
use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, DiskFile};

use super::frame::{
    ALIGN, FORMAT, FrameHeader, Framing, HEADER_BYTES, Kind, SEGMENT_FRAME_BYTES, SegmentBody,
    framed_bytes,
};
use super::segments::{Segments, path_of};
use super::space::RETRY_AFTER;
use crate::data_dir::DirectoryId;
use crate::disk_error::{DiskError, failed, is_full};

pub(super) fn body_bytes_max(segment_bytes: u32) -> usize {
    let capacity = to_usize(segment_bytes).saturating_sub(SEGMENT_FRAME_BYTES);
    (capacity / ALIGN * ALIGN).saturating_sub(HEADER_BYTES)
}

pub(super) fn to_usize(bytes: u32) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Converts a length that is known to fit within a segment.
pub(super) fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

pub(super) struct SegmentWriter<RT: AsyncRuntime, D: Disk> {
    segments: Segments<RT, D>,
    directory: DirectoryId,
    framing: Framing,
    buffer: BytesMut,
    /// The buffer's offset in the active segment. Everything before it is durable.
    start: u32,
    rolled: bool,
    /// Number of writes so far, each with one sync.
    pub(super) syncs: u64,
    pub(super) bytes: u64,
}

impl<RT: AsyncRuntime, D: Disk> SegmentWriter<RT, D> {
    /// Resumes at offset `start` of the active segment. Offset 0 starts a new segment.
    pub(super) fn new(segments: Segments<RT, D>, directory: DirectoryId, start: u32) -> Self {
        let framing = Framing::new(directory, segments.active().number);
        let buffer = BytesMut::new();
        let mut writer =
            Self { segments, directory, framing, buffer, start, rolled: false, syncs: 0, bytes: 0 };
        if start == 0 {
            writer.start_segment(0);
        }
        writer
    }

    pub(super) fn segments(&self) -> &Segments<RT, D> {
        &self.segments
    }

    pub(super) fn take_rolled(&mut self) -> bool {
        std::mem::take(&mut self.rolled)
    }

    /// The end of the durable log, as segment number and offset.
    pub(super) fn durable(&self) -> (u64, u32) {
        (self.segments.active().number, self.start)
    }

    /// Buffers a frame and returns its segment number. The next `flush` makes it durable.
    pub(super) async fn put(&mut self, header: FrameHeader, body: &[u8]) -> Result<u64, DiskError> {
        let end = to_usize(self.start) + self.buffer.len() + framed_bytes(body.len());
        if end > to_usize(self.segments.active().size) {
            self.roll().await?;
        }
        self.framing.put(&mut self.buffer, header, self.start, body);
        Ok(self.segments.active().number)
    }

    async fn roll(&mut self) -> Result<(), DiskError> {
        self.flush().await?;
        let previous_end = self.start;
        self.segments.advance().await?;
        self.framing = Framing::new(self.directory, self.segments.active().number);
        self.start = 0;
        self.start_segment(previous_end);
        self.rolled = true;
        Ok(())
    }

    /// Rolls to a file of zeroes, and has all earlier files deleted instead of recycled. Returns the
    /// last of those segments, or `None` if the disk is full. `keeps_free` is an injected bug.
    pub(super) async fn retire_segments(
        &mut self,
        keeps_free: bool,
    ) -> Result<Option<u64>, DiskError> {
        if !keeps_free {
            self.segments.delete_used_files().await?;
        }
        if !self.segments.try_allocate().await? {
            self.prepare_spare()?;
            return Ok(None);
        }

        let last = self.segments.retire();
        self.roll().await?;
        Ok(Some(last))
    }

    fn start_segment(&mut self, previous_end: u32) {
        let active = self.segments.active();
        let header = FrameHeader::of_segment(Kind::Segment, active.number);
        let first = self.segments.first();
        let body = SegmentBody { format: FORMAT, size: active.size, first, previous_end };
        self.framing.put(&mut self.buffer, header, 0, &body.encode());
    }

    pub(super) async fn flush(&mut self) -> Result<(), DiskError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let data = self.buffer.split().freeze();
        let end = self.start + to_u32(data.len());
        self.syncs += 1;
        self.bytes += u64::from(end - self.start);
        let active = self.segments.active();
        assert!(end <= active.size, "frames stay within their segment");
        // On a copy-on-write file system, even an overwrite needs space. A write that failed for
        // lack of space was never synced, so retrying it is safe.
        while let Err(error) = active.file.write_and_sync(u64::from(self.start), data.clone()).await
        {
            if !is_full(&error) || self.segments.space().is_abandoned() {
                return Err(failed("write and sync", &path_of(active.number))(error));
            }
            self.segments.space().set_full(true);
            RT::sleep(RETRY_AFTER).await;
        }
        self.start = end;
        self.prepare_spare()
    }

    /// Prepares a spare segment ahead of time and publishes the remaining space.
    pub(super) fn prepare_spare(&mut self) -> Result<(), DiskError> {
        if self.start > self.segments.active().size / 2 || self.segments.space().is_full() {
            self.segments.prepare()?;
        }
        self.segments.space().set_left(self.segments.left(self.start));
        Ok(())
    }

    /// Makes all frames durable and waits for background allocation to finish.
    pub(super) async fn finish(&mut self) -> Result<(), DiskError> {
        let flushed = self.flush().await;
        self.segments.wait_idle().await;
        flushed
    }

    /// Frees segments up to `number`. The matching `Released` frame must have been flushed.
    pub(super) async fn release(&mut self, number: u64) -> Result<(), DiskError> {
        assert!(self.buffer.is_empty(), "the release frame is durable before segments are freed");
        self.segments.release(number).await
    }
}
