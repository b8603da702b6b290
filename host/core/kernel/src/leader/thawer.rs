//! Brings back the state of sessions whose turn has come: reads it from its pack, and proposes it.
//! It does the same for the journals of completed tasks, so that they can be archived.
//!
//! The ledger lists those sessions, so a new leader takes up where the last one stopped. A session
//! whose pack cannot be read waits, and delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_ledger::{ColdRead, SessionRead, ShardCommand};
use quorate_types::service::StreamId;
use quorate_types::{GroupId, RequestError, Time};

use super::Leader;
use crate::context::Ctx;
use crate::io::{Effect, Ticket};

/// The sessions in progress, each of which holds up to 2 MiB. Further ones wait in the ledger.
const BUSY_MAX: usize = 32;
/// The pause of a session whose state could not be brought back.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// A lost pack fails each try of each of its sessions, so only one failure in this time is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Thawer {
    /// The sessions that are being loaded or proposed.
    busy: BTreeSet<StreamId>,
    loading: BTreeMap<Ticket, StreamId>,
    loaded: VecDeque<(StreamId, ShardCommand)>,
    paused: BTreeSet<StreamId>,
    /// The end of each pause, in order.
    pauses: VecDeque<(Time, StreamId)>,
    next_warning: Time,
}

impl Thawer {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.pauses.front().map(|(until, _id)| *until)
    }

    /// Returns the next command to propose, whose result must reach [`Self::on_result`].
    pub(super) fn poll(
        &mut self,
        cx: &mut Ctx<'_>,
        group: GroupId,
    ) -> Option<(StreamId, ShardCommand)> {
        while let Some((_until, id)) =
            self.pauses.pop_front_if(|(until, _id)| *until <= cx.now.mono)
        {
            self.paused.remove(&id);
        }

        let ledger = cx.view.group(group)?;
        let examined = BUSY_MAX + self.paused.len();
        let sessions = ledger.waking_sessions().take(examined).filter(|id| ledger.may_thaw(id));
        let journals =
            ledger.completed_cold_journals().take(examined).map(SessionRead::ThawJournal);

        // A user waits for a session, and nobody for a journal.
        for read in sessions.cloned().map(SessionRead::Thaw).chain(journals) {
            let id = read.owner();
            let is_journal = matches!(id, StreamId::Task(_));
            if self.busy.len() >= if is_journal { BUSY_MAX / 4 } else { BUSY_MAX } {
                break;
            }
            if self.paused.contains(&id) || self.busy.contains(&id) {
                continue;
            }

            let read = ColdRead::new(cx.view.clone(), read);
            let ticket = cx.emit_ticketed(|ticket| Effect::ReadSession(ticket, Box::new(read)));
            self.busy.insert(id.clone());
            self.loading.insert(ticket, id);
        }
        self.loaded.pop_front()
    }

    pub(super) fn on_result(&mut self, now: Time, id: StreamId, has_failed: bool) {
        self.busy.remove(&id);
        if has_failed {
            self.paused.insert(id.clone());
            self.pauses.push_back((now + RETRY_DELAY, id));
        }
    }
}

impl Leader {
    pub(crate) fn awaits_session(&self, ticket: Ticket) -> bool {
        self.groups.values().any(|led| led.thawer.loading.contains_key(&ticket))
    }

    pub(crate) fn on_session_read(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<ColdRead, RequestError>,
    ) {
        let mut thawers = self.groups.values_mut().map(|led| &mut led.thawer);
        let found = thawers.find_map(|thawer| Some((thawer.loading.remove(&ticket)?, thawer)));
        let Some((id, thawer)) = found else { return };

        match result.map(ColdRead::into_thaw) {
            Ok(Some(command)) => thawer.loaded.push_back((id, command)),
            Ok(None) => thawer.on_result(now, id, false),
            Err(error) => {
                if thawer.next_warning <= now {
                    tracing::warn!(%error, "cannot bring a session or a journal back from disk");
                    thawer.next_warning = now + WARNING_INTERVAL;
                }
                thawer.on_result(now, id, true);
            }
        }
    }
}
