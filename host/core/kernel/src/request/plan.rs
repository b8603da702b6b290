//! A plan says where a request runs, what it waits for, and what it then does. Making a plan has no
//! effect, so the same plan routes a request and executes it. `execute` is the interpreter.

use std::fmt;

use quorate_ledger::{Command, SessionRead, TaskRead};
use quorate_types::service::Consistency;
use quorate_types::{GroupId, Reply, Request, RequestError};

use super::Requests;
use crate::context::Ctx;
use crate::message::{Message, PendingId, Target};

/// A plan, or the reason why the request cannot run anywhere.
pub(super) type Planned = Result<Plan, RequestError>;
pub(super) type Answer = Result<Reply, RequestError>;

type Read = Box<dyn FnOnce(&Ctx<'_>, bool) -> Answer + Send>;
type Build = Box<dyn FnOnce(&Ctx<'_>) -> Result<Command, RequestError> + Send>;
type Steps = Box<dyn FnOnce(&mut Requests, &mut Ctx<'_>, PendingId) + Send>;

pub(super) struct Plan {
    /// `None` is the node that has the request.
    pub(super) target: Option<Target>,
    /// The groups whose view must be this current before the action.
    pub(super) barrier: Option<(Consistency, Vec<GroupId>)>,
    pub(super) action: Action,
}

pub(super) enum Action {
    /// Replies from the view. The flag says whether the view may be stale.
    Read(Read),
    /// Proposes a command with the request's key and actor, and replies with its outcome.
    Propose(GroupId, Build),
    /// Runs an action on a view that has these records in memory, even if they are on disk.
    WithRecords(Records, Box<Action>),
    /// Sends a request to the leader of each group, and replies once all have succeeded.
    EachGroup(Vec<GroupId>, Box<dyn Fn(GroupId) -> Request + Send>),
    /// Hands the request to the subsystem that owns the state it needs.
    Deliver(Box<dyn FnOnce(PendingId) -> Message + Send>),
    /// Runs steps that need the table of pending requests.
    Run(Steps),
    /// Splits the request into requests for several groups, so no leader accepts it whole.
    Split(Steps),
}

#[derive(Debug)]
pub(super) enum Records {
    Tasks(TaskRead),
    Session(SessionRead),
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Action")
    }
}

impl Plan {
    const fn here(action: Action) -> Self {
        Self { target: None, barrier: None, action }
    }

    pub(super) fn read(
        consistency: Consistency,
        groups: impl IntoIterator<Item = GroupId>,
        read: impl FnOnce(&Ctx<'_>, bool) -> Answer + Send + 'static,
    ) -> Self {
        Self::here(Action::Read(Box::new(read))).after(consistency, groups)
    }

    pub(super) fn propose(group: GroupId, command: impl Into<Command>) -> Self {
        let command = command.into();
        Self::propose_with(group, |_cx| Ok(command))
    }

    /// Proposes a command that the group's leader builds or refuses.
    pub(super) fn propose_with(
        group: GroupId,
        build: impl FnOnce(&Ctx<'_>) -> Result<Command, RequestError> + Send + 'static,
    ) -> Self {
        Self::here(Action::Propose(group, Box::new(build))).at(Target::Leader(group))
    }

    pub(super) fn each_of(
        groups: impl Iterator<Item = GroupId>,
        part: impl Fn(GroupId) -> Request + Send + 'static,
    ) -> Self {
        Self::here(Action::EachGroup(groups.collect(), Box::new(part)))
    }

    pub(super) fn deliver<M: Into<Message>>(
        message: impl FnOnce(PendingId) -> M + Send + 'static,
    ) -> Self {
        Self::here(Action::Deliver(Box::new(|id| message(id).into())))
    }

    pub(super) fn run(
        steps: impl FnOnce(&mut Requests, &mut Ctx<'_>, PendingId) + Send + 'static,
    ) -> Self {
        Self::here(Action::Run(Box::new(steps)))
    }

    pub(super) fn split(
        steps: impl FnOnce(&mut Requests, &mut Ctx<'_>, PendingId) + Send + 'static,
    ) -> Self {
        Self::here(Action::Split(Box::new(steps)))
    }

    pub(super) fn with_records(self, read: TaskRead) -> Self {
        Self { action: Action::WithRecords(Records::Tasks(read), Box::new(self.action)), ..self }
    }

    pub(super) fn with_session(self, read: SessionRead) -> Self {
        Self { action: Action::WithRecords(Records::Session(read), Box::new(self.action)), ..self }
    }

    pub(super) fn at(self, target: Target) -> Self {
        Self { target: Some(target), ..self }
    }

    pub(super) fn after(
        self,
        consistency: Consistency,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Self {
        Self { barrier: Some((consistency, groups.into_iter().collect())), ..self }
    }
}
