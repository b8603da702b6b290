//! Reads of sessions and the outbox.

use std::collections::BTreeSet;

use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::service::{Delivery, StreamId};
use quorate_types::session::{
    QueuedTurn, SessionId, SessionStatus, SessionView, TURNS_MAX, TurnView,
};
use quorate_types::workflow::{EntryKind, note};
use quorate_types::{GroupId, Payload, RequestError, TaskId};

use crate::ledger::Ledger;
use crate::shard::cold::PackRef;
use crate::shard::sessions::Session;
use crate::shard::streams::{Content, Stream};
use crate::shard::task::Phase;

/// The ended turns that a session shows, and the unfinished ones.
const TURNS_SHOWN: usize = 50;

impl Ledger {
    /// Whether a turn is its session's current one, and does not await this signal yet.
    pub fn may_yet_await(&self, session: &SessionId, turn: TaskId, name: &str) -> bool {
        let current = self.shard.sessions().get(session).and_then(|session| session.current);
        let entry = self.shard.journals().entry(turn, name);
        let awaits =
            entry.is_some_and(|it| it.content.kind == EntryKind::Signal && it.is_pending());
        current == Some(turn) && !awaits
    }

    /// A session with the turns that are in memory, and the signals that the current one awaits.
    pub fn session(&self, id: &SessionId) -> Option<SessionView> {
        let session = self.shard.sessions().get(id)?;
        let mut view = self.session_summary(session);

        let entries =
            session.current.iter().flat_map(|turn| self.shard.journals().entries(*turn, 0));
        let awaited = entries.filter(|it| it.content.kind == EntryKind::Signal && it.is_pending());
        view.awaits = awaited.map(|entry| entry.content.name.clone()).collect();

        let runs = self.shard.streams().runs(&StreamId::Session(id.clone()), 0).rev();
        let ended = runs.filter_map(|run| {
            let Content::End { state, error } = &run.content else { return None };
            let mut turn =
                TurnView::new(run.task, *state, self.display_time(run.at), error.clone());
            turn.offset = Some(run.last());
            Some(turn)
        });
        view.turns = ended.take(TURNS_SHOWN).collect();
        view.turns.reverse();

        let open = self.shard.sessions().line(id).filter_map(|(due, turn)| {
            Some(TurnView::new(turn, self.shard.task(turn)?.state(), self.display_time(due), None))
        });
        view.turns.extend(open.take(TURNS_SHOWN));
        Some(view)
    }

    /// A session's next unfinished turns. A delayed one is left out until it is the current one.
    pub fn queued_turns(&self, id: &SessionId) -> Vec<QueuedTurn> {
        let sessions = self.shard.sessions();
        let current = sessions.get(id).and_then(|session| session.current);
        let line = sessions.line(id).filter_map(|(_due, turn)| self.shard.task(turn));
        let shown =
            line.filter(|task| task.spec.not_before().is_none() || current == Some(task.id));

        let mut turns = Vec::new();
        let mut bytes = 0;
        for task in shown.take(TURNS_SHOWN) {
            let mut input = None;
            if let Payload::Inline(message) = &task.spec.input {
                bytes += message.len();
                input = (bytes <= INLINE_BYTES_MAX).then(|| task.spec.input.clone());
            }
            turns.push(QueuedTurn { task: task.id, input });
        }
        turns
    }

    /// The latest part on disk that has the end of a turn which [`Self::session`] would show.
    pub(crate) fn turns_on_disk(&self, id: &SessionId) -> Option<PackRef> {
        let runs = self.shard.streams().runs(&StreamId::Session(id.clone()), 0).rev();
        let ends = runs.filter(|run| run.ends_turn());
        ends.take(TURNS_SHOWN).find_map(|run| Some(run.stub()?.place))
    }

    /// The sessions that follow `after` in its namespace.
    pub fn sessions_after(&self, after: &SessionId) -> impl Iterator<Item = &SessionId> {
        let later = self.shard.sessions().after(after.clone()).map(|session| &session.id);
        later.take_while(|id| id.namespace() == after.namespace())
    }

    /// A session without its turns.
    pub fn listed_session(&self, id: &SessionId) -> Option<SessionView> {
        self.shard.sessions().get(id).map(|session| self.session_summary(session))
    }

    pub(super) fn session_stream(&self, id: &SessionId) -> Option<&Stream> {
        self.shard.streams().get(&StreamId::Session(id.clone()))
    }

    fn session_summary(&self, session: &Session) -> SessionView {
        let id = &session.id;
        let stream = self.session_stream(id);

        let mut view = SessionView::default();
        view.namespace = id.namespace().to_owned();
        view.capability = id.capability().to_owned();
        view.name = id.name().to_owned();
        view.created = self.display_time(session.created);
        view.active = self.display_time(session.active);
        view.idle_ms = Some(session.idle_ms).filter(|ms| *ms > 0);
        view.events_ms = stream.and_then(|it| self.shard.streams().retention_ms(it)).unwrap_or(0);
        view.state_keys = session.state_keys;
        view.state_bytes = session.state_bytes;
        view.ended_turns = session.ended_turns;
        view.open_turns = self.shard.sessions().length(id);
        view.current = session.current;
        view.status = Some(match session.current {
            None => SessionStatus::Idle,
            Some(_turn) if !session.cold.is_empty() => SessionStatus::Queued,
            Some(turn) => self.turn_status(turn),
        });
        view.offset = stream.map_or(0, |stream| self.shard.streams().resume_offset(stream));
        view
    }

    fn turn_status(&self, turn: TaskId) -> SessionStatus {
        let journals = self.shard.journals();
        if journals.is_cancelling(turn) {
            return SessionStatus::Stopping;
        }

        if journals.paused_within(turn, self.shard.tasks()).next().is_some() {
            return SessionStatus::Paused;
        }

        let mut awaited = journals.awaited(turn);
        match self.shard.task(turn).map(|task| &task.progress().stage) {
            Some(Phase::Queued) => SessionStatus::Queued,
            Some(Phase::Leased(_)) => SessionStatus::Running,
            Some(Phase::Retrying { .. }) => SessionStatus::Retrying,
            Some(Phase::Paused { .. }) => SessionStatus::Paused,
            Some(Phase::Suspended)
                if awaited.any(|it| it.content.name.starts_with(note::RETRY)) =>
            {
                SessionStatus::Retrying
            }
            Some(Phase::Suspended) => SessionStatus::Waiting,
            Some(Phase::Completed { .. } | Phase::DeadLetter { .. } | Phase::Cancelled { .. })
            | None => SessionStatus::Idle,
        }
    }

    /// The session of a turn that is in memory.
    pub fn session_of(&self, turn: TaskId) -> Option<&SessionId> {
        self.shard.task(turn)?.spec.session()
    }

    /// Checks that sessions of this shard and of one namespace have space for turns from a task.
    pub fn check_sends(&self, ids: &BTreeSet<SessionId>) -> Result<(), RequestError> {
        if let Some(id) = ids.first() {
            self.shard.streams().check_message(id.namespace(), &self.shard.kv)?;
        }
        self.shard.sessions().check_message(self.shard.streams().session_memory())?;
        self.shard.sessions().check_sends(ids, &self.shard.kv)?;
        self.shard.tasks().check_workflow_capacity(1, self.shard.journals().open_bytes())
    }

    /// Checks that a turn does not wait for space in its own session, which only its end could make.
    pub fn check_own_session(
        &self,
        sender: TaskId,
        ids: &BTreeSet<SessionId>,
    ) -> Result<(), RequestError> {
        let Some(id) = self.session_of(sender) else { return Ok(()) };
        let turns = self.shard.sessions().length(id);
        if !ids.contains(id) || turns < 2 * TURNS_MAX {
            return Ok(());
        }

        Err(RequestError::Invalid(format!(
            "task {sender} cannot send to its own session `{id}`, which has {turns} unfinished turns \
             that wait for this one; send fewer messages, or use another session"
        )))
    }

    /// Whether a task has recorded a step or a send under this name.
    pub fn has_step(&self, task: TaskId, name: &str) -> bool {
        self.shard.journals().entry(task, name).is_some_and(|it| it.content.kind == EntryKind::Step)
    }

    /// The shards for which the outbox has messages.
    pub fn recipients(&self) -> impl Iterator<Item = GroupId> {
        self.shard.outbox().recipients()
    }

    /// Whether going on from both states would neither lose nor repeat a message to `receiver`.
    pub fn is_consistent_with(&self, receiver: &Self) -> bool {
        let received = receiver.shard.outbox().received(self.group());
        self.shard.outbox().in_transit(receiver.group()).contains(&received)
    }

    /// The oldest messages for a shard, which is known to have those up to the number `after`.
    pub fn delivery(&self, to: GroupId, after: u64) -> Delivery {
        Delivery { from: self.group(), messages: self.shard.outbox().oldest(to, after) }
    }
}
