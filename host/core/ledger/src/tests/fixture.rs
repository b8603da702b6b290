//! The shared test fixture: a ledger with its clock and log index, and command builders.
//!
//! The ledger is at the highest supported feature level, and the commands are those that the kernel
//! proposes there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::access::Joiner;
use quorate_types::recovery::Loss;
use quorate_types::rollout::Plan;
use quorate_types::view::{Submitted, TaskView};
use quorate_types::{
    AgentId, AgentSpec, Digest, EventKind, Faults, GroupId, Incarnation, Index, LoadSample, NodeId,
    Payload, PolicyEpoch, RequestError, ShardLayout, Submission, TaskId, TaskSpec, TaskState, Time,
    Token,
};

use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::limits::Limits;
use crate::{
    Activate, Applied, ArchiveRead, AssignError, Assignment, ClusterMember, Command, Ledger,
    LostAttempt, NodeUp, Offer, Outcome, SLOT_BALANCER, ShardCommand, SystemCommand, TaskRead,
    Views,
};

pub(super) const N1: NodeId = NodeId(1);

pub(super) struct World {
    pub(super) ledger: Ledger,
    pub(super) now: Time,
    index: Index,
    nonce: u64,
    is_in_bulk: bool,
    pub(super) packs: BTreeMap<Digest, bytes::Bytes>,
}

impl World {
    pub(super) fn new() -> Self {
        Self::with(&Faults::none(), Limits::default())
    }

    /// A world at the highest supported feature level.
    pub(super) fn with(faults: &Faults, limits: Limits) -> Self {
        let mut world = Self::empty(faults, limits);
        world.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SUPPORTED));
        world
    }

    /// A world whose log was written at an earlier feature level.
    pub(super) fn at_level(level: u32) -> Self {
        let mut world = Self::empty(&Faults::none(), Limits::default());
        world.apply(SystemCommand::RaiseFeatureLevel(level));
        world
    }

    /// A world that has applied no entry, and so is at the first feature level.
    pub(super) fn empty(faults: &Faults, limits: Limits) -> Self {
        let ledger = Ledger::with_limits(GroupId::SYSTEM, faults, limits);
        Self {
            ledger,
            now: Time(1_000_000),
            index: Index(0),
            nonce: 0,
            is_in_bulk: false,
            packs: BTreeMap::new(),
        }
    }

    /// A world in which node 1 has started.
    pub(super) fn with_node() -> Self {
        let mut world = Self::new();
        world.start(N1, 1);
        world
    }

    /// Continues from a snapshot, which must restore the same indexes.
    pub(super) fn restart(&mut self) {
        let restored = Ledger::restore(Ledger::new(&Faults::none()), &self.ledger.snapshot());
        let restored = restored.expect("a valid snapshot");
        assert_same_indexes(&restored, &self.ledger);
        assert_eq!(restored.shard.schedules(), self.ledger.shard.schedules());
        assert_eq!(restored.shard.journals(), self.ledger.shard.journals());
        assert_eq!(restored.shard.sessions(), self.ledger.shard.sessions());
        assert_eq!(restored.shard.streams(), self.ledger.shard.streams());
        assert_eq!(restored.shard.fairness(), self.ledger.shard.fairness());
        assert_eq!(restored.shard.archive(), self.ledger.shard.archive());
        assert_eq!(restored.shard.kv.caps, self.ledger.shard.kv.caps);
        assert_eq!(restored.stored("team"), self.ledger.stored("team"));
        restored.system.agents().assert_same_indexes(self.ledger.system.agents());
        assert_eq!(restored.oldest_absence(), self.ledger.oldest_absence());
        self.ledger = restored;
    }

    pub(super) fn skip_to(&mut self, index: Index) {
        self.index = index;
    }

    pub(super) fn wait(&mut self, duration: Duration) -> &mut Self {
        self.now += duration;
        self
    }

    /// Applies a command, and checks the incremental digest against a recomputed one.
    pub(super) fn apply(&mut self, command: impl Into<Command>) -> Applied {
        self.index = Index(self.index.0 + 1);
        let entry = command.into().encode(self.now);
        let applied = self.ledger.apply(self.index, &entry).expect("a valid entry");
        if !self.is_in_bulk {
            assert_eq!(self.ledger.digest(), self.ledger.recompute_digest());
        }
        applied
    }

    /// Repeats a step, and recomputes the digest only in the first and the last round, because
    /// that takes quadratic time. An error in an incremental digest persists until the last.
    pub(super) fn repeat(&mut self, rounds: usize, mut step: impl FnMut(&mut Self)) {
        for round in 1..=rounds {
            self.is_in_bulk = round != 1 && round != rounds;
            step(self);
        }
    }

    pub(super) fn outcome(&mut self, command: impl Into<Command>) -> Outcome {
        self.apply(command).outcome
    }

    pub(super) fn refusal(&mut self, command: impl Into<Command>) -> RequestError {
        let mut before = self.ledger.clone();
        // A rejected entry advances time too.
        before.advance(self.now);
        let Applied { outcome: Outcome::Rejected(error), events } = self.apply(command) else {
            panic!("the command was not rejected");
        };
        assert!(events.is_empty(), "a rejection emits no events");
        assert_eq!(
            (self.ledger.system.sum(), self.ledger.shard.sum()),
            (before.system.sum(), before.shard.sum()),
            "a rejection changes nothing"
        );
        error
    }

    pub(super) fn start(&mut self, node: NodeId, boot: u64) -> Incarnation {
        let up = NodeUp { node, name: format!("node-{}", node.0), api: None, shards: 1, boot };
        let outcome = self.outcome(SystemCommand::NodeUp(up));
        let Outcome::NodeUp(incarnation) = outcome else { panic!("{outcome:?}") };
        incarnation
    }

    /// Registers an agent without adopting it.
    pub(super) fn register(&mut self, spec: AgentSpec) -> (AgentId, Incarnation) {
        let outcome = self.outcome(registration(spec));
        let Outcome::Registered(agent, incarnation) = outcome else { panic!("{outcome:?}") };
        (agent, incarnation)
    }

    pub(super) fn views(&self) -> Views {
        let mut views = Views::new(ShardLayout::ONE);
        views.set(GroupId::SYSTEM, Arc::new(self.ledger.clone()));
        views
    }

    /// Stores the packs of all tasks that may leave memory, and returns their commands.
    pub(super) fn pack(&mut self) -> Vec<ShardCommand> {
        let store = |draft: crate::PackDraft| {
            let digest = Digest::of(&draft.content);
            self.packs.insert(digest, draft.content.clone());
            draft.into_command(digest)
        };
        self.ledger.draft_packs(0).packs.into_iter().map(store).collect()
    }

    pub(super) fn archive(&mut self) {
        self.pack().into_iter().for_each(|command| _ = self.apply(command));
        self.restart();
    }

    /// The views with the archived records that a read needs.
    pub(super) fn views_for(&self, read: TaskRead) -> Views {
        let may_need = self.views().may_need_archive(&read);
        let mut read = ArchiveRead::new(self.views(), read);
        while let wanted @ [_, ..] = read.wanted().as_slice() {
            assert!(may_need, "the cheap check missed {wanted:?}");
            for pack in wanted {
                match self.packs.get(&pack.digest) {
                    Some(content) => read.load(pack, content).expect("a pack"),
                    None => assert!(read.skip(pack), "the read needs {pack:?}"),
                }
            }
        }
        read.into_views()
    }

    pub(super) fn pending_adoptions(&self) -> Vec<ShardCommand> {
        Ledger::adoptions(&self.ledger, &self.ledger)
    }

    /// Applies all pending adoptions and returns their events.
    pub(super) fn adopt(&mut self) -> Vec<EventKind> {
        let commands = self.pending_adoptions();
        let events = commands.into_iter().flat_map(|command| self.apply(command).events).collect();
        assert_eq!(self.pending_adoptions(), [], "one round suffices here");
        events
    }

    /// Starts node 1, then registers and adopts an agent with these capabilities.
    pub(super) fn with_agent(&mut self, capabilities: &[&str]) -> (AgentId, Incarnation) {
        let node_incarnation = self.start(N1, 1);
        let worker = self.register(agent("worker", N1, node_incarnation, capabilities));
        self.adopt();
        worker
    }

    pub(super) fn submit_with_nonce(
        &mut self,
        spec: TaskSpec,
        nonce: u64,
    ) -> Result<Submitted, RequestError> {
        self.try_submit(Submission::new(spec, (1, 1, nonce)))
    }

    pub(super) fn try_submit(&mut self, submission: Submission) -> Result<Submitted, RequestError> {
        let outcome = self.outcome(ShardCommand::submit(vec![submission]));
        let Outcome::Submitted(mut responses) = outcome else { panic!("{outcome:?}") };
        responses.remove(0)
    }

    pub(super) fn submit(&mut self, spec: TaskSpec) -> TaskId {
        self.nonce += 1;
        self.submit_with_nonce(spec, self.nonce).expect("a valid task").id
    }

    pub(super) fn try_assign(&mut self, assignment: Assignment) -> Result<Token, AssignError> {
        let outcome = self.outcome(ShardCommand::Assign(vec![assignment]));
        let Outcome::Assigned(mut responses) = outcome else { panic!("{outcome:?}") };
        responses.remove(0)
    }

    /// Leases a task to an agent incarnation under the adopted balancer epoch.
    pub(super) fn assign(&mut self, task: TaskId, worker: (AgentId, Incarnation)) -> Token {
        let epoch = self.ledger.adopted_epoch(SLOT_BALANCER);
        self.try_assign(assignment(task, worker, epoch)).expect("a lease")
    }

    pub(super) fn activate(&mut self, name: &str) -> PolicyEpoch {
        let outcome = self.outcome(activation(name));
        let Outcome::Activated(epoch, _index) = outcome else { panic!("{outcome:?}") };
        epoch
    }

    pub(super) fn task(&self, id: TaskId) -> TaskView {
        self.ledger.task(id).expect("a record")
    }

    pub(super) fn state(&self, id: TaskId) -> TaskState {
        self.task(id).state
    }
}

/// Asserts that the parts that index tasks are equal in two ledgers.
pub(super) fn assert_same_indexes(one: &Ledger, other: &Ledger) {
    one.shard.tasks().assert_same_index(other.shard.tasks());
    assert_eq!(one.shard.queues(), other.shard.queues());
    assert_eq!(one.shard.leases(), other.shard.leases());
    assert_eq!(one.shard.blobs(), other.shard.blobs());
}

pub(super) fn member(id: u64) -> ClusterMember {
    ClusterMember {
        id: NodeId(id),
        name: format!("node-{id}"),
        peer: format!("peer-{id}"),
        address: format!("127.0.0.1:{}", 7000 + id),
    }
}

pub(super) fn joiner(id: u64) -> Joiner {
    let known = member(id);
    Joiner { name: known.name, peer: known.peer, address: known.address }
}

pub(super) fn policy(name: &str) -> Activate {
    Activate {
        slot: SLOT_BALANCER.to_owned(),
        name: name.to_owned(),
        digest: Digest::of(name.as_bytes()),
        world: "quorate:balancer@0.1.0".to_owned(),
        config: bytes::Bytes::new(),
        rules: Default::default(),
    }
}

/// Activates a policy without stages or a soak period.
pub(super) fn immediate_offer(activate: Activate) -> SystemCommand {
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    SystemCommand::OfferPolicy(Offer { activate, plan, origin: None })
}

pub(super) fn activation(name: &str) -> SystemCommand {
    immediate_offer(policy(name))
}

pub(super) fn registration(spec: AgentSpec) -> SystemCommand {
    SystemCommand::Register(spec.into())
}

pub(super) fn agent(
    name: &str,
    node: NodeId,
    node_incarnation: Incarnation,
    capabilities: &[&str],
) -> AgentSpec {
    AgentSpec {
        namespace: "default".to_owned(),
        name: name.to_owned(),
        node,
        node_incarnation,
        capabilities: capabilities.iter().map(|name| (*name).to_owned()).collect(),
        slots: 4,
        hosted: true,
    }
}

/// An external worker at node 1 with the capability `work`.
pub(super) fn worker(name: &str) -> AgentSpec {
    AgentSpec { hosted: false, ..agent(name, N1, Incarnation(1), &["work"]) }
}

pub(super) fn task(capabilities: &[&str]) -> TaskSpec {
    let capabilities = capabilities.iter().map(|name| (*name).to_owned()).collect();
    TaskSpec { capabilities, ..TaskSpec::default() }
}

pub(super) fn assignment(
    task: TaskId,
    (agent, incarnation): (AgentId, Incarnation),
    policy_epoch: PolicyEpoch,
) -> Assignment {
    Assignment {
        task,
        agent,
        incarnation,
        policy_epoch,
        policy: "peak-ewma".to_owned(),
        fallback: false,
        candidates: 3,
        load: LoadSample::default(),
        term_ms: 5000,
        attester: None,
        version: None,
        pauses: false,
        pauses_once_begun: false,
        checks_replay: false,
    }
}

pub(super) fn complete(task: TaskId, token: Token, result: &str) -> ShardCommand {
    ShardCommand::Complete { task, token, result: text(result) }
}

pub(super) fn fail(task: TaskId, token: Token, retry: bool) -> ShardCommand {
    ShardCommand::Fail { task, token, error: "it broke".to_owned(), retry }
}

/// The loss of an attempt, for which the failure policy has made no plan.
pub(super) fn lost_attempt(task: TaskId, token: Token, loss: Loss) -> LostAttempt {
    let reason = "gone".to_owned();
    LostAttempt { task, token, loss, reason, shared: false, spares_suspect: true, plan: None }
}

pub(super) fn text(content: &str) -> Payload {
    Payload::Inline(content.to_owned().into())
}

pub(super) fn states(events: &[EventKind]) -> Vec<(TaskId, TaskState)> {
    let states = events.iter().filter_map(|event| match event {
        EventKind::Task { task, state, .. } => Some((*task, *state)),
        EventKind::AgentUp { .. } | EventKind::AgentDown { .. } | EventKind::Policy { .. } => None,
    });
    states.collect()
}
