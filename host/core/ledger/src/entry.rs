//! The log encoding of a command: kind (u16), version (u16) and the leader's ledger time in
//! microseconds (u64), all big-endian, followed by the body in CBOR. The body of a keyed command is
//! its key in CBOR, followed by the whole entry of the inner command. An actor precedes its
//! command in the same way. The body of a batch is the whole entry of each command, preceded by its
//! length (u32, big-endian). Only the outermost timestamp counts.

use bytes::{BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use quorate_types::attestation::AttemptResult;
use quorate_types::{Digest, Index, NodeId, Payload, TaskId, Time, Token, cbor};

use crate::command::{AgentAdoption, ClusterCommand, Command, ShardCommand, SystemCommand};
use crate::outcome::ApplyError;

const HEADER_BYTES: usize = 12;
const USUAL_BYTES: usize = 512;

/// Command kinds as numbered in the log. A number is never reused.
mod kind {
    pub(super) const NODE_UP: u16 = 1;
    pub(super) const NODE_DOWN: u16 = 2;
    pub(super) const REGISTER_AGENT: u16 = 3;
    pub(super) const RETIRE_AGENT: u16 = 4;
    pub(super) const ACTIVATE_POLICY: u16 = 5;
    pub(super) const RAISE_FEATURE_LEVEL: u16 = 6;
    pub(super) const SEED_MEMBERS: u16 = 7;
    pub(super) const ADMIT_MEMBER: u16 = 8;
    pub(super) const REMOVE_MEMBER: u16 = 9;
    pub(super) const RESERVE_VOTERS: u16 = 10;
    pub(super) const OFFER_POLICY: u16 = 11;
    pub(super) const ADVANCE_POLICY: u16 = 12;
    pub(super) const REVERT_POLICY: u16 = 13;
    pub(super) const CHANGE_LIBRARY: u16 = 14;
    pub(super) const NOTE: u16 = 15;
    pub(super) const SET_CAPABILITIES: u16 = 16;
    pub(super) const REGISTER: u16 = 17;
    pub(super) const SET_LIVENESS: u16 = 18;
    pub(super) const REMOVE_AGENTS: u16 = 19;
    pub(super) const PROMOTE: u16 = 20;
    pub(super) const CLUSTER: u16 = 21;
    pub(super) const DEPLOYMENT: u16 = 23;
    pub(super) const SWARM: u16 = 26;
    pub(super) const MOVE_AGENTS: u16 = 30;
    pub(super) const SUBMIT: u16 = 101;
    pub(super) const ASSIGN: u16 = 102;
    pub(super) const COMPLETE: u16 = 103;
    pub(super) const FAIL: u16 = 104;
    pub(super) const EXPIRE: u16 = 105;
    pub(super) const CANCEL: u16 = 106;
    pub(super) const ADOPT_AGENTS: u16 = 107;
    pub(super) const ADOPT_POLICY: u16 = 108;
    pub(super) const SWEEP: u16 = 109;
    pub(super) const KV: u16 = 110;
    pub(super) const KV_EXPIRE: u16 = 111;
    pub(super) const VOUCH: u16 = 112;
    pub(super) const FAIL_PLANNED: u16 = 113;
    pub(super) const LOSE: u16 = 114;
    pub(super) const RETRY_TASKS: u16 = 115;
    pub(super) const REMOVE_TASKS: u16 = 116;
    pub(super) const AGENT_KV: u16 = 117;
    pub(super) const FINISH: u16 = 118;
    pub(super) const PAUSE_QUEUE: u16 = 119;
    pub(super) const SCHEDULE: u16 = 120;
    pub(super) const ASSIGN_IF: u16 = 121;
    pub(super) const SET_LIMITS: u16 = 122;
    pub(super) const DEFER: u16 = 123;
    pub(super) const KEYED: u16 = 201;
    pub(super) const CLAIM_KEY: u16 = 202;
    pub(super) const RECORD_KEY: u16 = 203;
    pub(super) const AS: u16 = 204;
    pub(super) const BATCH: u16 = 205;
    pub(super) const SET_CLOCK: u16 = 206;
}

/// The version of every command kind so far.
const VERSION: u16 = 1;

/// The times and the log index of the entry being applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyAt {
    /// Ledger time, from which durations count.
    pub(crate) now: Time,
    /// Civil time, for appointments and for times that are only displayed.
    pub(crate) civil: Time,
    pub(crate) index: Index,
}

impl Command {
    /// Encodes the command as a log entry, which the caller must keep within `COMMAND_BYTES_MAX`.
    /// Ledger time advances to `at`, the proposing leader's estimate of it, if that is later.
    pub fn encode(&self, at: Time) -> Bytes {
        match self {
            Self::System(command) => encode_system(command, at),
            Self::Shard(command) => encode_shard(command, at),
            Self::Keyed(key, inner) => {
                [write(kind::KEYED, at, key), inner.encode(at)].concat().into()
            }
            Self::As(actor, inner) => {
                [write(kind::AS, at, actor), inner.encode(at)].concat().into()
            }
            Self::SetClock(civil) => write(kind::SET_CLOCK, at, civil),
            Self::ClaimKey(key) => write(kind::CLAIM_KEY, at, key),
            Self::RecordKey(key, answer) => write(kind::RECORD_KEY, at, &(key, answer)),
            Self::Batch(all) => {
                Self::encode_batch(&all.iter().map(|one| one.encode(at)).collect::<Vec<_>>(), at)
            }
        }
    }

    /// Encodes a [`Command::Batch`] of commands that are already encoded.
    pub fn encode_batch(entries: &[Bytes], at: Time) -> Bytes {
        let body: usize = entries.iter().map(|entry| size_of::<u32>() + entry.len()).sum();
        let mut batch = header(kind::BATCH, at, HEADER_BYTES + body);
        for entry in entries {
            batch.put_u32(u32::try_from(entry.len()).unwrap_or(u32::MAX));
            batch.put_slice(entry);
        }
        batch.freeze()
    }

    /// Returns whether `entry` seeds or admits `node` as a member.
    pub fn admits(entry: &[u8], node: NodeId) -> bool {
        let kinds = [kind::SEED_MEMBERS, kind::ADMIT_MEMBER, kind::CLUSTER, kind::KEYED, kind::AS]
            .map(u16::to_be_bytes);
        if !kinds.iter().any(|kind| entry.starts_with(kind)) {
            return false;
        }
        match Self::decode(entry).as_ref().map(|(command, _at)| command.inner()) {
            Ok(Self::System(
                SystemCommand::AdmitMember(member)
                | SystemCommand::Cluster(ClusterCommand::Join(_, member)),
            )) => member.id == node,
            Ok(Self::System(SystemCommand::SeedMembers(members))) => {
                members.iter().any(|member| member.id == node)
            }
            Ok(_) | Err(_) => false,
        }
    }

    /// Decodes a log entry into its command and timestamp.
    pub fn decode(entry: &[u8]) -> Result<(Self, Time), ApplyError> {
        let short = || ApplyError::Short(entry.len());
        let (header, body) = entry.split_first_chunk::<HEADER_BYTES>().ok_or_else(short)?;
        let [k0, k1, v0, v1, at @ ..] = *header;
        let (kind, version) = (u16::from_be_bytes([k0, k1]), u16::from_be_bytes([v0, v1]));
        if version != VERSION {
            return Err(ApplyError::Unknown { kind, version });
        }
        let command = match kind {
            kind::NODE_UP => SystemCommand::NodeUp(read(kind, body)?).into(),
            kind::NODE_DOWN => SystemCommand::NodeDown(read(kind, body)?).into(),
            kind::REGISTER_AGENT => SystemCommand::RegisterAgent(read(kind, body)?).into(),
            kind::RETIRE_AGENT => SystemCommand::RetireAgent(read(kind, body)?).into(),
            kind::ACTIVATE_POLICY => SystemCommand::ActivatePolicy(read(kind, body)?).into(),
            kind::RAISE_FEATURE_LEVEL => SystemCommand::RaiseFeatureLevel(read(kind, body)?).into(),
            kind::SEED_MEMBERS => SystemCommand::SeedMembers(read(kind, body)?).into(),
            kind::ADMIT_MEMBER => SystemCommand::AdmitMember(read(kind, body)?).into(),
            kind::REMOVE_MEMBER => SystemCommand::RemoveMember(read(kind, body)?).into(),
            kind::RESERVE_VOTERS => SystemCommand::ReserveVoters(read(kind, body)?).into(),
            kind::OFFER_POLICY => SystemCommand::OfferPolicy(read(kind, body)?).into(),
            kind::ADVANCE_POLICY => SystemCommand::AdvancePolicy(read(kind, body)?).into(),
            kind::REVERT_POLICY => SystemCommand::RevertPolicy(read(kind, body)?).into(),
            kind::CHANGE_LIBRARY => SystemCommand::ChangeRegistry(read(kind, body)?).into(),
            kind::NOTE => SystemCommand::Audit(read(kind, body)?).into(),
            kind::SET_CAPABILITIES => SystemCommand::SetCapabilities(read(kind, body)?).into(),
            kind::REGISTER => SystemCommand::Register(read(kind, body)?).into(),
            kind::SET_LIVENESS => SystemCommand::SetLiveness(read(kind, body)?).into(),
            kind::MOVE_AGENTS => SystemCommand::MoveAgents(read(kind, body)?).into(),
            kind::REMOVE_AGENTS => {
                SystemCommand::RemoveAgents { absent_ms: read(kind, body)? }.into()
            }
            kind::PROMOTE => {
                let (promote, reason) = read(kind, body)?;
                SystemCommand::Promote(promote, reason).into()
            }
            kind::CLUSTER => SystemCommand::Cluster(read(kind, body)?).into(),
            kind::DEPLOYMENT => SystemCommand::Deployment(read(kind, body)?).into(),
            kind::SWARM => SystemCommand::Swarm(read(kind, body)?).into(),
            kind::SUBMIT => ShardCommand::Submit(read(kind, body)?).into(),
            kind::ASSIGN => ShardCommand::Assign(read(kind, body)?).into(),
            kind::ASSIGN_IF => {
                let (predicted, assignments) = read(kind, body)?;
                ShardCommand::AssignIf(predicted, assignments).into()
            }
            kind::COMPLETE => {
                let (task, token, result) = read::<(TaskId, Token, Payload)>(kind, body)?;
                ShardCommand::Complete { task, token, result }.into()
            }
            kind::VOUCH => {
                let (task, token, found, signature) =
                    read::<(TaskId, Token, AttemptResult, [Digest; 2])>(kind, body)?;
                ShardCommand::Attest { task, token, found, signature }.into()
            }
            kind::FAIL => {
                let (task, token, error, retry) =
                    read::<(TaskId, Token, String, bool)>(kind, body)?;
                ShardCommand::Fail { task, token, error, retry }.into()
            }
            kind::EXPIRE => {
                let (leases, reason) = read::<(Vec<(TaskId, Token)>, String)>(kind, body)?;
                ShardCommand::Expire { leases, reason }.into()
            }
            kind::CANCEL => ShardCommand::Cancel(read(kind, body)?).into(),
            kind::ADOPT_AGENTS => {
                let (from, agents) = read::<(Index, Vec<AgentAdoption>)>(kind, body)?;
                ShardCommand::AdoptAgents { from, agents }.into()
            }
            kind::ADOPT_POLICY => ShardCommand::AdoptPolicy(read(kind, body)?).into(),
            kind::SWEEP => {
                read::<()>(kind, body)?;
                ShardCommand::Sweep.into()
            }
            kind::KV => ShardCommand::Kv(read(kind, body)?).into(),
            kind::KV_EXPIRE => ShardCommand::KvExpire(read(kind, body)?).into(),
            kind::FAIL_PLANNED => {
                let (task, token, error, retry, plan) = read(kind, body)?;
                ShardCommand::FailPlanned { task, token, error, retry, plan }.into()
            }
            kind::LOSE => ShardCommand::Lose(read(kind, body)?).into(),
            kind::RETRY_TASKS => ShardCommand::RetryTasks(read(kind, body)?).into(),
            kind::REMOVE_TASKS => ShardCommand::RemoveTasks(read(kind, body)?).into(),
            kind::FINISH => {
                let (namespace, attempts) = read(kind, body)?;
                ShardCommand::Finish { namespace, attempts }.into()
            }
            kind::PAUSE_QUEUE => {
                let (queue, paused) = read(kind, body)?;
                ShardCommand::PauseQueue(queue, paused).into()
            }
            kind::SCHEDULE => ShardCommand::Schedule(read(kind, body)?).into(),
            kind::SET_LIMITS => ShardCommand::SetLimits(read(kind, body)?).into(),
            kind::DEFER => ShardCommand::Defer(read(kind, body)?).into(),
            kind::AGENT_KV => {
                let (agent, incarnation, request) = read(kind, body)?;
                ShardCommand::AgentKv { agent, incarnation, request }.into()
            }
            kind::KEYED => {
                let (key, inner) =
                    unwrap(kind, body, |inner| inner < kind::KEYED || inner == kind::AS)?;
                Self::Keyed(key, inner)
            }
            kind::AS => {
                let (actor, inner) = unwrap(kind, body, |inner| inner < kind::SUBMIT)?;
                Self::As(actor, inner)
            }
            kind::BATCH => Self::Batch(read_batch(body)?),
            kind::SET_CLOCK => Self::SetClock(read(kind, body)?),
            kind::CLAIM_KEY => Self::ClaimKey(read(kind, body)?),
            kind::RECORD_KEY => {
                let (key, answer) = read(kind, body)?;
                Self::RecordKey(key, answer)
            }
            _unknown => return Err(ApplyError::Unknown { kind, version }),
        };
        Ok((command, Time(u64::from_be_bytes(at))))
    }
}

/// Decodes a value and the command after it. The permitted inner kinds bound the recursion.
fn unwrap<T: DeserializeOwned>(
    kind: u16,
    mut body: &[u8],
    may_hold: fn(u16) -> bool,
) -> Result<(T, Box<Command>), ApplyError> {
    let corrupt = |reason| ApplyError::Body { kind, reason };
    let value = cbor::decode_first(&mut body).map_err(|error| corrupt(error.to_string()))?;
    match body.first_chunk().map(|inner| u16::from_be_bytes(*inner)) {
        Some(inner) if !may_hold(inner) => Err(corrupt(format!("it cannot hold kind {inner}"))),
        Some(_) | None => Ok((value, Box::new(Command::decode(body)?.0))),
    }
}

/// Decodes the commands of a batch. A batch holds no batch, which bounds the recursion.
fn read_batch(mut body: &[u8]) -> Result<Vec<Command>, ApplyError> {
    let corrupt = |reason: &str| ApplyError::Body { kind: kind::BATCH, reason: reason.to_owned() };
    let mut commands = Vec::new();
    while !body.is_empty() {
        let split = body.split_first_chunk().and_then(|(length, rest)| {
            rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
        });
        let (entry, rest) = split.ok_or_else(|| corrupt("a command is truncated"))?;
        if entry.starts_with(&kind::BATCH.to_be_bytes()) {
            return Err(corrupt("it cannot hold a batch"));
        }
        let (command, _at) = Command::decode(entry)?;
        if !matches!(command.inner(), Command::Shard(_)) {
            return Err(corrupt("it can hold only shard commands"));
        }
        commands.push(command);
        body = rest;
    }
    Ok(commands)
}

fn encode_system(command: &SystemCommand, at: Time) -> Bytes {
    match command {
        SystemCommand::NodeUp(up) => write(kind::NODE_UP, at, up),
        SystemCommand::NodeDown(down) => write(kind::NODE_DOWN, at, down),
        SystemCommand::RegisterAgent(spec) => write(kind::REGISTER_AGENT, at, spec),
        SystemCommand::RetireAgent(retire) => write(kind::RETIRE_AGENT, at, retire),
        SystemCommand::ActivatePolicy(activate) => write(kind::ACTIVATE_POLICY, at, activate),
        SystemCommand::RaiseFeatureLevel(level) => write(kind::RAISE_FEATURE_LEVEL, at, level),
        SystemCommand::SeedMembers(members) => write(kind::SEED_MEMBERS, at, members),
        SystemCommand::AdmitMember(member) => write(kind::ADMIT_MEMBER, at, member),
        SystemCommand::RemoveMember(node) => write(kind::REMOVE_MEMBER, at, node),
        SystemCommand::ReserveVoters(reservation) => write(kind::RESERVE_VOTERS, at, reservation),
        SystemCommand::OfferPolicy(offer) => write(kind::OFFER_POLICY, at, offer),
        SystemCommand::AdvancePolicy(advance) => write(kind::ADVANCE_POLICY, at, advance),
        SystemCommand::RevertPolicy(revert) => write(kind::REVERT_POLICY, at, revert),
        SystemCommand::ChangeRegistry(change) => write(kind::CHANGE_LIBRARY, at, change),
        SystemCommand::Audit(note) => write(kind::NOTE, at, note),
        SystemCommand::SetCapabilities(change) => write(kind::SET_CAPABILITIES, at, change),
        SystemCommand::Cluster(command) => write(kind::CLUSTER, at, command),
        SystemCommand::Deployment(command) => write(kind::DEPLOYMENT, at, command),
        SystemCommand::Register(registration) => write(kind::REGISTER, at, registration),
        SystemCommand::SetLiveness(changes) => write(kind::SET_LIVENESS, at, changes),
        SystemCommand::MoveAgents(moves) => write(kind::MOVE_AGENTS, at, moves),
        SystemCommand::Swarm(change) => write(kind::SWARM, at, change),
        SystemCommand::RemoveAgents { absent_ms } => write(kind::REMOVE_AGENTS, at, absent_ms),
        SystemCommand::Promote(promote, reason) => write(kind::PROMOTE, at, &(promote, reason)),
    }
}

fn encode_shard(command: &ShardCommand, at: Time) -> Bytes {
    match command {
        ShardCommand::Submit(submissions) => write(kind::SUBMIT, at, submissions),
        ShardCommand::Assign(assignments) => write(kind::ASSIGN, at, assignments),
        ShardCommand::AssignIf(predicted, assignments) => {
            write(kind::ASSIGN_IF, at, &(predicted, assignments))
        }
        ShardCommand::Complete { task, token, result } => {
            write(kind::COMPLETE, at, &(task, token, result))
        }
        ShardCommand::Attest { task, token, found, signature } => {
            write(kind::VOUCH, at, &(task, token, found, signature))
        }
        ShardCommand::Fail { task, token, error, retry } => {
            write(kind::FAIL, at, &(task, token, error, retry))
        }
        ShardCommand::Expire { leases, reason } => write(kind::EXPIRE, at, &(leases, reason)),
        ShardCommand::Finish { namespace, attempts } => {
            write(kind::FINISH, at, &(namespace, attempts))
        }
        ShardCommand::Cancel(task) => write(kind::CANCEL, at, task),
        ShardCommand::AdoptAgents { from, agents } => {
            write(kind::ADOPT_AGENTS, at, &(from, agents))
        }
        ShardCommand::AdoptPolicy(adoption) => write(kind::ADOPT_POLICY, at, adoption),
        ShardCommand::PauseQueue(queue, paused) => write(kind::PAUSE_QUEUE, at, &(queue, paused)),
        ShardCommand::Schedule(command) => write(kind::SCHEDULE, at, command),
        ShardCommand::SetLimits(limits) => write(kind::SET_LIMITS, at, limits),
        ShardCommand::Defer(deferral) => write(kind::DEFER, at, deferral),
        ShardCommand::Sweep => write(kind::SWEEP, at, &()),
        ShardCommand::Kv(requests) => write(kind::KV, at, requests),
        ShardCommand::KvExpire(leases) => write(kind::KV_EXPIRE, at, leases),
        ShardCommand::FailPlanned { task, token, error, retry, plan } => {
            write(kind::FAIL_PLANNED, at, &(task, token, error, retry, plan))
        }
        ShardCommand::Lose(attempts) => write(kind::LOSE, at, attempts),
        ShardCommand::RetryTasks(selector) => write(kind::RETRY_TASKS, at, selector),
        ShardCommand::RemoveTasks(selector) => write(kind::REMOVE_TASKS, at, selector),
        ShardCommand::AgentKv { agent, incarnation, request } => {
            write(kind::AGENT_KV, at, &(agent, incarnation, request))
        }
    }
}

fn header(kind: u16, at: Time, capacity: usize) -> BytesMut {
    let mut entry = BytesMut::with_capacity(capacity);
    entry.put_u16(kind);
    entry.put_u16(VERSION);
    entry.put_u64(at.0);
    entry
}

fn write<T: Serialize>(kind: u16, at: Time, body: &T) -> Bytes {
    let mut entry = header(kind, at, USUAL_BYTES);
    cbor::append(&mut entry, body);
    entry.freeze()
}

fn read<T: DeserializeOwned>(kind: u16, body: &[u8]) -> Result<T, ApplyError> {
    // A quorum has already accepted the entry, so no size limit applies.
    cbor::decode(body, usize::MAX)
        .map_err(|error| ApplyError::Body { kind, reason: error.to_string() })
}
