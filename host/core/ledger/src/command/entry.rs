//! The log encoding of a command: kind (u16), version (u16) and the leader's ledger time in
//! microseconds (u64), all big-endian, followed by the body in CBOR. The body of a keyed command is
//! its key in CBOR, followed by the whole entry of the inner command. An actor precedes its
//! command in the same way. The body of a batch is the whole entry of each command, preceded by its
//! length (u32, big-endian). Only the outermost timestamp counts.

use bytes::{BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use quorate_types::{NodeId, Time, cbor};

use super::{ClusterCommand, Command, CommandKind, SystemCommand};
use crate::outcome::ApplyError;

const HEADER_BYTES: usize = 12;
const USUAL_BYTES: usize = 512;

/// All lower kinds are system commands.
const FIRST_SHARD_KIND: u16 = 101;

/// The version of every command kind so far.
const VERSION: u16 = 1;

impl Command {
    /// Encodes the command as a log entry, which the caller must keep within `COMMAND_BYTES_MAX`.
    /// Ledger time advances to `at`, the proposing leader's estimate of it, if that is later.
    pub fn encode(&self, at: Time) -> Bytes {
        match self {
            Self::System(command) => command.encode(at),
            Self::Shard(command) => command.encode(at),
            Self::Keyed(key, inner) => {
                [write(CommandKind::Keyed, at, key), inner.encode(at)].concat().into()
            }
            Self::As(actor, inner) => {
                [write(CommandKind::As, at, actor), inner.encode(at)].concat().into()
            }
            Self::SetClockV1(civil) => write(CommandKind::SetClockV1, at, civil),
            Self::SetClock(civil) => write(CommandKind::SetClock, at, civil),
            Self::ChangeCaps(change, shards) => {
                write(CommandKind::ChangeCaps, at, &(change, shards))
            }
            Self::Erase(erasure) => write(CommandKind::Erase, at, erasure),
            Self::ClaimKey(key) => write(CommandKind::ClaimKey, at, key),
            Self::RecordKey(key, answer) => write(CommandKind::RecordKey, at, &(key, answer)),
            Self::Batch(all) => {
                Self::encode_batch(&all.iter().map(|one| one.encode(at)).collect::<Vec<_>>(), at)
            }
        }
    }

    /// Encodes a [`Command::Batch`] of commands that are already encoded.
    pub fn encode_batch(entries: &[Bytes], at: Time) -> Bytes {
        let body: usize = entries.iter().map(|entry| size_of::<u32>() + entry.len()).sum();
        let mut batch = header(CommandKind::Batch, at, HEADER_BYTES + body);
        for entry in entries {
            batch.put_u32(u32::try_from(entry.len()).unwrap_or(u32::MAX));
            batch.put_slice(entry);
        }
        batch.freeze()
    }

    /// Returns whether `entry` seeds or admits `node` as a member.
    pub fn admits(entry: &[u8], node: NodeId) -> bool {
        use CommandKind::{AdmitMember, As, Cluster, Keyed, SeedMembers};
        if !matches!(CommandKind::of(entry), Some(SeedMembers | AdmitMember | Cluster | Keyed | As))
        {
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
        let known = CommandKind::of(entry).filter(|_kind| version == VERSION);
        let command = known.ok_or(ApplyError::Unknown { kind, version })?.decode(body)?;
        Ok((command, Time(u64::from_be_bytes(at))))
    }
}

pub(super) fn read_keyed(kind: CommandKind, body: &[u8]) -> Result<Command, ApplyError> {
    let may_hold = |inner| inner < CommandKind::Keyed as u16 || inner == CommandKind::As as u16;
    unwrap(kind, body, may_hold).map(|(key, inner)| Command::Keyed(key, inner))
}

pub(super) fn read_as(kind: CommandKind, body: &[u8]) -> Result<Command, ApplyError> {
    let may_hold = |inner| inner < FIRST_SHARD_KIND;
    unwrap(kind, body, may_hold).map(|(actor, inner)| Command::As(actor, inner))
}

/// Decodes a value and the command after it. The permitted inner kinds bound the recursion.
fn unwrap<T: DeserializeOwned>(
    kind: CommandKind,
    mut body: &[u8],
    may_hold: fn(u16) -> bool,
) -> Result<(T, Box<Command>), ApplyError> {
    let corrupt = |reason| ApplyError::Body { kind: kind as u16, reason };
    let value = cbor::decode_first(&mut body).map_err(|error| corrupt(error.to_string()))?;
    match body.first_chunk().map(|inner| u16::from_be_bytes(*inner)) {
        Some(inner) if !may_hold(inner) => Err(corrupt(format!("it cannot hold kind {inner}"))),
        Some(_) | None => Ok((value, Box::new(Command::decode(body)?.0))),
    }
}

/// Decodes the commands of a batch. A batch holds no batch, which bounds the recursion.
pub(super) fn read_batch(kind: CommandKind, mut body: &[u8]) -> Result<Command, ApplyError> {
    let corrupt = |reason: &str| ApplyError::Body { kind: kind as u16, reason: reason.to_owned() };
    let mut commands = Vec::new();
    while !body.is_empty() {
        let split = body.split_first_chunk().and_then(|(length, rest)| {
            rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
        });
        let (entry, rest) = split.ok_or_else(|| corrupt("a command is truncated"))?;
        if CommandKind::of(entry) == Some(CommandKind::Batch) {
            return Err(corrupt("it cannot hold a batch"));
        }
        let (command, _at) = Command::decode(entry)?;
        if !matches!(command.inner(), Command::Shard(_)) {
            return Err(corrupt("it can hold only shard commands"));
        }
        commands.push(command);
        body = rest;
    }
    Ok(Command::Batch(commands))
}

fn header(kind: CommandKind, at: Time, capacity: usize) -> BytesMut {
    let mut entry = BytesMut::with_capacity(capacity);
    entry.put_u16(kind as u16);
    entry.put_u16(VERSION);
    entry.put_u64(at.0);
    entry
}

pub(super) fn write<T: Serialize>(kind: CommandKind, at: Time, body: &T) -> Bytes {
    let mut entry = header(kind, at, USUAL_BYTES);
    cbor::append(&mut entry, body);
    entry.freeze()
}

pub(super) fn read<T: DeserializeOwned>(kind: CommandKind, body: &[u8]) -> Result<T, ApplyError> {
    // A quorum has already accepted the entry, so no size limit applies.
    cbor::decode(body, usize::MAX)
        .map_err(|error| ApplyError::Body { kind: kind as u16, reason: error.to_string() })
}
