//! The replicated state of one group: applies log entries and returns outcomes and events. A ledger
//! contains both state machines, and the group's role decides which accept commands.

use quorate_types::feature_level::FEATURE_LEVEL_SUPPORTED;
use quorate_types::idempotency::Idempotency;
use quorate_types::{
    Digest, Faults, GroupId, GroupRole, Index, RequestError, ShardLayout, Time, cbor,
};

use crate::adoptions::Adoptions;
use crate::clock::ClockOffset;
use crate::command::{Command, ShardCommand, SystemCommand};
use crate::entry::ApplyAt;
use crate::limits::Limits;
use crate::mirror::RecentCommands;
use crate::outcome::{Applied, ApplyError, Events, Outcome, StepResult};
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
        let next = layout.shards().find(|next| *next > group);
        ledger.shard.next_shard = next.and_then(|next| u16::try_from(next.0).ok());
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
        if let Err(full) = self.check_swarm_cap(&command) {
            return Ok(Applied { outcome: Outcome::Rejected(full), events: Vec::new() });
        }
        self.retain_for_workers(&command);
        let at = self.position();
        let mut events = Vec::new();
        let outcome = self.execute(at, command, &mut events).unwrap_or_else(Outcome::Rejected);
        Ok(Applied { outcome, events })
    }

    pub(crate) fn position(&self) -> ApplyAt {
        ApplyAt { now: self.time, civil: self.civil_time(), index: self.index }
    }

    /// Checks that this group runs the state machine that the command is for.
    fn check_role(&self, command: &Command) -> Result<(), ApplyError> {
        let needed = match command {
            Command::System(_) => GroupRole::System,
            Command::Shard(_) | Command::Batch(_) => GroupRole::Shard,
            Command::Keyed(_, inner) | Command::As(_, inner) => return self.check_role(inner),
            Command::ClaimKey(_)
            | Command::RecordKey(..)
            | Command::SetClock(_)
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
            Command::System(command) => Ok(self.system.apply(at, command, events)),
            Command::Shard(command) => Ok(self.shard.apply(at, command, events)),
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
            Command::SetClock(civil) => {
                self.shard.set_clock(at, civil);
                Ok(Outcome::Done)
            }
            Command::ChangeCaps(change, shards) => self.shard.change_quota(at, *change, shards),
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
        self.shard.group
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
        self.shard.clock.offset()
    }

    /// The civil time of the last entry.
    pub fn civil_time(&self) -> Time {
        self.clock_offset().apply(self.time)
    }

    /// The civil time at which something with this ledger time happened.
    pub fn display_time(&self, time: Time) -> Time {
        self.shard.clock.display(time)
    }

    /// The agreed feature level. Commands up to this level may be proposed.
    pub const fn feature_level(&self) -> u32 {
        self.system.counters.feature_level
    }

    /// The highest feature level that this binary supports.
    pub const fn supported_level(&self) -> u32 {
        self.known
    }

    /// The incrementally maintained digest of the state, equal on all replicas at the same index.
    pub fn digest(&self) -> Digest {
        self.digest_with(self.system.sum(), self.shard.sum())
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
        if !self.shard.clock.is_unset() {
            sum.add(RecordHash::of("clock", &self.shard.clock));
        }
        sum.digest()
    }

    /// Returns the commands that bring `shard` up to date with `system`. Scans every agent, unlike
    /// [`Adoptions`], which a leader uses.
    pub fn adoptions(system: &Self, shard: &Self) -> Vec<ShardCommand> {
        Adoptions::default().poll(system, shard)
    }
}
