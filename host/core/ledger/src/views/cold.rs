//! Prepares a read of a session whose data is on disk, by loading its parts into a copy of the views.
//! The caller fetches the packs: it asks which part is wanted and loads that, until none is.

use std::sync::Arc;

use quorate_types::service::{EventQuery, StateQuery, StreamId};
use quorate_types::session::SessionId;
use quorate_types::{Digest, GroupId};

use super::Views;
use crate::command::ShardCommand;
use crate::shard::cold::PackRef;
use crate::shard::packs::PackError;
use crate::shard::session_packs::{PartContent, read_part};
use crate::shard::sessions::Values;

/// The data of a session that a request reads.
#[derive(Clone, Debug)]
pub enum SessionRead {
    /// A key or a page of the state.
    State(SessionId, StateQuery),
    /// The ends of the latest turns.
    Turns(SessionId),
    /// The next page of events.
    Events(EventQuery),
    /// One part of the state, for [`ColdRead::into_thaw`].
    Thaw(SessionId),
}

impl SessionRead {
    /// The session, unless this is a read of a task's events.
    pub const fn session(&self) -> Option<&SessionId> {
        match self {
            Self::State(id, _)
            | Self::Turns(id)
            | Self::Thaw(id)
            | Self::Events(EventQuery { stream: StreamId::Session(id), .. }) => Some(id),
            Self::Events(_) => None,
        }
    }
}

/// A read whose parts are being loaded. Clones are cheap and independent.
#[derive(Clone, Debug)]
pub struct ColdRead {
    views: Views,
    read: SessionRead,
    thawed: Option<Values>,
}

impl Views {
    /// Whether a read has to load a part before it can be answered.
    pub fn is_on_disk(&self, read: &SessionRead) -> bool {
        self.wanted_part(read).is_some()
    }

    fn wanted_part(&self, read: &SessionRead) -> Option<PackRef> {
        let ledger = self.group(read.session()?.group(self.layout))?;
        match read {
            SessionRead::State(id, query) => ledger.state_on_disk(id, query),
            SessionRead::Turns(id) => ledger.turns_on_disk(id),
            SessionRead::Events(query) => ledger.events_on_disk(query),
            SessionRead::Thaw(id) => Some(ledger.shard.sessions().get(id)?.cold.first()?.place),
        }
    }
}

impl ColdRead {
    /// Starts a read of this state, which later entries do not affect.
    pub const fn new(views: Views, read: SessionRead) -> Self {
        Self { views, read, thawed: None }
    }

    /// The session that is read.
    pub const fn session(&self) -> Option<&SessionId> {
        self.read.session()
    }

    fn wanted_part(&self) -> Option<PackRef> {
        if self.thawed.is_some() {
            return None;
        }
        self.views.wanted_part(&self.read)
    }

    /// The pack to load next.
    pub fn wanted(&self) -> Option<Digest> {
        self.wanted_part().map(|place| place.pack)
    }

    /// Loads a part from the content of the wanted pack.
    ///
    /// # Errors
    /// Fails, and changes nothing, unless the content has that part.
    pub fn load(&mut self, content: &[u8]) -> Result<(), PackError> {
        let Some((place, id)) = self.wanted_part().zip(self.read.session()) else { return Ok(()) };
        let part = read_part(content, id, place.checksum)?;
        if part.checksum(id) != place.checksum {
            return Err(PackError::Malformed("a part has another checksum".to_owned()));
        }

        let GroupId(group) = id.group(self.views.layout);
        match (part, &self.read) {
            (PartContent::State(values), SessionRead::Thaw(_)) => self.thawed = Some(values),
            (part, _) => {
                let ledger =
                    usize::try_from(group).ok().and_then(|it| self.views.groups.get_mut(it));
                let ledger = ledger.unwrap_or_else(|| unreachable!("group {group} had the stub"));
                Arc::make_mut(ledger).shard.load_part(id, part);
            }
        }
        Ok(())
    }

    /// The views with the loaded parts in memory.
    pub fn into_views(self) -> Views {
        self.views
    }

    /// The command that brings back the part which a [`SessionRead::Thaw`] has loaded.
    pub fn into_thaw(self) -> Option<ShardCommand> {
        Some(ShardCommand::ThawState(self.read.session()?.clone(), self.thawed?))
    }
}
