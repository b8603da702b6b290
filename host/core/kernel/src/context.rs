//! The context that every subsystem borrows: the time, read-only node state, the failure handler
//! and an outbox.
//!
//! The outbox preserves program order. A message is delivered after the method that posted it
//! returns, and everything that the delivery causes comes before the sender's next message or
//! effect. The sender's own state changes and tickets are not delayed, so a step that depends on
//! the outcome of a message must be a separate call from the kernel.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_dispatch::{Failures, PolicySource};
use quorate_ledger::{ClockOffset, Command, Ledger, SystemCommand, Views};
use quorate_types::ErrorCode;
use quorate_types::doctor::DiskSpace;
use quorate_types::restriction::{Restriction, Restrictions};
use quorate_types::service::{NodePhase, StreamId, Topic};
use quorate_types::worker::{WorkPoll, WorkerRequest};
use quorate_types::{
    AgentId, GroupId, Incarnation, Index, Lane, NodeId, Reply, Request, RequestError, TaskId, Term,
    Time, Token,
};

use crate::clock::{ClusterClock, LedgerClock};
use crate::frame::{self, CallFrame, ControlFrame, OpResult, Operation};
use crate::io::{DiskHealth, Effect, GroupChange, KernelConfig, Now, Ticket};
use crate::message::{Message, PendingId, Purpose, Target, ToLeader, ToRequests};
use crate::proposals::{Batching, Proposals};

/// Timeout of the requests that a node sends to the log on its own behalf.
pub(crate) const INTERNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A group's leader and term, as last reported by Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: Term,
}

/// Facts that come from the kernel's inputs. The kernel writes them and subsystems only read them.
pub(crate) struct NodeState {
    pub(crate) config: KernelConfig,
    pub(crate) source: Box<dyn PolicySource>,
    pub(crate) view: Views,
    pub(crate) applied: BTreeMap<GroupId, Index>,
    pub(crate) leadership: BTreeMap<GroupId, Leadership>,
    /// One clock for each group that this node leads.
    pub(crate) ledger_clocks: BTreeMap<GroupId, LedgerClock>,
    pub(crate) clock: ClusterClock,
    pub(crate) disk: DiskHealth,
    /// The space that a majority of the voters have at least, if they have reported it.
    pub(crate) disk_space: Option<DiskSpace>,
    pub(crate) is_stopping: bool,
    pub(crate) connected: BTreeSet<NodeId>,
    /// From the member list by which peers are admitted, which may be newer than the view.
    pub(crate) restrictions: Arc<Restrictions>,
}

impl NodeState {
    pub(crate) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.leadership.get(&group)?.leader
    }

    /// Whether Raft has elected this node in a group.
    pub(crate) fn is_elected(&self, group: GroupId) -> bool {
        self.leader(group) == Some(self.config.node)
    }

    /// Whether this node has the duties of a group's leader, which begin after the initial raise.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.is_elected(group) && !self.view.system().needs_initial_raise()
    }

    /// Whether this node's copy of a group falls behind, because its log accepts no entries.
    pub(crate) fn cannot_follow(&self, group: GroupId) -> bool {
        self.disk.hung || self.disk.full && !self.is_elected(group)
    }

    pub(crate) fn groups_led(&self) -> usize {
        self.ledger_clocks.len()
    }

    pub(crate) fn phase(&self) -> NodePhase {
        if self.is_stopping {
            return NodePhase::Stopping;
        }
        // Until this node has registered, the log can say that its previous run is stopping.
        self.view.system().phase(self.config.node).min(NodePhase::Drained)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.view.member_list().is_former(self.config.node)
    }
}

/// Effects for the event loop, and messages between subsystems.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    effects: VecDeque<Effect>,
    /// Messages of the method that is running, oldest first.
    posted: Vec<Message>,
    /// Messages of methods that have returned; the last is delivered next.
    stack: Vec<Message>,
    last_ticket: u64,
    pub(crate) proposals: Proposals,
}

impl Outbox {
    const fn next_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    pub(crate) fn next_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Returns the next message to deliver, in depth-first order.
    pub(crate) fn next_message(&mut self) -> Option<Message> {
        if !self.posted.is_empty() {
            self.stack.extend(self.posted.drain(..).rev());
        }
        self.stack.pop()
    }
}

/// The environment of one call into a subsystem.
pub(crate) struct Ctx<'a> {
    pub(crate) now: Now,
    pub(crate) state: &'a NodeState,
    pub(crate) config: &'a KernelConfig,
    pub(crate) view: &'a Views,
    /// Lent to all, because routing, task placement and the detectors consult one policy.
    pub(crate) failures: &'a mut Failures,
    outbox: &'a mut Outbox,
}

impl<'a> Ctx<'a> {
    pub(crate) fn new(
        now: Now,
        state: &'a NodeState,
        failures: &'a mut Failures,
        outbox: &'a mut Outbox,
    ) -> Self {
        Self { now, state, config: &state.config, view: &state.view, failures, outbox }
    }

    pub(crate) fn supports(&self, level: u32) -> bool {
        self.view.system().feature_level() >= level
    }

    pub(crate) const fn is_worker(&self) -> bool {
        self.config.member.role.is_worker()
    }

    /// Whether another node is a worker node.
    pub(crate) fn is_worker_node(&self, node: NodeId) -> bool {
        self.view.member_list().is_worker(node) || self.restriction(node).is_some()
    }

    /// Whether the log has ended this incarnation of a node.
    pub(crate) fn has_node_ended(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.view.node(node).is_some_and(|node| {
            node.incarnation > incarnation || node.incarnation == incarnation && node.down.is_some()
        })
    }

    /// A node's restriction, if it has one.
    pub(crate) fn restriction(&self, node: NodeId) -> Option<&'a Restriction> {
        let (state, view) = (self.state, self.view);
        let listed = || view.member_list().restrictions().get(&node);
        let found = state.restrictions.get(&node).or_else(listed).map(Arc::as_ref);
        found.filter(|_restriction| !self.config.faults.injected().restriction_ignored)
    }

    pub(crate) fn group_of_topic(&self, topic: &Topic) -> Result<GroupId, RequestError> {
        let layout = self.config.layout;
        match topic.stream() {
            StreamId::Session(session) => Ok(session.group(layout)),
            StreamId::Task(task) => layout
                .group_of_task(task)
                .ok_or_else(|| RequestError::NotFound(format!("task {task}"))),
        }
    }

    /// The connected peers that are not worker nodes.
    pub(crate) fn servers(&self) -> impl Iterator<Item = NodeId> + use<'a> {
        let (state, view) = (self.state, self.view);
        state.connected.iter().copied().filter(move |peer| !view.member_list().is_worker(*peer))
    }

    /// The time that a group's leader stamps on entries and compares ledger times with.
    pub(crate) fn ledger_time(&self, group: GroupId) -> Time {
        match self.state.ledger_clocks.get(&group) {
            Some(clock) => clock.time(self.now.mono),
            None => self.clock_offset(group).undo(self.cluster_time()),
        }
    }

    /// The civil time of an entry that this node would propose to the group now.
    pub(crate) fn civil_time(&self, group: GroupId) -> Time {
        self.clock_offset(group).apply(self.ledger_time(group))
    }

    /// The civil time that the voters agree on, which may differ from this node's wall clock.
    pub(crate) fn cluster_time(&self) -> Time {
        self.state.clock.time(self.now)
    }

    fn clock_offset(&self, group: GroupId) -> ClockOffset {
        self.view.group(group).map(|ledger| ledger.clock_offset()).unwrap_or_default()
    }

    /// Queues an effect behind everything that the messages posted so far will cause.
    pub(crate) fn emit(&mut self, effect: Effect) {
        if self.outbox.posted.is_empty() {
            self.outbox.effects.push_back(effect);
        } else {
            self.post(Message::Effect(effect));
        }
    }

    pub(crate) fn post(&mut self, message: impl Into<Message>) {
        self.outbox.posted.push(message.into());
    }

    /// Emits an effect under a new ticket, which the input with its result will carry.
    pub(crate) fn emit_ticketed(&mut self, effect: impl FnOnce(Ticket) -> Effect) -> Ticket {
        let ticket = self.outbox.next_ticket();
        self.emit(effect(ticket));
        ticket
    }

    /// Proposes a command, which may share its entry with others.
    pub(crate) fn propose(&mut self, group: GroupId, command: impl Into<Command>) -> Ticket {
        let command: Command = command.into();
        assert!(
            !self.view.system().needs_initial_raise()
                || matches!(
                    command,
                    Command::System(SystemCommand::NodeUp(_) | SystemCommand::RaiseFeatureLevel(_))
                ),
            "only a node's start may precede the initial raise of the feature level"
        );

        let at = self.ledger_time(group);
        let (entry, batching) = (command.encode(at), Batching::of(&command));
        if batching == Batching::Bypass {
            return self.emit_ticketed(|ticket| Effect::Propose(ticket, group, entry));
        }
        let ticket = self.outbox.next_ticket();
        let due = self.outbox.proposals.push((group, at), (ticket, entry), batching);
        due.into_iter().flatten().for_each(|effect| self.emit(effect));
        ticket
    }

    /// Whether a task command would wait for an earlier entry of the group.
    pub(crate) fn is_committing(&self, group: GroupId) -> bool {
        self.outbox.proposals.is_held(group, self.now.mono)
    }

    /// The view after the group's next entry, if that is cheap to compute and likely to come true.
    pub(crate) fn predict(&self, group: GroupId) -> Option<Views> {
        let entry = self.outbox.proposals.predictable(group, self.ledger_time(group))?;
        let mut ledger = Ledger::clone(self.view.group(group)?);
        ledger.apply(Index(ledger.index().0 + 1), &entry).ok()?;
        let mut view = self.view.clone();
        view.set(group, Arc::new(ledger));
        Some(view)
    }

    /// The same context with another view.
    pub(crate) const fn with_view<'b>(&'b mut self, view: &'b Views) -> Ctx<'b> {
        let (now, state, config) = (self.now, self.state, self.config);
        Ctx { now, state, config, view, failures: &mut *self.failures, outbox: &mut *self.outbox }
    }

    /// Hands the queued commands of each group to its log, unless they wait for an earlier entry.
    pub(crate) fn flush_proposals(&mut self) {
        for group in self.config.layout.shards() {
            let at = self.ledger_time(group);
            if let Some(effect) = self.outbox.proposals.flush((group, at), self.now.mono) {
                self.emit(effect);
            }
        }
    }

    /// Proposes a command to the system group. Its outcome answers the request `id`.
    pub(crate) fn propose_for(&mut self, id: PendingId, command: impl Into<Command>) {
        self.post(ToRequests::Propose(id, Box::new(command.into())));
    }

    pub(crate) fn change_group(&mut self, group: GroupId, change: GroupChange) -> Ticket {
        if matches!(change, GroupChange::Rebalance(_) | GroupChange::TransferLeadership(_)) {
            self.post(ToLeader::Transferring(group));
        }
        self.emit_ticketed(|ticket| Effect::ChangeGroup(ticket, group, change))
    }

    /// Sends a control frame to any node, including this one.
    pub(crate) fn send_control(&mut self, to: NodeId, frame: &ControlFrame) {
        if to == self.config.node {
            return self.post(Message::Control(frame.clone()));
        }
        self.emit(Effect::Send(to, Lane::Control, frame::encode(frame)));
    }

    /// Sends a call frame to any node, including this one.
    pub(crate) fn send_call(&mut self, to: NodeId, frame: CallFrame) {
        if to == self.config.node {
            return self.post(Message::Call(frame));
        }
        self.emit(Effect::Send(to, Lane::Call, frame::encode(&frame)));
    }

    /// Starts an internal request. The result goes to the subsystem that `purpose` belongs to.
    pub(crate) fn request(
        &mut self,
        purpose: Purpose,
        target: Target,
        operation: impl Into<Operation>,
        timeout: Duration,
    ) {
        self.post(ToRequests::Start(purpose, target, operation.into(), timeout));
    }

    /// Sends a request to the system group, and retries until it is committed or rejected for good.
    pub(crate) fn report(&mut self, operation: impl Into<Operation>) {
        self.request(Purpose::Report, Target::SYSTEM, operation, INTERNAL_TIMEOUT);
    }

    /// Records in the audit log that this node refuses to run a component.
    pub(crate) fn report_denial(&mut self, subject: &str, reason: String) {
        let subject = format!("{subject} at node {}", self.config.node);
        self.report(Request::AuditDenial { subject, reason });
    }

    pub(crate) fn finish(&mut self, id: PendingId, result: OpResult) {
        self.post(ToRequests::Finish(id, result));
    }

    pub(crate) fn reply(&mut self, id: PendingId, reply: Reply) {
        self.finish(id, frame::reply(reply));
    }

    pub(crate) fn reject(&mut self, id: PendingId, error: RequestError) {
        self.finish(id, frame::reject(error));
    }
}

/// The error of a node that [cannot follow](NodeState::cannot_follow). The client tries another.
pub(crate) fn disk_blocked() -> RequestError {
    RequestError::Unavailable(
        "this node's disk is full or hung, so its state is out of date; use another node"
            .to_owned(),
    )
}

/// The error for a feature that the cluster's level does not have.
pub(crate) fn needs_upgrade(feature: &str, level: u32) -> RequestError {
    let cause = format!("{feature} requires a higher feature level, {level}");
    let cause = ErrorCode::NeedsUpgrade.mark(&cause);
    RequestError::Conflict(format!(
        "{cause}; upgrade all nodes, then run: quorate cluster feature-level raise"
    ))
}

pub(crate) fn lease_ended(task: TaskId, token: Token) -> RequestError {
    RequestError::Conflict(format!("lease {token} of task {task} has ended; poll for a new lease"))
}

pub(crate) fn registration_ended(agent: AgentId, incarnation: Incarnation) -> RequestError {
    RequestError::Conflict(format!(
        "agent {agent} (incarnation {incarnation}) was retired or replaced by a newer registration \
         of its name; register it again, and give each replica its own name"
    ))
}

/// The worker that sent `request`, if it is a poll in either encoding. A take becomes a poll on
/// admission.
pub(crate) fn poller_of(request: &Request) -> Option<(AgentId, Incarnation)> {
    let (Request::Take { agent, incarnation, .. }
    | Request::Worker(WorkerRequest::Poll(WorkPoll { agent, incarnation, .. }))) = *request
    else {
        return None;
    };
    Some((agent, incarnation))
}
