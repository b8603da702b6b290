//! The use of the limits on events, and those who use most.

use quorate_types::service::StreamId;
use quorate_types::session::SessionId;

use super::{SHARD_BYTES_MAX, STREAM_BYTES_MAX, Stream, Streams};
use crate::shard::shares::Shares;
use crate::stores::{Store, Usage};

impl Streams {
    /// The streams that the shard's limit counts.
    pub(super) const fn limited(&self, uses_disk: bool) -> &Shares<StreamId> {
        if uses_disk { &self.oldest_of_tasks } else { &self.oldest }
    }

    pub(crate) fn usage(&self, uses_disk: bool) -> [Usage; 2] {
        let longest = self.long.get_max().map_or(0, |(bytes, _session)| *bytes);
        [
            Store::EventBytes.usage(self.limited(uses_disk).weight(), SHARD_BYTES_MAX),
            Store::SessionStreamBytes.usage(longest, STREAM_BYTES_MAX),
        ]
    }

    pub(crate) fn largest_user(&self, only_tasks: bool) -> Option<&str> {
        self.limited(only_tasks).heaviest()
    }

    /// The session with the longest stream, if that is at least half full.
    pub(crate) fn longest(&self) -> Option<&SessionId> {
        self.long.get_max().map(|(_bytes, session)| session)
    }
}

/// Short streams stay out of the index, which would otherwise cost memory for every session.
pub(super) fn long_key(stream: &Stream) -> Option<(u64, SessionId)> {
    let StreamId::Session(session) = &stream.id else { return None };
    (stream.bytes >= STREAM_BYTES_MAX / 2).then(|| (stream.bytes, session.clone()))
}
