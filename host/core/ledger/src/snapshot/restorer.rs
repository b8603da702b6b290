//! Restores a snapshot from its parts, so that it need never be in memory as a whole.

use std::collections::VecDeque;

use serde::de::DeserializeOwned;

use quorate_types::{Digest, cbor};

use super::{HEADER_BYTES, Header, KIND, VERSION};
use crate::ledger::Ledger;
use crate::outcome::RestoreError;
use crate::recent::RecentCommands;

/// Far above any record. Input beyond this that does not decode is not waiting for its end.
const ITEM_BYTES_MAX: usize = 64 << 20;

/// Restores the record at the start of the input, and advances past it.
type RestoreRecord = fn(&mut Ledger, &mut &[u8]) -> Result<(), Stop>;

enum Stop {
    /// The input does not start with a whole item. Only its end tells whether that is an error.
    Undecoded(RestoreError),
    Failed(RestoreError),
}

fn read<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, Stop> {
    cbor::decode_first(rest).map_err(|error| Stop::Undecoded(RestoreError::Body(error.to_string())))
}

fn ensure(is_valid: bool, fault: &str) -> Result<(), Stop> {
    if is_valid { Ok(()) } else { Err(Stop::Failed(RestoreError::Body(fault.to_owned()))) }
}

/// A ledger that is being restored.
#[derive(Debug)]
pub struct Restorer {
    ledger: Ledger,
    /// The digest in the snapshot, once that has been read.
    digest: Option<Digest>,
    /// The records of each kind that are still to come, once the header has been read.
    sections: Option<VecDeque<(u64, RestoreRecord)>>,
    /// The start of an item whose end is in a later part.
    unread: Vec<u8>,
}

impl Restorer {
    /// Starts to restore into `empty`, a new ledger of the snapshot's group.
    pub const fn new(empty: Ledger) -> Self {
        Self { ledger: empty, digest: None, sections: None, unread: Vec::new() }
    }

    /// Takes the next part, which may end anywhere.
    ///
    /// # Errors
    /// Fails on an unsupported format or feature level, another group, or inconsistent records.
    pub fn push(&mut self, part: &[u8]) -> Result<(), RestoreError> {
        let mut joined = std::mem::take(&mut self.unread);
        let mut rest = part;
        if !joined.is_empty() {
            joined.extend_from_slice(part);
            rest = &joined;
        }

        match self.read_items(&mut rest) {
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Undecoded(error)) if rest.len() > ITEM_BYTES_MAX => return Err(error),
            Ok(()) | Err(Stop::Undecoded(_)) => {}
        }
        self.unread = rest.to_vec();
        Ok(())
    }

    /// Returns the ledger, after the last part.
    ///
    /// # Errors
    /// Fails if the snapshot is truncated or corrupt.
    pub fn finish(mut self) -> Result<Ledger, RestoreError> {
        let unread = std::mem::take(&mut self.unread);
        let mut rest = unread.as_slice();
        self.read_items(&mut rest)
            .map_err(|(Stop::Undecoded(error) | Stop::Failed(error))| error)?;

        if !rest.is_empty() {
            return Err(RestoreError::Body(format!("{} bytes follow the last record", rest.len())));
        }
        if Some(self.ledger.digest()) != self.digest {
            return Err(RestoreError::Digest);
        }
        Ok(self.ledger)
    }

    fn read_items(&mut self, rest: &mut &[u8]) -> Result<(), Stop> {
        if self.digest.is_none() {
            self.digest = Some(read_prefix(rest)?);
        }
        let sections = match &mut self.sections {
            Some(sections) => sections,
            unread => {
                unread.insert(restore_header(&mut self.ledger, read(rest)?).map_err(Stop::Failed)?)
            }
        };

        while let Some((count, restore)) = sections.front_mut() {
            while *count > 0 {
                restore(&mut self.ledger, rest)?;
                *count -= 1;
            }
            sections.pop_front();
        }
        Ok(())
    }
}

/// Checks the kind and the version, and returns the digest.
fn read_prefix(rest: &mut &[u8]) -> Result<Digest, Stop> {
    let short = || Stop::Undecoded(RestoreError::Short(rest.len()));
    let (prefix, later) = rest.split_first_chunk::<HEADER_BYTES>().ok_or_else(short)?;

    let [k0, k1, v0, v1, digest @ ..] = *prefix;
    let kind = u16::from_be_bytes([k0, k1]);
    let version = u16::from_be_bytes([v0, v1]);
    if (kind, version) != (KIND, VERSION) {
        return Err(Stop::Failed(RestoreError::Unknown { kind, version }));
    }

    *rest = later;
    Ok(Digest(digest))
}

/// Returns the sections that follow the header, in their order.
fn restore_header(
    ledger: &mut Ledger,
    head: Header,
) -> Result<VecDeque<(u64, RestoreRecord)>, RestoreError> {
    if head.group != ledger.group() {
        return Err(RestoreError::Group { found: head.group, wanted: ledger.group() });
    }
    let agreed = head.system.feature_level;
    let known = ledger.supported_level();
    if agreed > known {
        return Err(RestoreError::Level { agreed, known });
    }

    ledger.index = head.index;
    ledger.recent = RecentCommands::restored(head.index);
    ledger.advance(head.time);
    ledger.shard.store_clock(head.clock);
    ledger.system.restore_header(head.system, head.member_list);
    ledger.shard.restore_counters(head.shard);
    let kv_records = ledger.shard.kv.restore_head(head.kv);

    /// A section whose records are passed to a method that cannot fail.
    macro_rules! each {
        ($machine:ident.$method:ident) => {
            |ledger, rest| read(rest).map(|record| ledger.$machine.$method(record))
        };
    }
    let sections: [(u64, RestoreRecord); 21] = [
        (head.nodes, each!(system.restore_node)),
        (head.agents, each!(system.restore_agent)),
        (head.policies, each!(system.restore_policy)),
        (head.rollouts, each!(system.restore_history)),
        (head.items, each!(system.restore_item)),
        (head.paused_queues, each!(shard.restore_pause)),
        (head.schedules, each!(shard.restore_schedule)),
        (head.quota_records, each!(shard.restore_quota_record)),
        (head.tasks, |ledger, rest| {
            ensure(ledger.shard.restore_stored_task(read(rest)?), "duplicate task id")
        }),
        (head.adopted_agents, each!(shard.restore_agent)),
        (head.adopted_policies, each!(shard.restore_policy)),
        (head.decided, each!(shard.restore_epoch_count)),
        (kv_records, |ledger, rest| {
            ensure(ledger.shard.kv.restore(read(rest)?), "inconsistent key-value record")
        }),
        (head.workflow_records, each!(shard.restore_workflow_record)),
        (head.session_records, each!(shard.restore_session_record)),
        (head.stream_records, each!(shard.restore_stream_record)),
        (head.outbox_records, each!(shard.restore_outbox_record)),
        (head.packs, each!(shard.restore_pack)),
        (head.blob_rights, each!(shard.restore_blob_rights)),
        (head.attachments, each!(shard.restore_attachment)),
        (head.blob_uses, |ledger, rest| {
            ensure(ledger.shard.restore_blob_uses(read(rest)?), "corrupt uses of blobs")
        }),
    ];
    Ok(sections.into())
}
