//! The use of the limits on events, those who use most, and the refusal of new messages.

use quorate_types::RequestError;
use quorate_types::service::StreamId;
use quorate_types::session::SessionId;

use super::retention::{SHARD_BYTES_MAX, STREAM_BYTES_MAX};
use super::{Stream, Streams};
use crate::kv::Kv;
use crate::shard::sessions::MEMORY_MAX;
use crate::shard::shares::Shares;
use crate::stores::{Store, Usage};

/// A namespace's messages are refused once its events have this many times the memory that is still
/// free. So the largest namespace stops first, and leaves a ninth or more to the others.
const HELD_PER_FREE_BYTE: u64 = 8;

impl Streams {
    /// The streams that the shard's limit counts.
    pub(super) const fn limited(&self, uses_disk: bool) -> &Shares<StreamId> {
        if uses_disk || self.keeps_events { &self.oldest_of_tasks } else { &self.oldest }
    }

    /// The use of the limit on the shard's events.
    pub(crate) fn shard_usage(&self, uses_disk: bool) -> Usage {
        Store::EventBytes.usage(self.limited(uses_disk).weight(), SHARD_BYTES_MAX)
    }

    /// The use of the limit on one session's events, if there is one.
    pub(crate) fn stream_usage(&self) -> Option<Usage> {
        let longest = self.long.get_max().map_or(0, |(bytes, _session)| *bytes);
        (!self.keeps_events).then(|| Store::SessionStreamBytes.usage(longest, STREAM_BYTES_MAX))
    }

    pub(crate) fn largest_user(&self, only_tasks: bool) -> Option<&str> {
        self.limited(only_tasks).heaviest()
    }

    /// The namespace whose sessions' events have the most memory.
    pub(crate) fn largest_in_memory(&self) -> Option<&str> {
        self.session_memory.heaviest()
    }

    /// The sessions that have a long stream, longest first, with its size.
    pub(crate) fn longest(&self) -> impl Iterator<Item = (&SessionId, u64)> {
        self.long.iter().rev().map(|(bytes, session)| (session, *bytes))
    }

    /// The size of the sessions' events, in memory and on disk.
    pub(crate) const fn transcript_bytes(&self) -> u64 {
        self.oldest.weight() - self.oldest_of_tasks.weight()
    }

    pub(crate) fn transcript_bytes_in(&self, namespace: &str) -> u64 {
        let of_tasks = self.oldest_of_tasks.of(namespace).map_or(0, |share| share.weight);
        self.bytes_in(namespace) - of_tasks
    }

    /// Each namespace that has events, with the size of those of its sessions.
    pub(crate) fn transcripts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.oldest.iter().map(|(namespace, _all)| (namespace, self.transcript_bytes_in(namespace)))
    }

    /// Checks that there is space for the events of a namespace's next turn. The events of a turn
    /// that has been accepted are never refused.
    pub(crate) fn check_message(&self, namespace: &str, kv: &Kv) -> Result<(), RequestError> {
        if !self.keeps_events {
            return Ok(());
        }

        let held = self.session_memory.of(namespace).map_or(0, |share| share.weight);
        let free = MEMORY_MAX.saturating_sub(self.session_memory());
        if held > free * HELD_PER_FREE_BYTE {
            return Err(RequestError::Full {
                what: format!(
                    "the part of namespace `{namespace}` in the shard's memory for events of sessions"
                ),
                next: "free disk space, remove sessions, or give them an event retention"
                    .to_owned(),
            });
        }

        kv.check_transcript_cap(namespace, self.transcript_bytes_in(namespace))
    }
}

/// Short streams stay out of the index, which would otherwise cost memory for every session.
pub(super) fn long_key(stream: &Stream) -> Option<(u64, SessionId)> {
    let StreamId::Session(session) = &stream.id else { return None };
    (stream.bytes >= STREAM_BYTES_MAX / 2).then(|| (stream.bytes, session.clone()))
}
