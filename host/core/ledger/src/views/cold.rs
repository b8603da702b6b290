//! Prepares a read of a session or a journal that is on disk, by loading its parts into a copy of the
//! views. Events need no copy. The caller fetches the packs: it asks which part is wanted and loads
//! that, until none is.

use std::sync::Arc;

use quorate_types::service::{StateQuery, StreamId};
use quorate_types::session::SessionId;
use quorate_types::{Digest, GroupId, TaskId};

use super::Views;
use crate::command::ShardCommand;
use crate::ledger::Ledger;
use crate::query::{EventPart, LoadedEvents};
use crate::shard::cold::PackRef;
use crate::shard::packs::PackError;
use crate::shard::session_packs::{PartContent, read_part, read_values};

/// The packs that one page of a journal reads. Each value may be in another, and a short page is
/// better than one that misses its deadline.
const JOURNAL_LOADS_MAX: u32 = 16;

/// The data of a session or a journal that a request reads.
#[derive(Clone, Debug)]
pub enum SessionRead {
    /// A key or a page of the state.
    State(SessionId, StateQuery),
    /// The ends of the latest turns.
    Turns(SessionId),
    /// A part of a stream, for [`ColdRead::into_events`].
    Events(EventPart),
    /// One part of the state, for [`ColdRead::into_thaw`].
    Thaw(SessionId),
    /// The page of a journal that follows a `seq`.
    Journal(TaskId, u64),
    /// The values of a journal that one pack has, for [`ColdRead::into_thaw`].
    ThawJournal(TaskId),
}

impl SessionRead {
    /// The session or the task that is read.
    pub fn owner(&self) -> StreamId {
        match self {
            Self::State(id, _) | Self::Turns(id) | Self::Thaw(id) => StreamId::Session(id.clone()),
            Self::Events(part) => StreamId::Session(part.session.clone()),
            Self::Journal(task, _) | Self::ThawJournal(task) => StreamId::Task(*task),
        }
    }
}

/// A read whose parts are being loaded. Clones are cheap and independent.
#[derive(Clone, Debug)]
pub struct ColdRead {
    views: Views,
    read: SessionRead,
    loads: u32,
    thawed: Option<ShardCommand>,
    events: Option<Arc<LoadedEvents>>,
}

impl Views {
    /// Whether a read has to load a part before it can be answered.
    pub fn is_on_disk(&self, read: &SessionRead) -> bool {
        self.wanted_part(read).is_some()
    }

    fn group_of(&self, read: &SessionRead) -> Option<GroupId> {
        match read.owner() {
            StreamId::Session(id) => Some(id.group(self.layout)),
            StreamId::Task(task) => self.layout.group_of_task(task),
        }
    }

    fn wanted_part(&self, read: &SessionRead) -> Option<PackRef> {
        let ledger = self.group(self.group_of(read)?)?;
        match read {
            SessionRead::State(id, query) => ledger.state_on_disk(id, query),
            SessionRead::Turns(id) => ledger.turns_on_disk(id),
            SessionRead::Events(part) => Some(part.place),
            SessionRead::Thaw(id) => Some(ledger.shard.sessions().get(id)?.cold.first()?.place),
            SessionRead::Journal(task, after) => {
                ledger.shard.journals().page_on_disk(*task, *after)
            }
            SessionRead::ThawJournal(task) => ledger.shard.journals().first_place(*task),
        }
    }
}

impl ColdRead {
    /// Starts a read of this state, which later entries do not affect.
    pub const fn new(views: Views, read: SessionRead) -> Self {
        Self { views, read, loads: 0, thawed: None, events: None }
    }

    /// The session or the task that is read.
    pub fn owner(&self) -> StreamId {
        self.read.owner()
    }

    fn wanted_part(&self) -> Option<PackRef> {
        let is_journal = matches!(self.read, SessionRead::Journal(..));
        let is_done = self.thawed.is_some() || self.events.is_some();
        if is_done || (is_journal && self.loads >= JOURNAL_LOADS_MAX) {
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
        let Some(place) = self.wanted_part() else { return Ok(()) };
        if let SessionRead::Events(part) = &self.read {
            self.events = Some(Arc::new(LoadedEvents::read(content, part)?));
            return Ok(());
        }

        match self.read.owner() {
            StreamId::Session(id) => self.load_part(content, &id, place)?,
            StreamId::Task(task) => self.load_values(content, task, place)?,
        }
        self.loads += 1;
        Ok(())
    }

    fn load_part(
        &mut self,
        content: &[u8],
        id: &SessionId,
        place: PackRef,
    ) -> Result<(), PackError> {
        let part = read_part(content, id, place.checksum)?;
        if part.checksum() != place.checksum {
            return Err(PackError::Malformed("a part has another checksum".to_owned()));
        }

        match (part, &self.read) {
            (PartContent::State(id, values), SessionRead::Thaw(_)) => {
                self.thawed = Some(ShardCommand::ThawState(id, values));
            }
            (part, _) => Arc::make_mut(self.ledger()).shard.load_part(part),
        }
        Ok(())
    }

    fn load_values(
        &mut self,
        content: &[u8],
        task: TaskId,
        wanted: PackRef,
    ) -> Result<(), PackError> {
        let mut values = read_values(content, task)?;
        let journals = self.ledger().shard.journals();
        values.retain(|(name, value)| journals.awaiting(task, name, value).is_some());
        if !values.iter().any(|(name, _value)| journals.place_of(task, name) == Some(wanted)) {
            return Err(PackError::Malformed("a value is missing".to_owned()));
        }

        if matches!(self.read, SessionRead::ThawJournal(_)) {
            self.thawed = Some(ShardCommand::ThawJournal(task, values));
        } else {
            Arc::make_mut(self.ledger()).shard.load_values(task, values);
        }
        Ok(())
    }

    fn ledger(&mut self) -> &mut Arc<Ledger> {
        let index =
            self.views.group_of(&self.read).and_then(|GroupId(it)| usize::try_from(it).ok());
        let ledger = index.and_then(|index| self.views.groups.get_mut(index));
        ledger.unwrap_or_else(|| unreachable!("a group had the stub"))
    }

    /// The views with the loaded parts in memory.
    pub fn into_views(self) -> Views {
        self.views
    }

    /// The events that a read of a stream's part has loaded.
    pub fn into_events(self) -> Option<Arc<LoadedEvents>> {
        self.events
    }

    /// The command that brings back what a read for a thaw has loaded.
    pub fn into_thaw(self) -> Option<ShardCommand> {
        self.thawed
    }
}
