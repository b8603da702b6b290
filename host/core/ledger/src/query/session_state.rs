//! Reads of the state of sessions.
//!
//! A page has stored values in order, and ends at a key part that is on disk. So a read loads only the
//! parts that it has come to. [`quorate_types::service::StateReader`] puts the pages of a list together.

use std::collections::BTreeMap;

use quorate_types::service::StateQuery;
use quorate_types::session::{PageVersion, SessionId, StatePage};
use quorate_types::state_list::{is_segment, list_end, owner, segment_prefix, unfinished_list};
use quorate_types::{Payload, RequestError, TaskId, cbor};

use crate::ledger::Ledger;
use crate::shard::cold::PackRef;
use crate::shard::journals::PAGE_BYTES_MAX;
use crate::shard::sessions::Sessions;

/// The largest state that a lease carries, which spares most turns a request.
const SMALL_STATE_BYTES: u64 = 16 << 10;
const SMALL_STATE_KEYS: u32 = 64;
/// The first page of a list is short, because many readers want only its last items.
const LIST_PAGE_BYTES_MAX: usize = 64 << 10;
/// A page of all values loads further parts until it has this size.
const LISTING_BYTES_MIN: usize = 64 << 10;

impl Ledger {
    /// Values of a session's state.
    ///
    /// # Errors
    /// `NotFound` for an unknown session, and `Unavailable` if some of the values are on disk: see
    /// [`crate::ColdRead`].
    pub fn session_state(
        &self,
        id: &SessionId,
        query: &StateQuery,
    ) -> Result<StatePage, RequestError> {
        let stream = self.session_stream(id).ok_or_else(|| id.not_found())?;
        let mut page = read_page(self.shard.sessions(), id, query)
            .map_err(|_place| RequestError::Unavailable("the state is still on disk".to_owned()))?;
        page.offset = self.shard.streams().resume_offset(stream);

        if page.cursor.is_some() {
            let (StateQuery::Key(stored) | StateQuery::After(stored)) = query;
            let grown_since = self.shard.sessions().rewrites.grown_since(id, owner(stored));
            let read_at = self.index();
            page.version =
                Some(PageVersion { read_at, grown_since: grown_since.unwrap_or(read_at) });
        }
        Ok(page)
    }

    /// A part on disk that a page needs.
    pub(crate) fn state_on_disk(&self, id: &SessionId, query: &StateQuery) -> Option<PackRef> {
        let sessions = self.shard.sessions();
        is_partly_on_disk(sessions, id).then(|| read_page(sessions, id, query).err())?
    }

    /// The whole state of a turn's session, if it is small. A worker node's copy has no sessions.
    pub fn small_state(&self, turn: TaskId) -> Option<BTreeMap<String, Payload>> {
        let sessions = self.shard.sessions();
        let session = sessions.get(self.session_of(turn)?)?;
        let is_large =
            session.state_bytes > SMALL_STATE_BYTES || session.state_keys > SMALL_STATE_KEYS;
        if is_large || is_partly_on_disk(sessions, &session.id) {
            return None;
        }

        let values = sessions.values(&session.id, "");
        values
            .map(|(key, value)| (!is_segment(key)).then(|| (key.to_owned(), value.clone())))
            .collect()
    }
}

fn is_partly_on_disk(sessions: &Sessions, id: &SessionId) -> bool {
    sessions.is_cold(id) || sessions.key_stubs_after(id, "").next().is_some()
}

/// Returns a page without its offset, or else a part that has to be loaded first.
fn read_page(
    sessions: &Sessions,
    id: &SessionId,
    query: &StateQuery,
) -> Result<StatePage, PackRef> {
    let reader = PageReader { sessions, id, page: StatePage::default() };
    let (page, end) = match query {
        StateQuery::Key(key) => {
            (reader.list(key, &segment_prefix(key), LIST_PAGE_BYTES_MAX)?, Some(list_end(key)))
        }
        StateQuery::After(after) if let Some(key) = unfinished_list(after) => {
            let mut page = reader.list(key, after, PAGE_BYTES_MAX)?;
            page.cursor.get_or_insert_with(|| list_end(key));
            (page, None)
        }
        StateQuery::After(after) => (reader.listing(after)?, None),
    };

    // A shared part may have any values in its range.
    let end = page.cursor.as_ref().or(end.as_ref());
    let shared = sessions.get(id).into_iter().flat_map(|session| &session.cold);
    let overlapping = shared.filter(|stub| match query {
        StateQuery::Key(key) => *stub.last >= **key,
        StateQuery::After(after) => *stub.last > **after,
    });
    let wanted = overlapping.filter(|stub| end.is_none_or(|end| *stub.first <= **end));
    let wanted = wanted.min_by_key(|stub| &stub.first).map(|stub| stub.place);
    wanted.map_or(Ok(page), Err)
}

struct PageReader<'a> {
    sessions: &'a Sessions,
    id: &'a SessionId,
    page: StatePage,
}

impl PageReader<'_> {
    fn listing(mut self, after: &str) -> Result<StatePage, PackRef> {
        self.fill(after, None, LISTING_BYTES_MIN, PAGE_BYTES_MAX)?;
        Ok(self.page)
    }

    /// The segments of a list after a stored key, and its head unless that would cost another load.
    fn list(mut self, key: &str, after: &str, bytes_max: usize) -> Result<StatePage, PackRef> {
        self.fill(after, Some(&list_end(key)), 1, bytes_max)?;

        if let Some(head) = self.sessions.key_stub(self.id, key) {
            if self.page.values.is_empty() {
                return Err(head.place);
            }
            self.cut();
        }
        let head = self.sessions.value(self.id, key);
        self.page.values.extend(head.map(|head| (key.to_owned(), head.clone())));
        Ok(self.page)
    }

    /// Adds values up to the key `end`, until the page has `bytes_max`. At a key part on disk, the page
    /// ends if it has `bytes_min`, and otherwise needs that part.
    fn fill(
        &mut self,
        after: &str,
        end: Option<&str>,
        bytes_min: usize,
        bytes_max: usize,
    ) -> Result<(), PackRef> {
        let is_in_range = |stored: &str| end.is_none_or(|end| stored <= end);
        let stub = self.sessions.key_stubs_after(self.id, after).next();
        let stub = stub.filter(|(first, _stub)| is_in_range(first));
        let values = self.sessions.values(self.id, after).take_while(|(stored, _value)| {
            is_in_range(stored) && stub.is_none_or(|(first, _stub)| *stored < first)
        });

        let mut bytes = 0;
        for (stored, value) in values {
            if bytes >= bytes_max && self.may_end_before(stored) {
                self.cut();
                return Ok(());
            }
            bytes += stored.len() + cbor::length(value);
            self.page.values.insert(stored.to_owned(), value.clone());
        }

        let Some((first, stub)) = stub else { return Ok(()) };
        if bytes < bytes_min || !self.may_end_before(first) {
            return Err(stub.place);
        }
        self.cut();
        Ok(())
    }

    /// A list's head needs its latest segment on the same page, because appends change that one.
    fn may_end_before(&self, next: &str) -> bool {
        self.page.values.last_key_value().is_some_and(|(last, _value)| last != owner(next))
    }

    fn cut(&mut self) {
        self.page.cursor = self.page.values.keys().next_back().cloned();
    }
}
