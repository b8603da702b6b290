//! The commands that move the data of sessions to packs, and their state back.
//!
//! The leader writes parts of idle sessions into a pack. Once that is durable, it proposes the
//! pack, and every replica replaces the parts that have not changed meanwhile by stubs. When a turn
//! needs the state, the leader reads it and puts it in the log. Events never return to memory: a
//! read loads them into its own copy of the ledger.

mod draft;
mod file;

use std::sync::Arc;

use quorate_types::service::{SessionPack, SessionPart, Span, StreamId};
use quorate_types::session::SessionId;
use quorate_types::{RequestError, TaskId};

pub use self::draft::{SessionDraft, SessionDrafts};
pub(crate) use self::draft::{Source, rewrite};
pub(crate) use self::file::{PartContent, is_session_pack, read_part, session_pack_mentions};
use super::cold::PackRef;
use super::context::Ctx;
use super::journals::Journals;
use super::sessions::{Session, Sessions, Values, values_checksum};
use super::streams::{Streams, runs_checksum};
use super::task::Task;
use super::tasks::Tasks;
use super::turns;
use crate::blob_uses::UseKind;
use crate::outcome::{Outcome, StepResult};

/// The place of a part, if it is on disk.
fn place_of(sessions: &Sessions, streams: &Streams, part: &SessionPart) -> Option<PackRef> {
    let place = match &part.span {
        Span::State(..) => sessions.stub(&part.session, part.checksum)?.place,
        Span::Events(_first, last) => {
            streams.stub(&StreamId::Session(part.session.clone()), *last)?.place
        }
    };
    (place.checksum == part.checksum).then_some(place)
}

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
pub(super) fn adopt(cx: &mut Ctx<'_>, pack: SessionPack) {
    // Even if the pack is not needed after all, no later entry will refer to it.
    cx.store.blobs_mut().uses.note(pack.digest, UseKind::SessionPack);

    let pack_bytes = pack.parts.iter().map(|(_part, bytes)| *bytes).fold(0, u32::saturating_add);
    for (part, part_bytes) in pack.parts {
        let place = PackRef { pack: pack.digest, pack_bytes, part_bytes, checksum: part.checksum };
        if place_of(cx.store.sessions(), cx.streams, &part).is_none() {
            freeze(cx, &part, place);
            continue;
        }

        match part.span {
            Span::State(..) => cx.store.sessions_mut().relocate(&part.session, place),
            Span::Events(_first, last) => {
                cx.streams.relocate(&StreamId::Session(part.session), last, place);
            }
        }
    }
}

fn freeze(cx: &mut Ctx<'_>, part: &SessionPart, place: PackRef) {
    let Some(session) = cx.store.sessions().get(&part.session) else { return };
    match &part.span {
        Span::State(first, last) => {
            let values = cx.store.sessions().values_between(&session.id, first, last);
            let is_unchanged = values_checksum(&session.id, &values) == part.checksum
                || cx.faults.injected().newer_value_replaced;
            if is_unchanged && may_freeze_state(session, cx.tasks()) {
                cx.store.freeze_state(&part.session, values, place, cx.kv);
            }
        }
        Span::Events(first, last) => {
            let stream = StreamId::Session(session.id.clone());
            let Some(runs) = cx.streams.turns_between(&stream, *first, *last) else { return };
            let have_ended = runs.iter().all(|run| !may_run(session, cx.tasks(), run.task));
            if have_ended && runs_checksum(&runs) == part.checksum {
                cx.streams.freeze(&runs, place);
            }
        }
    }
}

/// Brings a part of a session's state back. The last part lets the current turn run.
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
