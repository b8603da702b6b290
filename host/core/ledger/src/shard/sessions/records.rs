//! The records of sessions, and their digests.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::service::KeySpan;
use quorate_types::session::SessionId;
use quorate_types::{Payload, TaskId, Time};

use crate::set_hash::{Canonical, HashWriter, RecordHash, canonical};
use crate::shard::cold::PackRef;

/// A turn's place in its line: the ledger time at which it is due, and then its id.
pub(crate) type Place = (Time, TaskId);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) created: Time,
    /// The time at which a turn last ended, or else `created`.
    pub(crate) active: Time,
    /// The idle time after which the session is deleted, or 0 for never.
    pub(crate) idle_ms: u64,
    /// The only turn that may run. It keeps that place until it ends, even while it is suspended.
    pub(crate) current: Option<TaskId>,
    /// The latest ended turn that had an attempt.
    pub(crate) last_run: Option<Place>,
    pub(crate) ended_turns: u64,
    /// These two include the state on disk.
    pub(crate) state_keys: u32,
    pub(crate) state_bytes: u64,
    /// The shared parts of the state that are on disk. Absent below feature level 27.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) cold: Vec<ColdValues>,
}

/// The stub of a shared part, which may have values of many keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ColdValues {
    pub(crate) place: PackRef,
    /// The lowest and the highest key.
    pub(crate) first: Arc<str>,
    pub(crate) last: Arc<str>,
    pub(super) keys: u32,
    pub(super) bytes: u64,
}

/// The stub of a part that has values of one key. Absent below feature level 28.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyStub {
    pub(crate) span: KeySpan,
    pub(crate) place: PackRef,
    /// The values with their stored keys.
    pub(crate) bytes: u64,
    /// Whether a save of the latest turn has replaced the values, which a retry would bring back.
    pub(super) is_displaced: bool,
}

impl Session {
    pub(in crate::shard) const fn new(id: SessionId, now: Time) -> Self {
        Self {
            id,
            created: now,
            active: now,
            idle_ms: 0,
            current: None,
            last_run: None,
            ended_turns: 0,
            state_keys: 0,
            state_bytes: 0,
            cold: Vec::new(),
        }
    }
}

/// A record in a snapshot. Sessions precede values.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SessionRecord {
    Session(Arc<Session>),
    Value(SessionId, Arc<str>, Arc<Payload>),
    /// See [`super::Sessions::uses_disk`].
    UsesDisk,
    KeyStub(Arc<KeyStub>),
}

canonical!(ColdValues { place, first, last, keys, bytes });
canonical!(KeySpan { session, key, newest, oldest });
canonical!(KeyStub { span, place, bytes, is_displaced });

impl Canonical for Session {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            ref id,
            created,
            active,
            idle_ms,
            current,
            last_run,
            ended_turns,
            state_keys,
            state_bytes,
            ref cold,
        } = *self;
        id.write(out);
        (created, active, idle_ms).write(out);
        (current, last_run, ended_turns).write(out);
        (state_keys, state_bytes).write(out);
        // Without stubs, the digest matches that of older feature levels.
        if !cold.is_empty() {
            cold.write(out);
        }
    }
}

impl SessionRecord {
    pub(super) fn hash(self) -> RecordHash {
        match self {
            Self::Session(session) => RecordHash::of("session", &session),
            Self::Value(session, key, value) => {
                RecordHash::of("session-value", &(session, key, value))
            }
            Self::KeyStub(stub) => RecordHash::of("session-key-stub", &stub),
            Self::UsesDisk => RecordHash::of("sessions-use-disk", &true),
        }
    }
}
