//! Random histories of valid, late, duplicate and invalid commands, with clock jumps. Two replicas
//! must agree, including after one is restored from a snapshot, and must satisfy the oracle.

use std::time::Duration;

use proptest::prelude::*;

use quorate_types::attestation::AttemptFailure;
use quorate_types::recovery::Loss;
use quorate_types::worker::AttemptEnd;
use quorate_types::{
    AgentId, Faults, GroupId, Incarnation, Index, NodeId, PolicyEpoch, Submission, TaskId,
    TaskSpec, TaskState, Time, Timeouts, Token,
};

use super::fixture::{
    activation, agent, assert_same_indexes, assignment, complete, fail, lost_attempt, registration,
    task, text,
};
use super::oracle::Oracle;
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::limits::Limits;
use crate::{
    Command, Ledger, NodeDown, NodeUp, RetireAgent, SLOT_BALANCER, ShardCommand, SystemCommand,
};

/// Small limits, so that short histories reach them.
const LIMITS: Limits = Limits {
    agents_max: 3,
    open_max: 10,
    open_bytes_max: 400,
    finished_max: 5,
    finished_bytes_max: 200,
    kept_max: u64::MAX,
};
const CAPABILITIES: [&[&str]; 3] = [&[], &["index"], &["index", "rust"]];
const LOSSES: [Loss; 4] = [Loss::Worker, Loss::Timeout, Loss::Released, Loss::Node];

/// One step of a history. Numbers select among existing items, and `lag` selects a stale version.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Submit { kind: usize, key: Option<u8>, body: u8, has_timeouts: bool },
    NodeUp { node: u64, boot: u64 },
    NodeDown { node: u64, lag: u64 },
    Register { node: u64, name: u8, lag: u64 },
    Retire { agent: u64, lag: u64 },
    Activate { policy: u8 },
    Adopt,
    AdoptAgain { nth: usize },
    Assign { task: u64, agent: u64, agent_lag: u64, epoch_lag: u64 },
    Complete { task: u64, lag: u64 },
    Fail { task: u64, lag: u64, retry: bool },
    Finish { attempts: Vec<(u64, bool)>, lag: u64 },
    Lose { tasks: Vec<u64>, loss: Loss, lag: u64 },
    Expire { tasks: Vec<u64>, lag: u64 },
    Cancel { task: u64 },
    Sweep,
    Clock { ms: u64, back: bool },
    Restore,
}

fn lag() -> impl Strategy<Value = u64> {
    prop_oneof![6 => Just(0_u64), 1 => Just(1_u64), 1 => Just(2_u64)]
}

pub(super) fn actions() -> impl Strategy<Value = Action> {
    let (node, task, agent) = (1..3_u64, 0..12_u64, 0..8_u64);
    prop_oneof![
        9 => (0..3_usize, proptest::option::of(0..4_u8), 0..2_u8, any::<bool>())
            .prop_map(|(kind, key, body, has_timeouts)| Action::Submit { kind, key, body, has_timeouts }),
        1 => (node.clone(), 0..2_u64).prop_map(|(node, boot)| Action::NodeUp { node, boot }),
        1 => (node.clone(), lag()).prop_map(|(node, lag)| Action::NodeDown { node, lag }),
        5 => (node, 0..4_u8, lag()).prop_map(|(node, name, lag)| Action::Register { node, name, lag }),
        1 => (agent.clone(), lag()).prop_map(|(agent, lag)| Action::Retire { agent, lag }),
        1 => (0..3_u8).prop_map(|policy| Action::Activate { policy }),
        9 => Just(Action::Adopt),
        1 => any::<usize>().prop_map(|nth| Action::AdoptAgain { nth }),
        24 => (task.clone(), agent, lag(), lag()).prop_map(|(task, agent, agent_lag, epoch_lag)| {
            Action::Assign { task, agent, agent_lag, epoch_lag }
        }),
        4 => (task.clone(), lag()).prop_map(|(task, lag)| Action::Complete { task, lag }),
        4 => (task.clone(), lag(), any::<bool>())
            .prop_map(|(task, lag, retry)| Action::Fail { task, lag, retry }),
        4 => (proptest::collection::vec((task.clone(), any::<bool>()), 1..4), lag())
            .prop_map(|(attempts, lag)| Action::Finish { attempts, lag }),
        2 => (proptest::collection::vec(task.clone(), 1..4), proptest::sample::select(&LOSSES[..]), lag())
            .prop_map(|(tasks, loss, lag)| Action::Lose { tasks, loss, lag }),
        1 => (proptest::collection::vec(task.clone(), 1..4), lag())
            .prop_map(|(tasks, lag)| Action::Expire { tasks, lag }),
        1 => task.prop_map(|task| Action::Cancel { task }),
        2 => Just(Action::Sweep),
        9 => (0..900_u64, proptest::bool::weighted(0.1))
            .prop_map(|(ms, back)| Action::Clock { ms, back }),
        1 => Just(Action::Restore),
    ]
}

const WAITING: [TaskState; 2] = [TaskState::Queued, TaskState::Retrying];

fn one_of<T: Copy>(all: &[T], random: u64) -> Option<T> {
    let nth = usize::try_from(random).ok()?.checked_rem(all.len())?;
    all.get(nth).copied()
}

/// Replaces one of today's commands by those that a leader at another feature level proposes.
pub(super) type Rewrite = fn(Command) -> Vec<Command>;

struct History {
    rewrite: Rewrite,
    one: Ledger,
    other: Ledger,
    oracle: Oracle,
    now: Time,
    index: Index,
    nonce: u64,
    adoptions: Vec<ShardCommand>,
}

impl History {
    fn new(level: u32, rewrite: Rewrite) -> Self {
        let empty = Ledger::with_limits(GroupId::SYSTEM, &Faults::none(), LIMITS);
        let mut history = Self {
            rewrite,
            one: empty.clone(),
            other: empty,
            oracle: Oracle::default(),
            now: Time(1_000_000),
            index: Index(0),
            nonce: 0,
            adoptions: Vec::new(),
        };
        history.apply(SystemCommand::RaiseFeatureLevel(level));

        // Without a node and an agent, most actions would have no effect.
        for setup in [
            Action::NodeUp { node: 1, boot: 0 },
            Action::Register { node: 1, name: 0, lag: 0 },
            Action::Adopt,
        ] {
            history.play(&setup);
        }
        history
    }

    fn apply(&mut self, command: impl Into<Command>) {
        for command in (self.rewrite)(command.into()) {
            self.apply_and_check(&command);
        }
    }

    fn apply_and_check(&mut self, command: &Command) {
        // Leave gaps for Raft's own entries.
        self.index = Index(self.index.0 + 1 + self.now.0 % 2);
        let entry = command.encode(self.now);
        let applied = self.one.apply(self.index, &entry).expect("a valid entry");
        assert_eq!(self.other.apply(self.index, &entry).as_ref(), Ok(&applied));
        assert_eq!(self.one.digest(), self.other.digest(), "two replicas");
        assert_eq!(self.one.digest(), self.one.recompute_digest(), "incremental digest");
        let shard = match command {
            Command::Shard(command) => Some(command),
            Command::System(_)
            | Command::Keyed(..)
            | Command::Batch(_)
            | Command::SetClockV1(_)
            | Command::SetClock(_)
            | Command::Erase(_)
            | Command::ChangeCaps(..)
            | Command::ClaimKey(_)
            | Command::RecordKey(..)
            | Command::As(..) => None,
        };
        self.oracle.observe(shard, &applied.outcome, &applied.events);
        self.oracle.check(&self.one);
    }

    /// Usually picks a task in one of `states`, and otherwise counts back from the newest task.
    fn task(&self, random: u64, states: &[TaskState]) -> TaskId {
        let newest = self.one.shard.counters().tasks;
        let any = TaskId::new(0, newest.saturating_sub(random + 1));
        let fit = self.one.shard.tasks().records().values();
        let fit = fit.filter(|task| states.contains(&task.state())).map(|task| task.id);
        one_of(&fit.collect::<Vec<_>>(), random).filter(|_id| random < 10).unwrap_or(any)
    }

    /// Picks a task and its latest lease token, minus `lag`.
    fn lease(&self, random: u64, lag: u64) -> (TaskId, Token) {
        let id = self.task(random, &[TaskState::Leased]);
        let task = self.one.shard.task(id);
        let newest =
            task.and_then(|task| task.progress().decisions.last().map(|last| last.token.0));
        (id, Token(newest.unwrap_or(0).saturating_sub(lag)))
    }

    fn node_incarnation(&self, node: u64, lag: u64) -> (NodeId, Incarnation) {
        let recorded = self.one.node(NodeId(node)).map_or(0, |node| node.incarnation.0);
        (NodeId(node), Incarnation(recorded.saturating_sub(lag)))
    }

    /// Usually picks a live agent, and otherwise any agent.
    fn agent_incarnation(&self, random: u64, lag: u64) -> (AgentId, Incarnation) {
        let any = AgentId(1 + random % self.one.system.counters().agents.max(1));
        let live: Vec<_> = self.one.agents().map(|agent| agent.id).collect();
        let id = one_of(&live, random).filter(|_id| random < 6).unwrap_or(any);
        let recorded = self.one.agent(id).map_or(0, |agent| agent.incarnation.0);
        (id, Incarnation(recorded.saturating_sub(lag)))
    }

    fn play(&mut self, choice: &Action) {
        let reason = "generated".to_owned();
        match *choice {
            Action::Submit { kind, key, body, has_timeouts } => {
                self.submit(kind, key, body, has_timeouts)
            }
            Action::NodeUp { node, boot } => {
                let node = NodeId(node);
                let up = NodeUp { node, name: node.to_string(), api: None, shards: 1, boot };
                self.apply(SystemCommand::NodeUp(up));
            }
            Action::NodeDown { node, lag } => {
                let (node, incarnation) = self.node_incarnation(node, lag);
                self.apply(SystemCommand::NodeDown(NodeDown { node, incarnation, reason }));
            }
            Action::Register { node, name, lag } => {
                let (node, incarnation) = self.node_incarnation(node, lag);
                let spec = agent(&format!("agent-{name}"), node, incarnation, CAPABILITIES[2]);
                self.apply(registration(spec));
            }
            Action::Retire { agent, lag } => {
                let (agent, incarnation) = self.agent_incarnation(agent, lag);
                self.apply(SystemCommand::RetireAgent(RetireAgent { agent, incarnation, reason }));
            }
            Action::Activate { policy } => self.apply(activation(&format!("policy-{policy}"))),
            Action::Adopt => {
                for command in Ledger::adoptions(&self.one, &self.one) {
                    self.adoptions.push(command.clone());
                    self.apply(command);
                }
            }
            Action::AdoptAgain { nth } => {
                let again = nth.checked_rem(self.adoptions.len());
                if let Some(command) = again.map(|nth| self.adoptions[nth].clone()) {
                    self.apply(command);
                }
            }
            Action::Assign { task, agent, agent_lag, epoch_lag } => {
                let epoch = self.one.policy(SLOT_BALANCER).map_or(0, |policy| policy.epoch.0);
                let epoch = PolicyEpoch(epoch.saturating_sub(epoch_lag));
                let worker = self.agent_incarnation(agent, agent_lag);
                let chosen = assignment(self.task(task, &WAITING), worker, epoch);
                self.apply(ShardCommand::Assign(vec![chosen.clone(), chosen]));
            }
            Action::Complete { task, lag } => {
                let (id, token) = self.lease(task, lag);
                self.apply(complete(id, token, "a result"));
            }
            Action::Fail { task, lag, retry } => {
                let (id, token) = self.lease(task, lag);
                self.apply(fail(id, token, retry));
            }
            Action::Finish { ref attempts, lag } => self.finish(attempts, lag),
            Action::Lose { ref tasks, loss, lag } => {
                let leases = tasks.iter().map(|random| self.lease(*random, lag));
                let attempts = leases.map(|(id, token)| lost_attempt(id, token, loss)).collect();
                self.apply(ShardCommand::Lose(attempts));
            }
            Action::Expire { ref tasks, lag } => {
                let leases = tasks.iter().map(|random| self.lease(*random, lag)).collect();
                self.apply(ShardCommand::Expire { leases, reason });
            }
            Action::Cancel { task } => {
                self.apply(ShardCommand::Cancel(self.task(task, &[])));
            }
            Action::Sweep => self.apply(ShardCommand::Sweep),
            Action::Clock { ms, back } => {
                let duration = Duration::from_millis(ms);
                self.now = if back { self.now - duration } else { self.now + duration };
            }
            Action::Restore => self.restore(),
        }
    }

    fn submit(&mut self, kind: usize, key: Option<u8>, body: u8, has_timeouts: bool) {
        self.nonce += u64::from(!has_timeouts);
        let timeouts = Timeouts { queue_ms: has_timeouts.then_some(700), ..Timeouts::default() };
        let spec = TaskSpec {
            namespace: format!("team-{}", kind % 2),
            input: text(&"x".repeat(40 + usize::from(body))),
            idempotency_key: key.map(|key| key.to_string()),
            priority: u8::try_from(kind).expect("small"),
            not_before: (body == 1 && kind == 2).then(|| self.now + Duration::from_millis(300)),
            deadline: has_timeouts.then(|| self.now + Duration::from_secs(2)),
            retention_ms: 1500,
            timeouts,
            ..task(CAPABILITIES[kind])
        };
        let submission = Submission::new(spec, (1, 1, self.nonce));
        self.apply(ShardCommand::submit(vec![submission]));
    }

    fn finish(&mut self, attempts: &[(u64, bool)], lag: u64) {
        let end = |&(random, succeeds): &(u64, bool)| {
            let (id, token) = self.lease(random, lag);
            let failure = AttemptFailure { error: "it broke".to_owned(), retry: true };
            let result = if succeeds { Ok(text("a result")) } else { Err(failure) };
            (AttemptEnd::new(id, token, result), None)
        };
        let attempts = attempts.iter().map(end).collect();
        self.apply(ShardCommand::Finish { namespace: None, attempts });
    }

    fn restore(&mut self) {
        let snapshot = self.other.snapshot();
        let empty = Ledger::with_limits(GroupId::SYSTEM, &Faults::none(), LIMITS);
        let restored = Ledger::restore(empty, &snapshot).expect("a valid snapshot");
        assert_eq!(restored.digest(), self.one.digest());
        assert_same_indexes(&restored, &self.one);
        assert_eq!(
            Ledger::adoptions(&restored, &restored),
            Ledger::adoptions(&self.one, &self.one)
        );
        assert_eq!(restored.snapshot(), snapshot);
        self.other = restored;
    }
}

/// Plays a history at a feature level, and holds a view of the state before step `held_at`.
pub(super) fn check_history(level: u32, rewrite: Rewrite, choices: &[Action], held_at: usize) {
    let mut history = History::new(level, rewrite);
    let mut held = None;
    for (at, choice) in choices.iter().enumerate() {
        if at == held_at {
            held = Some((history.one.clone(), history.one.digest()));
        }
        history.play(choice);
    }

    history.play(&Action::Restore);
    if let Some((view, digest)) = held {
        assert_eq!(view.recompute_digest(), digest, "a view does not change");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: super::sample(100, 1000),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_histories_satisfy_invariants(
        choices in proptest::collection::vec(actions(), 1..160),
        held_at in 0..160_usize,
    ) {
        check_history(FEATURE_LEVEL_SUPPORTED, |command| vec![command], &choices, held_at);
    }
}
