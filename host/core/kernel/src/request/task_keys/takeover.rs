//! Makes a new arbiter's replicas show every task for which its predecessor reserved a key.
//!
//! The arbiter asks the leader of each shard to flush its submissions. Those that are not proposed
//! yet then reserve their keys again, and the others are committed or lost for good. A read barrier
//! brings the committed ones here. Until then, the arbiter reserves nothing.

use std::collections::BTreeMap;

use quorate_types::{GroupId, Request, Term};

use super::term_of;
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{OpResult, Operation};
use crate::message::{PendingId, Target};
use crate::request::Requests;
use crate::request::pending::Origin;

#[derive(Debug, Default)]
struct Takeover {
    /// The term in which it began, unless it has been voided since.
    term: Option<Term>,
    /// The flushes and the final barrier that have not ended.
    steps_left: usize,
    failure: Option<OpResult>,
    /// The requests for reservations. A takeover's steps time out, which bounds the list.
    waiting: Vec<PendingId>,
}

/// The latest takeover of each shard's keys.
#[derive(Debug, Default)]
pub(super) struct Takeovers(BTreeMap<GroupId, Takeover>);

impl Takeovers {
    pub(super) fn is_complete(&self, cx: &Ctx<'_>, home: GroupId) -> bool {
        self.0.get(&home).is_some_and(|it| it.steps_left == 0 && it.term == Some(term_of(cx, home)))
    }

    pub(super) fn void_all(&mut self) {
        self.0.values_mut().for_each(|takeover| takeover.term = None);
    }
}

impl Requests {
    /// Dispatches a request again after the running takeover, or after a new one.
    pub(super) fn await_takeover(&mut self, cx: &mut Ctx<'_>, id: PendingId, home: GroupId) {
        let takeover = self.task_keys.takeovers.0.entry(home).or_default();
        takeover.waiting.push(id);
        if takeover.steps_left > 0 {
            return;
        }

        takeover.term = Some(term_of(cx, home));
        takeover.steps_left = cx.config.layout.shards().count() + 1;
        for shard in cx.config.layout.shards() {
            let leader = Target::Leader(shard);
            self.start(
                cx,
                Origin::Takeover(home),
                leader,
                Operation::FlushSubmissions,
                INTERNAL_TIMEOUT,
            );
        }
    }

    pub(in crate::request) fn on_takeover_step(
        &mut self,
        cx: &mut Ctx<'_>,
        home: GroupId,
        result: OpResult,
    ) {
        let Some(takeover) = self.task_keys.takeovers.0.get_mut(&home) else {
            unreachable!("shard {home} has a step but no takeover")
        };
        takeover.steps_left -= 1;
        if result.is_err() {
            takeover.term = None;
            takeover.failure = Some(result);
        }

        if takeover.steps_left == 1 {
            let barrier = Request::ReadBarrier(cx.config.layout.shards().collect());
            let local = Target::Node(cx.config.node);
            self.start(cx, Origin::Takeover(home), local, barrier.into(), INTERNAL_TIMEOUT);
        } else if takeover.steps_left == 0 {
            let failure = takeover.failure.take();
            for id in std::mem::take(&mut takeover.waiting) {
                match &failure {
                    Some(failure) => self.finish(cx, id, failure.clone()),
                    None => self.dispatch(cx, id),
                }
            }
        }
    }
}
