//! Decides when a draining worker hands a workflow over, and when its time is up.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::http::Registered;
use quorate_types::view::LeaseGrant;
use quorate_types::worker_stream::{SuccessorQuery, WorkAnswer, WorkRequest};

use crate::event::JobId;
use crate::net::{Requests, Retry, Ticket};

/// The time between the decisions on handovers.
pub(crate) const HANDOVER_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which the answer about a successor is used, and the timeout of its request.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The end of a drain is reserved for recording the last step and giving the task back.
const RESERVE_MAX: Duration = Duration::from_secs(1);
/// The time in which a task is handed over once the result for which a drain has waited is recorded.
const HANDOVER_TIME: Duration = Duration::from_secs(5);
/// After this time without a refusal, the cluster counts as gone, so that a stop can end.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The namespace, the capabilities and the queue of a task.
type Wanted = (String, Vec<String>, String);

#[derive(Default)]
struct Lookup {
    /// `None` until the first answer.
    is_found: Option<bool>,
    /// Whether a run has needed the answer since the last request.
    is_needed: bool,
    ticket: Option<Ticket>,
    expires_at: Time,
}

#[derive(Default)]
pub(crate) struct Drain {
    /// The start and the length of the drain.
    period: Option<(Time, Duration)>,
    /// Whether the successor can register only once this worker has gone.
    gives_way: bool,
    /// The longest step that this worker has run.
    longest_step: Duration,
    /// The time at which a write last found no space.
    refused_at: Time,
    /// The last time at which a result held the drain beyond its end.
    held_at: Option<Time>,
    successors: BTreeMap<Wanted, Lookup>,
}

impl Drain {
    pub(crate) fn begin(&mut self, now: Time, length: Duration) {
        self.period.get_or_insert((now, length));
    }

    pub(crate) const fn give_way(&mut self) {
        self.gives_way = true;
    }

    pub(crate) const fn has_begun(&self) -> bool {
        self.period.is_some()
    }

    pub(crate) fn on_step_ended(&mut self, took: Duration) {
        self.longest_step = self.longest_step.max(took);
    }

    pub(crate) const fn on_refusal(&mut self, now: Time) {
        self.refused_at = now;
    }

    pub(crate) fn time_left(&self, now: Time) -> Duration {
        self.period.map_or(Duration::MAX, |(start, length)| length.saturating_sub(now.since(start)))
    }

    /// Whether the end of the drain might cut off a step that starts now.
    pub(crate) fn is_ending(&self, now: Time) -> bool {
        let reserve = |(_start, length): (Time, Duration)| (length / 10).min(RESERVE_MAX);
        let is_late = |period| self.time_left(now) <= 2 * self.longest_step + reserve(period);
        self.gives_way || self.period.is_some_and(is_late)
    }

    pub(crate) fn is_half_over(&self, now: Time) -> bool {
        self.period.is_some_and(|(start, length)| now.since(start) >= length / 2)
    }

    /// Whether a result has kept the worker beyond its drain.
    pub(crate) const fn was_held(&self) -> bool {
        self.held_at.is_some()
    }

    /// The drain lasts for as long as the result of a step waits for space, because a step whose
    /// result is dropped would run again.
    pub(crate) fn has_timed_out(&mut self, now: Time, has_waiting_result: bool) -> bool {
        if !self.time_left(now).is_zero() {
            return false;
        }
        if has_waiting_result {
            self.held_at = Some(now);
            return now.since(self.refused_at) >= SILENCE_MAX;
        }
        self.held_at.is_none_or(|at| now.since(at) >= HANDOVER_TIME)
    }

    /// Whether another agent could take the task now, as far as the last lookup knows. Returns `None`
    /// at the start of the drain, while the first lookup may yet be answered.
    pub(crate) fn has_successor(&mut self, now: Time, grant: &LeaseGrant) -> Option<bool> {
        let spec = &grant.spec;
        let wanted = (spec.namespace.clone(), spec.capabilities.clone(), spec.queue.clone());
        let lookup = self.successors.entry(wanted).or_default();
        lookup.is_needed = true;

        let is_early = self.period.is_some_and(|(start, _length)| now < start + LOOKUP_INTERVAL);
        lookup.is_found.or((!is_early).then_some(false))
    }

    /// Keeps the answers fresh that runs have asked for. A failed lookup finds no successor.
    pub(crate) fn look_up_successors(
        &mut self,
        now: Time,
        requests: &mut Requests,
        agent: Registered,
    ) {
        for (wanted, lookup) in &mut self.successors {
            if let Some(Poll::Ready(answer)) =
                lookup.ticket.map(|ticket| requests.take_answer(ticket))
            {
                lookup.ticket = None;
                lookup.is_found = Some(answer == Ok(WorkAnswer::Found(true)));
                lookup.expires_at = now + LOOKUP_INTERVAL;
            }

            if lookup.ticket.is_none()
                && lookup.expires_at <= now
                && std::mem::take(&mut lookup.is_needed)
            {
                let (namespace, capabilities, queue) = wanted.clone();
                let query = SuccessorQuery { agent, namespace, capabilities, queue };
                let request = WorkRequest::FindSuccessor(Box::new(query));
                lookup.ticket = Some(requests.send(
                    now,
                    JobId::NONE,
                    request,
                    Retry::Never,
                    Some(LOOKUP_INTERVAL),
                ));
            }
        }
    }
}
