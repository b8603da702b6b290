//! Tells the worker's node how much work it may send.
//!
//! Credits stand for a short time, in which the node fills every slot that becomes free. The worker
//! sends the next ones before they end. That shows that it is alive, and lists what it holds, so a
//! delivery needs no acknowledgement.

use std::task::Poll;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::http::Registered;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use quorate_types::worker_stream::{self, WorkRequest};

use crate::context::Cx;
use crate::event::Level;
use crate::jobs::Jobs;
use crate::millis;
use crate::net::{ChannelId, Fault, RETRY_PAUSE, Retry, Ticket};

/// The time between the credits of a worker with jobs. It learns this much later of a cancelled call.
const BUSY_PERIOD: Duration = Duration::from_millis(250);
const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// The time by which credits outlast their period, so that the next ones arrive first.
const OVERLAP: Duration = Duration::from_millis(200);
/// The period of credits for nothing while credits for work are open. The node follows those that
/// arrive last, and the two may cross.
const CROSSING_PERIOD: Duration = Duration::from_millis(100);
/// Broadcasts without replies take no slot at the node. The worker asks for no calls while this many
/// jobs wait for a local slot, so that further messages stay in the node's bounded mailbox.
const BACKLOG_MAX: usize = 1024;

/// The calls that one delivery may have, however few the slots. The node keeps leases and calls
/// within the slots anyway, and broadcasts would otherwise take a round trip each.
const DELIVERY_MIN: u32 = 256;

/// The kinds of credits, each of which replaces another at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Standing,
    /// Stuck functions or waiting broadcasts have lowered the limits, for one delivery.
    Limited,
    /// No work, so that the cluster routes no calls here. Cancelled calls are still reported.
    Paused,
}

struct Sent {
    ticket: Ticket,
    kind: Kind,
}

/// The credits that were sent last.
#[derive(Clone, Copy)]
struct Latest {
    ticket: Ticket,
    kind: Kind,
    home: ChannelId,
    sent_at: Time,
    renew_at: Time,
}

pub(super) struct Credits {
    slots: u32,
    pub(super) is_available: bool,
    /// The credits that have not ended.
    open: Vec<Sent>,
    latest: Option<Latest>,
    paused_until: Time,
    has_succeeded: bool,
}

impl Credits {
    pub(super) const fn new(slots: u32) -> Self {
        Self {
            slots,
            is_available: true,
            open: Vec::new(),
            latest: None,
            paused_until: Time::ZERO,
            has_succeeded: false,
        }
    }

    pub(super) const fn is_unlimited(&self) -> bool {
        matches!(self.latest, Some(Latest { kind: Kind::Standing, .. }))
    }

    /// Whether credits for work have yet to end.
    pub(super) fn may_deliver(&self) -> bool {
        self.open.iter().any(|sent| sent.kind != Kind::Paused)
    }

    /// Whether any credits have ended in order since the last call.
    pub(super) const fn take_success(&mut self) -> bool {
        std::mem::replace(&mut self.has_succeeded, false)
    }

    pub(super) fn cancel(&mut self, cx: &mut Cx<'_>) {
        self.open.drain(..).for_each(|sent| cx.cancel(sent.ticket));
        self.latest = None;
    }

    /// Fails if a node refuses credits for a reason that does not pass.
    pub(super) fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        jobs: &Jobs,
        agent: Registered,
        home: Option<ChannelId>,
    ) -> Result<(), Fault> {
        self.receive(cx)?;

        let Some(home) = home else { return Ok(()) };
        let (kind, max_leases, max_calls) = self.limits(cx, jobs);
        if !self.is_due(cx, jobs, kind, home) {
            return Ok(());
        }

        let period = match kind {
            Kind::Paused if self.may_deliver() => CROSSING_PERIOD,
            Kind::Standing | Kind::Paused if jobs.running() == 0 => IDLE_PERIOD,
            Kind::Standing | Kind::Paused | Kind::Limited => BUSY_PERIOD,
        };
        let credits = worker_stream::Credits {
            agent,
            max: self.slots.max(DELIVERY_MIN),
            max_leases,
            max_calls,
            is_standing: kind == Kind::Standing,
            wait_ms: millis(period + OVERLAP),
            holding: jobs.tokens().collect(),
            running: jobs.awaited_calls().take(EXCHANGE_ITEMS_MAX).collect(),
        };

        let ticket = cx.send(WorkRequest::Credits(Box::new(credits)), Retry::Never);
        self.open.push(Sent { ticket, kind });
        self.latest =
            Some(Latest { ticket, kind, home, sent_at: cx.now, renew_at: cx.now + period });
        self.is_due(cx, jobs, kind, home);
        Ok(())
    }

    fn receive(&mut self, cx: &mut Cx<'_>) -> Result<(), Fault> {
        let mut index = 0;

        while let Some(sent) = self.open.get(index) {
            let Poll::Ready(answer) = cx.answer(sent.ticket) else {
                index += 1;
                continue;
            };
            self.open.remove(index);

            match answer {
                Ok(_done) => self.has_succeeded = true,
                Err(fault) if fault.is_transient() || matches!(fault, Fault::TooLarge(_)) => {
                    cx.shared.log(Level::Debug, "worker", "cannot ask for work yet", &fault);
                    // The search for a new route has its own pauses.
                    if !matches!(fault, Fault::Lost(_)) {
                        self.paused_until = cx.now + RETRY_PAUSE;
                    }
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(())
    }

    /// The kind of credits that the worker can give now, with its limits for leases and for calls.
    fn limits(&self, cx: &Cx<'_>, jobs: &Jobs) -> (Kind, Option<u32>, Option<u32>) {
        let shared = &cx.shared;
        if shared.drain.has_begun() || !self.is_available {
            return (Kind::Paused, Some(0), Some(0));
        }

        let max_leases = shared.task_slots.limit(|| jobs.tokens().count());
        let mut max_calls = shared.call_slots.limit(|| jobs.awaited_calls().count());
        if shared.call_slots.waiting() >= BACKLOG_MAX {
            max_calls = Some(0);
        }

        let kind = if max_leases.or(max_calls).is_some() { Kind::Limited } else { Kind::Standing };
        (kind, if shared.functions.takes_tasks() { max_leases } else { Some(0) }, max_calls)
    }

    fn is_due(&self, cx: &mut Cx<'_>, jobs: &Jobs, kind: Kind, home: ChannelId) -> bool {
        let Some(latest) = self.latest.filter(|latest| latest.home == home) else { return true };
        if !cx.is_due(self.paused_until) {
            return false;
        }

        let has_ended = self.open.iter().all(|sent| sent.ticket != latest.ticket);
        if has_ended || latest.kind != kind {
            return true;
        }

        // Two limited credits at once would add up.
        let renew_at = if jobs.running() > 0 {
            latest.renew_at.min(latest.sent_at + BUSY_PERIOD)
        } else {
            latest.renew_at
        };
        kind != Kind::Limited && cx.is_due(renew_at)
    }
}
