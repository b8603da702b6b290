//! A task's messages to sessions. The journal entry makes each one happen once.

use std::collections::BTreeSet;

use quorate_types::session::SessionId;
use quorate_types::workflow::{EntryContent, EntryKind, JournalWrite};
use quorate_types::{GroupId, RequestError, Submission, TaskSpec, Token};

use super::table::Journals;
use crate::limits::{check_task_or_turn, check_timer};
use crate::shard::context::Ctx;
use crate::shard::task::Task;

/// The turn as its sender's shard completes it.
fn addressed(sender: &Task, mut turn: Submission) -> Submission {
    let TaskSpec { namespace, trace, .. } = &mut turn.spec;
    namespace.clone_from(&sender.spec.namespace);
    *trace = sender.spec.trace;
    turn
}

/// The shard of the turn's session, unless that is the sender's own.
fn other_shard(cx: &Ctx<'_>, sender: &Task, turn: &Submission) -> Option<GroupId> {
    let layout = cx.outbox.layout();
    let to = layout.group_of_submission(turn);
    (Some(to) != layout.group_of_task(sender.id)).then_some(to)
}

/// Validates a new message. The leader has checked that its session has space for it.
pub(super) fn check_send(
    cx: &Ctx<'_>,
    sender: &Task,
    name: &str,
    turn: &Submission,
) -> Result<(), RequestError> {
    let turn = addressed(sender, turn.clone());
    check_task_or_turn(&turn.spec, cx.streams.keeps_events())?;
    check_timer("delay_ms", turn.delay_ms)?;

    let reason = if turn.spec.session.is_none() {
        "names no `session`; add one, or spawn a child"
    } else if turn.spec.idempotency_key.is_some() {
        "has an idempotency key; remove it, because its name already identifies it"
    } else {
        return other_shard(cx, sender, &turn).map_or(Ok(()), |to| cx.outbox.check_space(to));
    };
    Err(RequestError::Invalid(format!("the message `{name}` {reason}")))
}

impl Journals {
    /// Checks the sessions of the sender's own shard again, because other writes may have committed
    /// since the leader's check. Only the leader can check another shard's.
    pub(super) fn check_receivers(
        &self,
        cx: &Ctx<'_>,
        sender: &Task,
        write: &JournalWrite,
    ) -> Result<(), RequestError> {
        let mut receivers = BTreeSet::new();
        for entry in &write.entries {
            let EntryContent::Send(turn) = &entry.content else { continue };
            let is_sent = self
                .entry(sender.id, &entry.name)
                .is_some_and(|it| it.content.kind == EntryKind::Step);

            let turn = addressed(sender, Submission::clone(turn));
            if !is_sent && other_shard(cx, sender, &turn).is_none() {
                receivers.extend(SessionId::of(&turn.spec));
            }
        }
        cx.store.sessions().check_sends(&receivers, cx.kv)
    }
}

pub(super) fn send(cx: &mut Ctx<'_>, sender: &Task, turn: Submission) {
    let turn = addressed(sender, turn);
    let token = sender.lease().map_or(Token(0), |lease| lease.token);
    match other_shard(cx, sender, &turn) {
        Some(to) => cx.outbox.push(to, token, turn, cx.store.blobs_mut()),
        None => _ = cx.create(turn, None, |_task| {}),
    }
}
