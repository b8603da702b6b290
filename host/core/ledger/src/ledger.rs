//! The replicated state of one group: applies log entries and returns outcomes and events. A ledger
//! contains both state machines, and the group's role decides which accept commands.

use bytes::Bytes;

use quorate_types::idempotency::Idempotency;
use quorate_types::plugin::RegistryChange;
use quorate_types::quota::StoredAmounts;
use quorate_types::swarm::SwarmChange;
use quorate_types::{
    Digest, Faults, GroupId, GroupRole, Index, RequestError, ShardLayout, Time, cbor,
};

use crate::clock::{ApplyAt, CivilClock, ClockOffset};
use crate::command::{Command, DeploymentCommand, SystemCommand};
use crate::feature_level::{
    FEATURE_LEVEL_CLOCK, FEATURE_LEVEL_CLOCK_CORRECTION, FEATURE_LEVEL_MIN, FEATURE_LEVEL_SUPPORTED,
};
use crate::limits::Limits;
use crate::outcome::{Applied, ApplyError, Events, Outcome, StepResult};
use crate::recent::{RecentCommands, encode_for_workers};
use crate::set_hash::{RecordHash, SetHash};
use crate::shard::Shard;
use crate::system::System;

/// The state after a prefix of the log. Clones are cheap and independent.
#[derive(Clone, Debug)]
pub struct Ledger {
    pub(crate) index: Index,
    pub(crate) time: Time,
    pub(crate) system: System,
    pub(crate) shard: Shard,
    pub(crate) recent: RecentCommands,
    role: GroupRole,
    /// The highest feature level that this binary supports. Not part of the replicated state.
    known: u32,
}

impl Ledger {
    /// Creates the empty state of a single-group cluster.
    pub fn new(faults: &Faults) -> Self {
        Self::for_group(ShardLayout::ONE, GroupId::SYSTEM, faults)
    }

    /// Creates the empty state of `group`.
    pub fn for_group(layout: ShardLayout, group: GroupId, faults: &Faults) -> Self {
        let role = layout.role(group);
        let mut ledger = Self { role, ..Self::with_limits(group, faults, Limits::default()) };
        ledger.shard.set_layout(layout);
        ledger
    }

    pub(crate) fn with_limits(group: GroupId, faults: &Faults, limits: Limits) -> Self {
        Self {
            index: Index(0),
            time: Time::ZERO,
            system: System::new(faults, limits),
            shard: Shard::new(group, faults, limits),
            recent: RecentCommands::default(),
            role: GroupRole::Both,
            known: faults.injected().feature_level_known.unwrap_or(FEATURE_LEVEL_SUPPORTED),
        }
    }

    /// Applies the entry at `index`. Indices must increase, but may skip Raft's own entries.
    ///
    /// # Errors
    /// After any error, the state is unchanged and the node must stop.
    pub fn apply(&mut self, index: Index, entry: &[u8]) -> Result<Applied, ApplyError> {
        let duplicate = index == self.index && self.shard.kv.faults.injected().applied_twice;
        if index <= self.index && !duplicate {
            return Err(ApplyError::Order { last: self.index, got: index });
        }
        let (command, stamp) = Command::decode(entry)?;
        if let Command::System(SystemCommand::RaiseFeatureLevel(raised)) = *command.inner()
            && raised > self.known
        {
            return Err(ApplyError::Level { raised, known: self.known });
        }
        // A command above the agreed level would stop an older binary, so it stops this one too.
        // The state must depend only on the agreed level, and not on the binary.
        let level = command.level();
        if level > self.known {
            return Err(ApplyError::Level { raised: level, known: self.known });
        }
        // A shard does not know the agreed level, so its proposers must check it.
        if level > self.feature_level() && matches!(command.inner(), Command::System(_)) {
            return Err(ApplyError::Early { level, agreed: self.feature_level() });
        }
        self.check_role(&command)?;
        self.index = index;
        self.advance(stamp);
        // Worker nodes have no quotas, so they must not get a command that a cap refuses.
        if let Err(full) = self.check_swarm_cap(&command).and(self.check_deployment_cap(&command)) {
            return Ok(Applied { outcome: Outcome::Rejected(full), events: Vec::new() });
        }
        // This precedes the conversion to an operation, which has no encoding.
        self.retain_for_workers(&command);
        let at = self.position();
        let mut events = Vec::new();
        self.shard.note_blob_uses(Some(at));
        let outcome = self.execute(at, command, &mut events).unwrap_or_else(Outcome::Rejected);
        self.shard.note_blob_uses(None);
        Ok(Applied { outcome, events })
    }

    pub(crate) fn position(&self) -> ApplyAt {
        ApplyAt { now: self.time, civil: self.civil_time(), index: self.index, marks_delays: false }
    }

    /// Checks that this group runs the state machine that the command is for.
    fn check_role(&self, command: &Command) -> Result<(), ApplyError> {
        let needed = match command {
            Command::System(_) => GroupRole::System,
            Command::Shard(_) | Command::Batch(_) => GroupRole::Shard,
            Command::Keyed(_, inner) | Command::As(_, inner) => return self.check_role(inner),
            Command::ClaimKey(_)
            | Command::RecordKey(..)
            | Command::SetClockV1(_)
            | Command::SetClock(_)
            | Command::Erase(_)
            | Command::ChangeCaps(..) => return Ok(()),
        };
        let role = self.role;
        if role == needed || role == GroupRole::Both {
            Ok(())
        } else {
            Err(ApplyError::Role { role })
        }
    }

    fn execute(&mut self, at: ApplyAt, command: Command, events: &mut Events) -> StepResult {
        match command {
            Command::System(command) => {
                let blobs = plugin_blobs(&command);
                let outcome = self.system.apply(at, command.into(), events);
                if !matches!(outcome, Outcome::Rejected(_)) {
                    self.shard.note_plugin_uses(blobs);
                }
                Ok(outcome)
            }
            Command::Shard(command) => {
                let marks_delays = command.level() >= FEATURE_LEVEL_CLOCK_CORRECTION;
                Ok(self.shard.apply(ApplyAt { marks_delays, ..at }, command.into(), events))
            }
            Command::Keyed(key, inner) => self.execute_once(at, &key, *inner, events),
            Command::Batch(commands) => {
                let execute = |one| self.execute(at, one, events).unwrap_or_else(Outcome::Rejected);
                Ok(Outcome::Batch(commands.into_iter().map(execute).collect()))
            }
            Command::As(actor, inner) => {
                let outcome = self.execute(at, *inner, events);
                self.system.name_actor(at, actor);
                outcome
            }
            Command::SetClockV1(civil) => {
                self.shard.set_clock(at, civil, CivilClock::set);
                Ok(Outcome::Done)
            }
            Command::SetClock(civil) => {
                let at = ApplyAt { marks_delays: true, ..at };
                self.shard.set_clock(at, civil, CivilClock::correct);
                Ok(Outcome::Done)
            }
            Command::ChangeCaps(change, shards) => self.shard.change_quota(at, *change, shards),
            Command::Erase(erasure) => {
                self.shard.erase(at, erasure, events);
                Ok(Outcome::Done)
            }
            Command::ClaimKey(key) => self.shard.kv.claim(&key).map(Outcome::Recorded),
            Command::RecordKey(key, answer) => {
                let first = self.shard.kv.recorded(&key)?.unwrap_or_else(|| {
                    self.shard.kv.record(&key, answer.clone());
                    answer
                });
                Ok(Outcome::Recorded(Some(first)))
            }
        }
    }

    fn execute_once(
        &mut self,
        at: ApplyAt,
        key: &Idempotency,
        command: Command,
        events: &mut Events,
    ) -> StepResult {
        if let Some(answer) = self.shard.kv.recorded(key)? {
            // An answer that is no outcome comes from `RecordKey`, and so from another request.
            // So does the outcome of a batch, which takes no key.
            let outcome = cbor::decode(&answer, answer.len()).ok();
            return outcome
                .filter(|outcome| !matches!(outcome, Outcome::Batch(_)))
                .ok_or_else(crate::kv::key_reused);
        }
        let outcome = self.execute(at, command, events)?;
        // A request that found no capacity has done nothing, and its retry should execute.
        let is_full = matches!(
            outcome,
            Outcome::Rejected(RequestError::Busy { .. } | RequestError::Full { .. })
        );
        if !is_full && !self.shard.kv.faults.injected().key_forgotten {
            self.shard.kv.record(key, cbor::encode(&outcome).into());
        }
        Ok(outcome)
    }

    /// Advances ledger time. The time never goes back: a leader with a slow clock only pauses it.
    pub(crate) fn advance(&mut self, stamp: Time) {
        if stamp > self.time {
            self.shard.kv.advance_clock(stamp.since(self.time));
            self.time = stamp;
            self.shard.advance(stamp);
        }
    }

    /// The group that this state belongs to.
    pub const fn group(&self) -> GroupId {
        self.shard.group()
    }

    /// The index of the last applied entry.
    pub const fn index(&self) -> Index {
        self.index
    }

    /// Ledger time: the largest timestamp applied so far.
    pub const fn time(&self) -> Time {
        self.time
    }

    /// Civil time minus ledger time.
    pub fn clock_offset(&self) -> ClockOffset {
        self.shard.clock().offset()
    }

    /// The civil time of the last entry.
    pub fn civil_time(&self) -> Time {
        self.clock_offset().apply(self.time)
    }

    /// The civil time at which something with this ledger time happened.
    pub fn display_time(&self, time: Time) -> Time {
        self.shard.clock().display(time)
    }

    /// The agreed feature level. Commands up to this level may be proposed.
    pub const fn feature_level(&self) -> u32 {
        self.system.feature_level()
    }

    /// Whether the level is below the lowest at which a node serves.
    pub const fn needs_initial_raise(&self) -> bool {
        self.feature_level() < FEATURE_LEVEL_MIN
    }

    /// Whether the level lets a leader set civil time back.
    pub const fn can_set_time_back(&self) -> bool {
        self.feature_level() >= FEATURE_LEVEL_CLOCK
    }

    /// The highest feature level that this binary supports.
    pub const fn supported_level(&self) -> u32 {
        self.known
    }

    /// The incrementally maintained digest of the state, equal on all replicas at the same index.
    pub fn digest(&self) -> Digest {
        self.digest_with(self.system.sum(), self.shard.sum())
    }

    /// The digest of all that an assignment depends on in a shard. It covers neither the keys nor
    /// the index, so a concurrent write of a key does not change it.
    pub fn task_digest(&self) -> Digest {
        self.shard.task_digest()
    }

    /// Computes the digest from scratch.
    pub fn recompute_digest(&self) -> Digest {
        self.digest_with(self.system.recompute_sum(), self.shard.recompute_sum())
    }

    fn digest_with(&self, system: SetHash, shard: SetHash) -> Digest {
        let mut sum = system;
        sum.merge(shard);
        sum.add(RecordHash::of("ledger", &(self.group(), self.index, self.time)));
        // A clock that was never set adds nothing, so the digest matches that of older levels.
        if !self.shard.clock().is_unset() {
            sum.add(RecordHash::of("clock", self.shard.clock()));
        }
        sum.digest()
    }
}

/// Caps and worker nodes.
impl Ledger {
    /// A namespace's records in this group. Idempotency keys count only while they have a cap.
    pub(crate) fn stored(&self, namespace: &str) -> StoredAmounts {
        let mut stored = self.shard.kv.stored(namespace);
        let events = self.shard.streams().bytes_in(namespace);
        stored.key_bytes = stored.key_bytes.map(|bytes| bytes + events);
        stored.schedules = Some(self.shard.schedules().count_in(namespace));
        stored.swarms = Some(self.system.agents().swarms().names(namespace).count() as u64);
        stored.deployments = Some(self.deployments_in(namespace));
        let of_keys = self.shard.kv.blob_refs.bytes().of(namespace);
        stored.blob_bytes = Some(of_keys + self.shard.blobs().bytes().of(namespace));
        stored
    }

    fn deployments_in(&self, namespace: &str) -> u64 {
        let all = self.system.tables().deployments.iter();
        all.filter(|deployment| deployment.id.namespace == namespace).count() as u64
    }

    /// Checks the deployment that a command would create.
    fn check_deployment_cap(&self, command: &Command) -> Result<(), RequestError> {
        let Command::System(SystemCommand::Deployment(DeploymentCommand::Deploy(new))) =
            command.inner()
        else {
            return Ok(());
        };
        let namespace = &new.id.namespace;
        let Some(cap) = self.shard.kv.caps.of(namespace).deployments else { return Ok(()) };

        let exists = self.system.tables().deployments.get(&new.id).is_some();
        if exists || self.deployments_in(namespace) < cap {
            return Ok(());
        }
        Err(RequestError::Full {
            what: format!("the quota of namespace `{namespace}` on deployments ({cap} at most)"),
            next: "remove a deployment, or ask an operator to raise it".to_owned(),
        })
    }

    /// Checks the swarms that a command would found.
    fn check_swarm_cap(&self, command: &Command) -> Result<(), RequestError> {
        let Command::System(command) = command.inner() else { return Ok(()) };
        // A registration also returns an agent to the swarms that it had joined.
        let (namespace, agent, named) = if let SystemCommand::Register(new) = command {
            (&new.spec.namespace, Some(&new.spec.name), Vec::from_iter(&new.options.swarms))
        } else if let SystemCommand::RegisterAgent(spec) = command {
            (&spec.namespace, Some(&spec.name), Vec::new())
        } else if let SystemCommand::Swarm(SwarmChange::Join { namespace, swarm, .. }) = command {
            (namespace, None, vec![swarm])
        } else {
            return Ok(());
        };
        let Some(cap) = self.shard.kv.caps.of(namespace).swarms else { return Ok(()) };
        let agent = agent.and_then(|name| self.system.agents().named(namespace, name));
        let mut founded =
            agent.map(|agent| self.system.tables().swarms.joined(agent.id)).unwrap_or_default();
        founded.extend(named.into_iter().cloned());
        let existing = self
            .system
            .agents()
            .swarms()
            .names(namespace)
            .inspect(|name| _ = founded.remove(*name))
            .count();
        if founded.is_empty() || (existing + founded.len()) as u64 <= cap {
            return Ok(());
        }
        Err(RequestError::Full {
            what: format!("the quota of namespace `{namespace}` on swarms ({cap} at most)"),
            next: "remove all members of a swarm, or ask an operator to raise it".to_owned(),
        })
    }

    /// Whether worker nodes apply the command, because their copy of the state depends on it.
    fn is_mirrored(&self, command: &Command) -> bool {
        match command {
            Command::System(_) => true,
            Command::SetClockV1(_) | Command::SetClock(_) => self.group() == GroupId::SYSTEM,
            Command::Keyed(_, inner) | Command::As(_, inner) => self.is_mirrored(inner),
            Command::Shard(_)
            | Command::Batch(_)
            | Command::ChangeCaps(..)
            | Command::ClaimKey(_)
            | Command::Erase(_)
            | Command::RecordKey(..) => false,
        }
    }

    /// Retains a command that is about to be executed, if worker nodes apply it.
    fn retain_for_workers(&mut self, command: &Command) {
        if !self.is_mirrored(command) {
            return;
        }
        if self.system.member_list().workers().is_empty() {
            return self.recent.skip_to(self.index);
        }
        // A worker has no idempotency keys, so it gets only the commands that execute.
        let entry = if let Command::Keyed(key, inner) = command {
            // Each lookup expires sessions, as it does in every release. The one that decides is the
            // next, so a copy predicts it.
            drop(self.shard.kv.recorded(key));
            matches!(self.shard.kv.clone().recorded(key), Ok(None))
                .then(|| encode_for_workers(inner, self.time))
        } else {
            Some(encode_for_workers(command, self.time))
        };
        if let Some(entry) = entry {
            // The encoder's buffer has spare capacity.
            self.recent.push(self.index, Bytes::copy_from_slice(&entry));
        }
    }
}

/// The components and mounts that a client has uploaded for a command.
#[expect(clippy::wildcard_enum_match_arm, reason = "a missed upload is only kept for longer")]
fn plugin_blobs(command: &SystemCommand) -> Vec<Digest> {
    match command {
        SystemCommand::ActivatePolicyV1(activate) => vec![activate.digest],
        SystemCommand::OfferPolicy(offer) => vec![offer.activate.digest],
        SystemCommand::ChangeRegistry(RegistryChange::Add(release)) => vec![release.digest],
        SystemCommand::Deployment(DeploymentCommand::Deploy(new)) => {
            new.spec.mounts.values().map(|mount| mount.digest).chain([new.digest]).collect()
        }
        _ => Vec::new(),
    }
}
