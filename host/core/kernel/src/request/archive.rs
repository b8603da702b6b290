//! Requests that read archived tasks, or sessions on disk. The runtime loads their records into a
//! copy of the view, on which the request's action then runs.

use std::collections::BTreeMap;

use quorate_ledger::{ArchiveRead, ColdRead, Views};
use quorate_types::RequestError;

use super::Requests;
use super::plan::{Action, Records};
use crate::context::Ctx;
use crate::frame::reject;
use crate::io::{Effect, Ticket};
use crate::message::PendingId;

/// Reads in progress, each of which may hold 64 MiB of records. Further ones wait.
const LOADING_MAX: usize = 4;

#[derive(Debug)]
struct Suspended {
    action: Action,
    stale: bool,
}

/// The table of pending requests bounds those that wait.
#[derive(Debug, Default)]
pub(super) struct ArchiveReads {
    /// Ids ascend, so the oldest is first.
    waiting: BTreeMap<PendingId, (Records, Suspended)>,
    loading: BTreeMap<Ticket, (PendingId, Suspended)>,
}

impl ArchiveReads {
    /// Forgets a request that has ended. If its records are being loaded, they are dropped later.
    pub(super) fn remove(&mut self, id: PendingId) {
        self.waiting.remove(&id);
    }

    fn start_next(&mut self, cx: &mut Ctx<'_>) {
        if self.loading.len() < LOADING_MAX
            && let Some((id, (read, suspended))) = self.waiting.pop_first()
        {
            let views = cx.view.clone();
            let ticket = cx.emit_ticketed(|ticket| match read {
                Records::Tasks(read) => Effect::ReadArchive(ticket, ArchiveRead::new(views, read)),
                Records::Session(read) => {
                    Effect::ReadSession(ticket, Box::new(ColdRead::new(views, read)))
                }
            });
            self.loading.insert(ticket, (id, suspended));
        }
    }
}

impl Requests {
    pub(super) fn act_with_records(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        read: Records,
        action: Action,
        stale: bool,
    ) {
        let may_be_on_disk = match &read {
            Records::Tasks(read) => cx.view.may_need_archive(read),
            Records::Session(read) => cx.view.is_on_disk(read),
        };
        if !may_be_on_disk {
            return self.act(cx, id, action, stale);
        }

        self.archive.waiting.insert(id, (read, Suspended { action, stale }));
        self.archive.start_next(cx);
    }

    pub(crate) fn on_archive_read(
        &mut self,
        cx: &mut Ctx<'_>,
        ticket: Ticket,
        result: Result<Views, RequestError>,
    ) {
        let Some((id, Suspended { action, stale })) = self.archive.loading.remove(&ticket) else {
            return;
        };
        self.archive.start_next(cx);
        match result {
            Ok(_) if self.pending.get(id).is_none() => {}
            Ok(views) => self.act(&mut cx.with_view(&views), id, action, stale),
            Err(error) => self.finish(cx, id, reject(error)),
        }
    }
}
