//! Turns what a job's run has for its handler into news.

use std::collections::BTreeMap;
use std::task::Poll;

use bytes::Bytes;
use quorate_worker::{
    Delivered, Failure, Need, OperationId, Order, StatePart, Turn, TurnState, WaitId,
    WorkflowFailure,
};
use serde_json::json;

use super::{Cx, Job};
use crate::batch::Outbox;
use crate::command::{RequestId, TryOutcome};
use crate::news::{Delivery, FailureKind, News};

/// A request apart from its list of operations.
const REQUEST_BYTES: usize = 512;

/// A request that is answered in the order of outcomes.
pub(super) enum Waiting {
    Outcomes { request: RequestId, operations: Vec<OperationId>, need: Need },
    Read(RequestId, StatePart),
    Save(RequestId),
}

/// A request that is answered as soon as possible.
pub(super) enum Pending {
    Read(RequestId, StatePart),
    Inspection(RequestId),
    Space(RequestId),
}

impl Waiting {
    pub(super) const fn request(&self) -> RequestId {
        match self {
            Self::Outcomes { request, .. } | Self::Read(request, _) | Self::Save(request) => {
                *request
            }
        }
    }

    fn operations(&self) -> &[OperationId] {
        if let Self::Outcomes { operations, .. } = self { operations } else { &[] }
    }

    pub(super) fn into_operations(self) -> Vec<OperationId> {
        if let Self::Outcomes { operations, .. } = self { operations } else { Vec::new() }
    }
}

impl Job {
    pub(crate) fn on_wake(&mut self, cx: &mut Cx<'_>, wait: WaitId) {
        // The run has waits of its own after the handler's return.
        if !self.waits.contains_key(&wait) {
            return;
        }
        let Some(turn) = cx.run().ok().and_then(|run| run.poll_wait(wait)) else { return };
        let Some(waiting) = self.waits.remove(&wait) else { return };

        let request = waiting.request();
        self.wait_ids.remove(&request);
        self.answered_in = cx.next_batch;
        self.may_be_overtaken = true;
        self.on_their_way.insert(request, waiting.operations().to_vec());

        let job = cx.id.0;
        match (waiting, turn) {
            (_waiting, Err(cancelled)) => interrupt(cx, request, &cancelled),
            (Waiting::Outcomes { operations, need, .. }, Ok(Turn::End(deliveries))) => {
                let met = cx.run().map(|run| run.last_met().to_vec()).unwrap_or_default();
                let deliveries = met.into_iter().zip(deliveries).collect();
                let Some(outcomes) = self.outcomes(cx, &operations, need, deliveries) else {
                    let failure = self.on_too_large(cx);
                    return self.fail(cx, failure);
                };
                cx.outbox.push(&News::Outcomes { job, request, outcomes });
            }
            (Waiting::Read(_, part), Ok(_turn)) => {
                self.ask_unordered(cx, Pending::Read(request, part));
            }
            (Waiting::Save(_), Ok(_turn)) => cx.outbox.push(&News::Done { job, request }),
            (Waiting::Outcomes { .. }, Ok(Turn::Start(_) | Turn::Abort)) => {
                unreachable!("a shared step gets orders instead")
            }
        }
        self.check_outbox(cx);
    }

    pub(crate) fn on_changed(&mut self, cx: &mut Cx<'_>) {
        let job = cx.id.0;
        let orders = cx.run().map(|run| run.take_orders()).unwrap_or_default();

        for order in orders {
            match order {
                Order::Try(step, id) => {
                    self.tried.insert(step, true);
                    cx.on_try_began(step, id);
                    cx.outbox.push(&News::Try { job, step, id });
                }
                Order::Abort(step) if self.is_trying(step) => {
                    self.tried.insert(step, false);
                    cx.on_try_ended(step, &TryOutcome::Cancelled);
                    cx.outbox.push(&News::AbortTry { job, step });
                }
                Order::Cancel(step) if self.is_trying(step) => {
                    cx.outbox.push(&News::CancelTry { job, step });
                }
                Order::Abort(_) | Order::Cancel(_) => {}
            }
        }

        for pending in std::mem::take(&mut self.pending) {
            self.ask_unordered(cx, pending);
        }
    }

    fn is_trying(&self, step: OperationId) -> bool {
        self.tried.get(&step) == Some(&true)
    }

    /// Answers a request, or keeps it until the job's next change.
    pub(super) fn ask_unordered(&mut self, cx: &mut Cx<'_>, pending: Pending) {
        if !self.check_outbox(cx) {
            return;
        }

        let job = cx.id.0;
        let answer = match &pending {
            Pending::Read(request, part) => match cx.state().map(|state| read(state, part)) {
                Ok(Poll::Pending) => None,
                Ok(Poll::Ready(Ok(value))) => {
                    let bytes = value.as_ref().map_or(0, Bytes::len);
                    self.held_bytes = self.held_bytes.saturating_add(bytes);

                    let data = value.map(|value| cx.outbox.attach(&value));
                    Some(News::Value { job, request: *request, data, error: None })
                }
                // The handler must not take an outage for a failure.
                Ok(Poll::Ready(Err(error))) if error.is_retryable() => return self.fail(cx, error),
                Ok(Poll::Ready(Err(error))) => {
                    let error = Some(error.to_string());
                    Some(News::Value { job, request: *request, data: None, error })
                }
                Err(_has_ended) => return,
            },
            Pending::Inspection(request) => cx.run().ok().and_then(|run| {
                let inspection = run.inspect()?;
                Some(News::Journal {
                    job,
                    request: *request,
                    entries: inspection.entries,
                    is_cancel_requested: inspection.is_cancel_requested,
                    is_stop: run.is_stop(),
                })
            }),
            Pending::Space(request) => {
                let has_space = cx.worker.feed(cx.id).is_some_and(|feed| feed.has_space());
                has_space.then_some(News::Done { job, request: *request })
            }
        };

        match answer {
            Some(answer) => cx.outbox.push(&answer),
            None => self.pending.push(pending),
        }
    }

    /// Fails the job if its layer asks for more than it takes. Returns whether the job goes on.
    fn check_outbox(&mut self, cx: &mut Cx<'_>) -> bool {
        let has_space = cx.outbox.len() <= cx.outbox_bytes_max;
        if !has_space {
            let failure = self.on_too_large(cx);
            self.fail(cx, failure);
        }
        has_space
    }

    pub(super) fn answers_held_bytes(&self) -> usize {
        let waits = self.waits.values().map(Waiting::operations);
        let answered = self.on_their_way.values().map(Vec::as_slice);
        let lists = waits.chain(answered).map(|list| REQUEST_BYTES + size_of_val(list));
        lists.sum::<usize>() + REQUEST_BYTES * self.pending.len()
    }

    /// The core has delivered each operation once, however often the wait lists it. Returns `None`
    /// if the copies would exceed the limit on memory.
    fn outcomes(
        &self,
        cx: &mut Cx<'_>,
        listed: &[OperationId],
        need: Need,
        deliveries: Vec<(OperationId, quorate_worker::Delivery)>,
    ) -> Option<Vec<Delivery>> {
        let is_as_listed = need == Need::One || deliveries.len() == listed.len();
        let described = deliveries
            .into_iter()
            .map(|(operation, delivery)| self.describe(cx.outbox, operation, delivery));
        if is_as_listed {
            return Some(described.collect());
        }

        let by_operation: BTreeMap<_, _> = described.map(|one| (one.operation, one)).collect();
        let copies = || listed.iter().filter_map(|operation| by_operation.get(operation));
        let texts = copies().flat_map(|one| [&one.error, &one.types]).flatten();

        let bytes = size_of::<Delivery>() * listed.len() + texts.map(String::len).sum::<usize>();
        (bytes <= cx.bytes_max).then(|| copies().cloned().collect())
    }

    fn describe(
        &self,
        outbox: &mut Outbox,
        operation: OperationId,
        delivery: quorate_worker::Delivery,
    ) -> Delivery {
        let is_local = self.tried.contains_key(&operation);
        let plain = Delivery { operation, ..Delivery::default() };

        let failure = match delivery {
            Ok(None) => return plain,
            Ok(Some(Delivered { data, .. })) if is_local && data.is_empty() => return plain,
            Ok(Some(Delivered { task, data, types, .. })) => {
                return Delivery { data: Some(outbox.attach(&data)), types, task, ..plain };
            }
            Err(failure) => failure,
        };

        let failed = Delivery { is_permanent: failure.is_permanent(), ..plain };
        if let Some(WorkflowFailure::Step { message, .. }) = failure.workflow_failure() {
            Delivery {
                failure: Some(FailureKind::Step),
                error: Some(message.clone()),
                is_recorded: !is_local,
                cause: failure.cause().filter(|_cause| !is_local).map(|it| outbox.attach(it)),
                ..failed
            }
        } else if let Some(WorkflowFailure::Child { id, error, .. }) = failure.workflow_failure() {
            let task = Some(*id).filter(|id| *id != quorate_types::TaskId::default());
            Delivery {
                failure: Some(FailureKind::Child),
                error: Some(error.clone()),
                task,
                ..failed
            }
        } else {
            let error = Some(failure.to_string());
            Delivery { failure: Some(FailureKind::Refusal), error, ..failed }
        }
    }
}

fn interrupt(cx: &mut Cx<'_>, request: RequestId, cancelled: &Failure) {
    let Ok(run) = cx.run() else { return };
    let is_stop = run.is_stop();
    let is_old = run.has_old_interruption();

    let events = cancelled.events().map(|events| cx.outbox.attach(events));
    cx.outbox.push(&News::Interrupted {
        job: cx.id.0,
        request,
        message: cancelled.to_string(),
        events,
        in_doubt: cancelled.in_doubt().to_vec(),
        is_stop,
        is_old,
    });
}

fn read(state: &mut TurnState, part: &StatePart) -> Poll<Result<Option<Bytes>, Failure>> {
    match part {
        StatePart::Value(key) => state.get(key),
        StatePart::Last(key, count) => state.get_last(key, *count),
        StatePart::Keys => state.keys().map_ok(|keys| Some(json!(keys).to_string().into())),
    }
}
