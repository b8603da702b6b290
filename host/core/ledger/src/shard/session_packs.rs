//! The commands that move the data of sessions to packs, and their state back.
//!
//! The leader writes parts of idle sessions into a pack. Once that is durable, it proposes the
//! pack, and every replica replaces the parts that have not changed meanwhile by stubs. Events and key
//! parts never return to memory: a read loads them into its own copy of the ledger. Before a turn,
//! the leader reads the shared parts of the state, and puts them in the log. The values of journals
//! use the same packs; see `journals::cold`.

mod draft;
mod event_parts;
mod file;
mod state_parts;

use std::sync::Arc;

use quorate_types::service::{KeySpan, SessionPack, Span, StreamId};
use quorate_types::session::SessionId;
use quorate_types::{RequestError, TaskId};

pub use self::draft::{SessionDraft, SessionDrafts};
pub(crate) use self::draft::{Source, rewrite};
pub(crate) use self::file::{
    PartContent, is_session_pack, read_events, read_part, read_values, session_pack_mentions,
};
pub use self::state_parts::{MergedPack, MergedParts};
use super::cold::PackRef;
use super::context::Ctx;
use super::journals::Journals;
use super::sessions::{Session, Values, key_checksum, values_checksum};
use super::streams::runs_checksum;
use super::task::Task;
use super::tasks::Tasks;
use super::turns;
use crate::blob_uses::UseKind;
use crate::outcome::{Outcome, StepResult};

/// Whether a turn is running, or a retry could run it again. A retry takes the turn's saves out of
/// the state and counts its events, so both must stay in memory.
fn may_run(session: &Session, tasks: &Tasks, turn: TaskId) -> bool {
    let is_latest =
        session.current == Some(turn) || session.last_run.is_some_and(|(_due, last)| last == turn);
    let is_open = |task: &Arc<Task>| {
        task.finished().is_none() || (task.result().is_none() && !task.is_stopped())
    };
    is_latest && tasks.get(turn).is_some_and(is_open)
}

fn may_freeze_state(session: &Session, tasks: &Tasks) -> bool {
    session.current.is_none()
        && !session.last_run.is_some_and(|(_due, turn)| may_run(session, tasks, turn))
}

/// Points each part of a pack to it, unless the part has changed or gone since it was written.
pub(super) fn adopt(cx: &mut Ctx<'_>, journals: &mut Journals, pack: SessionPack) {
    // Even if the pack is not needed after all, no later entry will refer to it.
    cx.store.blobs_mut().uses.note(pack.digest, UseKind::SessionPack);

    let pack_bytes = pack.parts.iter().map(|(_part, bytes)| *bytes).fold(0, u32::saturating_add);
    for (part, part_bytes) in pack.parts {
        let place = PackRef { pack: pack.digest, pack_bytes, part_bytes, checksum: part.checksum };
        let source = Source {
            sessions: cx.store.sessions(),
            streams: cx.streams,
            journals,
            tasks: cx.tasks(),
        };
        let is_on_disk = source.place_of(&part).is_some();

        match part.span {
            Span::State(id, ..) if is_on_disk => cx.store.sessions_mut().relocate(&id, place),
            Span::State(id, first, last) => freeze_state(cx, &id, &first, &last, place),
            Span::Key(span) if is_on_disk => {
                cx.store.sessions_mut().relocate_key(&span, place, cx.kv)
            }
            Span::Key(span) => freeze_key(cx, span, place),
            Span::Events(id, _first, last) if is_on_disk => {
                cx.streams.relocate(&StreamId::Session(id), last, place);
            }
            Span::Events(id, first, last) => freeze_events(cx, &id, first, last, place),
            Span::Value(task, name) => {
                journals.freeze(task, &name, place, &mut cx.store.journal_blobs());
            }
        }
    }
}

fn freeze_state(cx: &mut Ctx<'_>, id: &SessionId, first: &str, last: &str, place: PackRef) {
    let Some(session) = cx.store.sessions().get(id) else { return };
    let values = cx.store.sessions().values_between(id, first, last);

    let is_unchanged =
        values_checksum(id, &values) == place.checksum || cx.faults.injected().newer_value_replaced;
    if is_unchanged && may_freeze_state(session, cx.tasks()) {
        cx.store.freeze_state(id, values, place, cx.kv);
    }
}

fn freeze_key(cx: &mut Ctx<'_>, span: KeySpan, place: PackRef) {
    let sessions = cx.store.sessions();
    let Some(session) = sessions.get(&span.session) else { return };
    let (values, merged) = sessions.within(&span);

    let checksums = merged.iter().map(|stub| stub.place.checksum);
    let checksum = checksums.fold(key_checksum(&session.id, &values), u64::wrapping_add);
    let is_unchanged = checksum == place.checksum || cx.faults.injected().newer_value_replaced;
    // A shared part on disk could have values of the span.
    let is_whole = !values.is_empty() && session.cold.is_empty();
    if is_unchanged && is_whole && may_freeze_state(session, cx.tasks()) {
        cx.store.freeze_key(span, (values, merged), place, cx.kv);
    }
}

fn freeze_events(cx: &mut Ctx<'_>, id: &SessionId, first: u64, last: u64, place: PackRef) {
    let Some(session) = cx.store.sessions().get(id) else { return };
    let stream = StreamId::Session(session.id.clone());
    let Some(runs) = cx.streams.part_between(&stream, first, last) else { return };

    let is_settled = if runs.last().is_some_and(|run| run.ends_turn()) {
        runs.iter().all(|run| !may_run(session, cx.tasks(), run.task))
    } else {
        let open_block = cx.streams.open_block(session.current.and_then(|turn| cx.task(turn)));
        runs.is_sorted_by(|run, next| run.is_sealed_to(next, open_block))
    };
    if is_settled && runs_checksum(&runs) == place.checksum {
        cx.streams.freeze(&runs, place);
    }
}

pub(super) fn thaw_journal(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    task: TaskId,
    values: Values,
) -> StepResult {
    if !journals.thaw(task, values, &mut cx.store.journal_blobs()) {
        return Err(RequestError::Conflict(format!("task {task} has no such values on disk")));
    }
    Ok(Outcome::Done)
}

/// Brings a shared part of a session's state back. The last part lets the current turn run.
pub(super) fn thaw(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    id: &SessionId,
    values: Values,
) -> StepResult {
    if !cx.store.thaw_state(id, values, cx.kv) {
        return Err(RequestError::Conflict(format!("session `{id}` has no such state on disk")));
    }

    turns::wake_current(cx, journals, id);
    Ok(Outcome::Done)
}
