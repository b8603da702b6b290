//! A model of the cluster's side of a worker's stream, with one state behind all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::http::Registered;
use quorate_types::problem::Problem;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker_stream::{
    Credits, EntryBody, NodeStatus, WorkAnswer, WorkRequest, Write,
};
use quorate_types::workflow::{EntryKind, JournalEntry, JournalPage, JournalWritten, Wait, note};
use quorate_types::{
    AgentId, Incarnation, PolicyEpoch, RequestError, TaskId, TaskSpec, Time, Token,
};

use super::handlers::{Action, Program};

const AGENT: Registered = Registered { id: AgentId(1), incarnation: Incarnation(1) };
const TERM: Duration = Duration::from_secs(10);
const PAGE_ENTRIES: usize = 16;

/// Faults of the cluster, which show that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    AcknowledgesEarly,
    ReversesJournal,
    ForgetsStarts,
}

#[derive(Default)]
pub(super) struct Task {
    pub(super) journal: Vec<JournalEntry>,
    pub(super) is_done: bool,
    /// The reason of the pause that has ended the task.
    pub(super) paused: Option<String>,
    pub(super) attempts: u32,
    /// The attempts whose lease has expired.
    pub(super) lost: u32,
    /// The token, the end of its term, and the time of its last delivery.
    lease: Option<(Token, Time, Time)>,
    waiting: Option<Wait>,
    seq: u64,
    /// The time from each wait for a signal to the signal.
    signals: BTreeMap<String, Duration>,
}

impl Task {
    pub(super) fn of(program: &Program) -> Self {
        let mut signals = BTreeMap::new();
        for (branch, actions) in program.iter().enumerate() {
            for (nth, action) in actions.iter().enumerate() {
                if let Action::Signal { ms } = action {
                    signals.insert(format!("{branch}/{nth}"), Duration::from_millis(*ms));
                }
            }
        }
        Self { signals, ..Self::default() }
    }

    /// The time at which a pending entry settles.
    fn end_of(&self, entry: &JournalEntry) -> Option<Time> {
        if entry.settled.is_some() {
            return None;
        }
        entry.due.or_else(|| Some(entry.created + *self.signals.get(&entry.name)?))
    }

    pub(super) fn steps(&self) -> usize {
        self.journal.iter().filter(|entry| !entry.name.starts_with('$')).count()
    }

    pub(super) fn has_entry(&self, name: &str) -> bool {
        self.journal.iter().any(|entry| entry.name == name)
    }

    /// Adds a settled entry of this kind.
    pub(super) fn append(&mut self, now: Time, name: String, kind: EntryKind) -> &mut JournalEntry {
        self.seq += 1;
        self.journal.push(JournalEntry {
            name,
            kind,
            seq: self.seq,
            created: now,
            settled: Some(now),
            value: None,
            types: None,
            error: None,
            timed_out: false,
            task: None,
            due: None,
        });
        self.journal.last_mut().expect("just added")
    }

    /// Ends the lease, as if its term had run out.
    pub(super) fn lose_lease(&mut self) {
        self.lost += u32::from(self.lease.take().is_some());
    }

    fn is_met(&self, wait: &Wait) -> bool {
        let settled =
            self.journal.iter().filter(|it| it.settled.is_some() && wait.on.contains(&it.name));
        settled.count() >= wait.need.map_or(wait.on.len(), |need| need as usize)
    }

    fn since(&self, after: u64) -> Vec<JournalEntry> {
        self.journal.iter().filter(|entry| entry.seq > after).cloned().collect()
    }
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) tasks: Vec<Task>,
    /// The node that has got the latest credits.
    pub(super) home: usize,
    pub(super) draining: Option<usize>,
    /// The node that has no quorum.
    pub(super) cut_off: Option<usize>,
    pub(super) has_successor: bool,
    pub(super) is_registered: bool,
    slots: u32,
    pub(super) bug: Option<Bug>,
    last_token: u64,
}

impl Cluster {
    pub(super) fn status(&self, node: usize) -> NodeStatus {
        NodeStatus {
            is_draining: self.draining == Some(node),
            is_ready: self.cut_off != Some(node),
            leader: None,
        }
    }

    /// The next time at which the cluster acts by itself.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let ends =
            self.tasks.iter().flat_map(|task| task.journal.iter().filter_map(|it| task.end_of(it)));
        let terms =
            self.tasks.iter().filter_map(|task| task.lease).map(|(_token, until, _sent)| until);
        ends.chain(terms).min()
    }

    pub(super) fn on_timeout(&mut self, now: Time) {
        for task in &mut self.tasks {
            while let Some(at) =
                task.journal.iter().position(|it| task.end_of(it).is_some_and(|end| end <= now))
            {
                task.seq += 1;
                let entry = task.journal.remove(at);
                task.journal.push(JournalEntry { seq: task.seq, settled: Some(now), ..entry });
            }

            task.lost +=
                u32::from(task.lease.take_if(|(_token, until, _sent)| *until <= now).is_some());
            if task.waiting.as_ref().is_some_and(|wait| task.is_met(wait)) {
                task.waiting = None;
            }
        }
    }

    /// Fills the worker's free slots.
    pub(super) fn lease(&mut self, now: Time, credits: &Credits) -> Vec<LeaseGrant> {
        let held = self.tasks.iter().filter(|task| task.lease.is_some()).count();
        let free = (credits.max_leases.unwrap_or(credits.max).min(self.slots) as usize)
            .saturating_sub(held);
        let is_ready =
            |task: &Task| !task.is_done && task.lease.is_none() && task.waiting.is_none();
        let ready: Vec<_> =
            (0..self.tasks.len()).filter(|at| is_ready(&self.tasks[*at])).take(free).collect();

        for at in &ready {
            if self.bug == Some(Bug::ForgetsStarts) {
                self.tasks[*at].journal.retain(|entry| !note::shows_step(&entry.name));
            }
            self.last_token += 1;
            self.tasks[*at].attempts += 1;
            self.tasks[*at].lease = Some((Token(self.last_token), now + TERM, now));
        }
        ready.into_iter().filter_map(|at| self.grant(at)).collect()
    }

    /// The leases that new credits lack, although they were sent a second ago.
    pub(super) fn missing(&mut self, now: Time, credits: &Credits) -> Vec<LeaseGrant> {
        let mut missing = Vec::new();
        for (at, task) in self.tasks.iter_mut().enumerate() {
            if let Some((token, _until, sent_at)) = &mut task.lease
                && !credits.holding.contains(token)
                && now.since(*sent_at) >= Duration::from_secs(1)
            {
                *sent_at = now;
                missing.push(at);
            }
        }
        missing.into_iter().filter_map(|at| self.grant(at)).collect()
    }

    /// Every other attempt has to read its journal.
    fn grant(&self, at: usize) -> Option<LeaseGrant> {
        let task = &self.tasks[at];
        let lease = LeaseView {
            task: TaskId(at as u64),
            agent: AGENT.id,
            incarnation: AGENT.incarnation,
            token: task.lease?.0,
            policy_epoch: PolicyEpoch::default(),
            term_ms: crate::millis(TERM),
            attempt: task.attempts,
        };

        let mut journal = task.journal.clone();
        if self.bug == Some(Bug::ReversesJournal) {
            journal.iter_mut().for_each(|entry| entry.seq = task.seq + 1 - entry.seq);
        }
        let spec = TaskSpec { capabilities: vec!["flow".to_owned()], ..TaskSpec::default() };
        Some(LeaseGrant {
            lease,
            spec,
            state: None,
            journal: task.attempts.is_multiple_of(2).then_some(journal),
        })
    }

    fn leased(&mut self, now: Time, id: TaskId, token: Token) -> Result<&mut Task, Box<Problem>> {
        let task = usize::try_from(id.0).ok().and_then(|at| self.tasks.get_mut(at));
        let ended = || Box::new(RequestError::Conflict("the lease has ended".to_owned()).into());
        let task = task
            .filter(|task| task.lease.is_some_and(|lease| lease.0 == token))
            .ok_or_else(ended)?;

        task.lease.iter_mut().for_each(|lease| lease.1 = now + TERM);
        Ok(task)
    }

    pub(super) fn serve(
        &mut self,
        now: Time,
        request: WorkRequest,
    ) -> Result<WorkAnswer, Box<Problem>> {
        if let WorkRequest::Register { registration, .. } = request {
            self.is_registered = true;
            self.slots = registration.slots;
            return Ok(WorkAnswer::Registered(AGENT));
        } else if let WorkRequest::Deregister(_agent) = request {
            self.is_registered = false;
        } else if let WorkRequest::FindSuccessor(_query) = request {
            return Ok(WorkAnswer::Found(self.has_successor));
        } else if let WorkRequest::Renew(task, token) = request {
            self.leased(now, task, token)?;
        } else if let WorkRequest::Write(write) = request {
            return self.write(now, *write).map(WorkAnswer::Written);
        } else if let WorkRequest::ReadJournal { task, after, token: Some(token) } = request {
            let mut entries = self.leased(now, task, token)?.since(after);
            let more = entries.len() > PAGE_ENTRIES;
            entries.truncate(PAGE_ENTRIES);
            return Ok(WorkAnswer::Journal(JournalPage { entries, more }));
        } else if let WorkRequest::Finish(finish) = request {
            let task = self.leased(now, finish.report.task, finish.report.token)?;
            task.is_done = finish.report.error.is_none();
            task.lease = None;
        } else if let WorkRequest::Pause(task, pause) = request {
            let task = self.leased(now, task, pause.token)?;
            task.paused = Some(pause.reason);
            task.is_done = true;
            task.lease = None;
        } else if let WorkRequest::Defer(task, deferral) = request {
            self.leased(now, task, deferral.token)?.lease = None;
        } else {
            return Err(Box::new(RequestError::Invalid(format!("unexpected: {request:?}")).into()));
        }
        Ok(WorkAnswer::Done)
    }

    fn write(&mut self, now: Time, write: Write) -> Result<JournalWritten, Box<Problem>> {
        let is_stored = self.bug != Some(Bug::AcknowledgesEarly);
        let task = self.leased(now, write.task, write.token)?;
        let before = task.journal.len();

        for new in write.entries {
            if task.has_entry(&new.name) {
                continue;
            }
            if let Some(step) = new.name.strip_prefix(note::ONCE) {
                task.append(now, format!("{}{step}", note::TRIED), EntryKind::Step);
            }
            let entry = task.append(now, new.name, EntryKind::Step);

            if let EntryBody::Value { value, types, .. } = new.body {
                entry.value = Some(value);
                entry.types = types;
            } else if let EntryBody::Error { error, cause, .. } = new.body {
                entry.error = Some(error);
                entry.value = Some(quorate_types::Payload::Inline(cause.into()));
            } else if let EntryBody::Sleep(ms) = new.body {
                entry.kind = EntryKind::Sleep;
                entry.settled = None;
                entry.due = Some(now + Duration::from_millis(ms));
            } else if let EntryBody::Signal(_timeout) = new.body {
                entry.kind = EntryKind::Signal;
                entry.settled = None;
            }
        }

        let entries = task.since(write.after);
        task.journal.truncate(if is_stored { usize::MAX } else { before });
        task.waiting = write.suspend.filter(|wait| !task.is_met(wait));
        task.lease.take_if(|_lease| task.waiting.is_some());
        Ok(JournalWritten { suspended: task.waiting.is_some(), entries, more: false })
    }
}
