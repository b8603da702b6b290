//! The external workers that ask for no work, because they drain or all of their slots are stuck.
//!
//! A worker is paused while its newest poll asks for no lease and no call, and routers leave it out.
//! The node that has the poll tells the others with each [`Sighting`](crate::frame::Sighting). A
//! pause ends unless it is repeated, so neither a lost frame nor a lost node leaves one behind.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::{AgentId, Incarnation};

use crate::context::Ctx;
use crate::message::Message;

/// Three reports, so that one may be lost.
const PAUSE_TTL: Duration = Duration::from_millis(1_500);

type Worker = (AgentId, Incarnation);

#[derive(Debug, Default)]
pub(super) struct Pauses {
    until: Deadlines<Worker>,
    /// The pauses that polls at this node have shown since its last report. A node that passed on
    /// what it has only heard would keep a pause alive for ever.
    unreported: BTreeSet<Worker>,
}

impl Pauses {
    pub(super) fn contains(&self, worker: Worker) -> bool {
        self.until.get(worker).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.until.is_empty()
    }

    pub(super) fn on_poll(&mut self, cx: &mut Ctx<'_>, worker: Worker, is_paused: bool) {
        if is_paused {
            self.unreported.insert(worker);
            self.extend(cx, worker);
        } else if self.contains(worker) {
            self.unreported.remove(&worker);
            self.until.cancel(worker);
            cx.post(Message::WorkerPaused(worker, false));
        }
    }

    pub(super) fn extend(&mut self, cx: &mut Ctx<'_>, worker: Worker) {
        if !self.contains(worker) {
            cx.post(Message::WorkerPaused(worker, true));
        }
        self.until.set(worker, cx.now.mono + PAUSE_TTL);
    }

    pub(super) fn expire(&mut self, cx: &mut Ctx<'_>) {
        while let Some(worker) = self.until.pop_expired(cx.now.mono) {
            cx.post(Message::WorkerPaused(worker, false));
        }
    }

    pub(super) fn take_unreported(&mut self) -> BTreeSet<Worker> {
        std::mem::take(&mut self.unreported)
    }
}
