//! Brings back the state of sessions whose turn has come: reads it from its pack, and proposes it.
//!
//! The ledger lists those sessions, so a new leader takes up where the last one stopped. A session
//! whose pack cannot be read waits, and delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_ledger::{ColdRead, SessionRead, ShardCommand};
use quorate_types::session::SessionId;
use quorate_types::{GroupId, RequestError, Time};

use super::Leader;
use crate::context::Ctx;
use crate::io::{Effect, Ticket};

/// The sessions in progress, each of which holds up to 2 MiB. Further ones wait in the ledger.
const BUSY_MAX: usize = 32;
/// The pause of a session whose state could not be brought back.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Thawer {
    /// The sessions that are being loaded or proposed.
    busy: BTreeSet<SessionId>,
    loading: BTreeMap<Ticket, SessionId>,
    loaded: VecDeque<(SessionId, ShardCommand)>,
    paused: BTreeSet<SessionId>,
    /// The end of each pause, in order.
    pauses: VecDeque<(Time, SessionId)>,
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
    ) -> Option<(SessionId, ShardCommand)> {
        while let Some((_until, id)) =
            self.pauses.pop_front_if(|(until, _id)| *until <= cx.now.mono)
        {
            self.paused.remove(&id);
        }

        let ledger = cx.view.group(group)?;
        for id in ledger.waking_sessions().take(BUSY_MAX + self.paused.len()) {
            if self.busy.len() == BUSY_MAX {
                break;
            }
            if self.paused.contains(id) || self.busy.contains(id) || !ledger.may_thaw(id) {
                continue;
            }

            let read = ColdRead::new(cx.view.clone(), SessionRead::Thaw(id.clone()));
            let ticket = cx.emit_ticketed(|ticket| Effect::ReadSession(ticket, Box::new(read)));
            self.busy.insert(id.clone());
            self.loading.insert(ticket, id.clone());
        }
        self.loaded.pop_front()
    }

    pub(super) fn on_result(&mut self, now: Time, id: SessionId, has_failed: bool) {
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
                tracing::warn!(%error, "cannot read the state of a session; its turns wait");
                thawer.on_result(now, id, true);
            }
        }
    }
}
