//! The turns that this shard's tasks have sent to sessions of other shards.
//!
//! A message enters the outbox with the journal entry that records it. The leader hands the oldest
//! messages to their shard until that has committed them, and then proposes their removal. The
//! receiver never refuses one, so the highest number from each sender is enough to skip a repeat.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use quorate_types::{GroupId, RequestError, ShardLayout, Submission, Token, cbor};

use super::blobs::Blobs;
use crate::limits::BUSY_RETRY_MS;
use crate::set_hash::{RecordHash, SetHash, canonical};
use crate::stores::{Store, Usage};

/// The messages for one shard, which take a quarter of a GiB at worst. Further sends get `Busy`.
const MESSAGES_MAX: usize = 4096;
/// A delivery ends once it has this size, so that it fits a log command.
const DELIVERY_BYTES: usize = 512 << 10;

/// This shard's dealings with one other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Link {
    /// The numbers of the latest messages in each direction.
    sent: u64,
    received: u64,
    /// The messages up to this number have left the outbox.
    removed: u64,
    messages: OrdMap<u64, Arc<Submission>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outbox {
    layout: ShardLayout,
    links: OrdMap<GroupId, Link>,
    /// Derived from the messages.
    sum: SetHash,
}

/// A record in a snapshot.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum OutboxRecord {
    Link { peer: GroupId, sent: u64, received: u64, removed: u64 },
    Message(GroupId, u64, Arc<Submission>),
}

canonical!(Submission { spec, nonce, counts_lost, delay_ms });

impl OutboxRecord {
    fn hash(self) -> RecordHash {
        match self {
            Self::Link { peer, sent, received, removed } => {
                RecordHash::of("link", &(peer, [sent, received, removed]))
            }
            Self::Message(to, number, turn) => RecordHash::of("message", &(to, number, turn)),
        }
    }
}

/// Reads.
impl Outbox {
    pub(super) const fn layout(&self) -> ShardLayout {
        self.layout
    }

    pub(crate) fn check_space(&self, to: GroupId) -> Result<(), RequestError> {
        if self.links.get(&to).is_none_or(|link| link.messages.len() < MESSAGES_MAX) {
            return Ok(());
        }
        let what = format!("the outbox for shard {to}");
        Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS })
    }

    /// The use of the fullest outbox.
    pub(crate) fn usage(&self) -> Usage {
        let longest = self.links.values().map(|link| link.messages.len()).max();
        Store::Outbox.usage(longest.unwrap_or(0), MESSAGES_MAX)
    }

    pub(crate) fn recipients(&self) -> impl Iterator<Item = GroupId> {
        self.links.iter().filter(|(_to, link)| !link.messages.is_empty()).map(|(to, _link)| *to)
    }

    /// The oldest messages for a shard that have a number above `after`.
    pub(crate) fn oldest(&self, to: GroupId, after: u64) -> Vec<(u64, Submission)> {
        let mut oldest = Vec::new();
        let mut bytes = 0;
        for (number, turn) in
            self.links.get(&to).iter().flat_map(|it| it.messages.range(after + 1..))
        {
            oldest.push((*number, Submission::clone(turn)));
            bytes += cbor::length(turn);
            if bytes >= DELIVERY_BYTES {
                break;
            }
        }
        oldest
    }

    /// The number of the latest message from a shard.
    pub(crate) fn received(&self, from: GroupId) -> u64 {
        self.links.get(&from).map_or(0, |link| link.received)
    }

    /// The values of the receiver's [`Self::received`] with which each message arrives once.
    pub(crate) fn in_transit(&self, to: GroupId) -> RangeInclusive<u64> {
        self.links.get(&to).map_or(0..=0, |link| link.removed..=link.sent)
    }

    fn link_records(&self) -> impl Iterator<Item = OutboxRecord> {
        self.links.iter().map(|(&peer, &Link { sent, received, removed, .. })| OutboxRecord::Link {
            peer,
            sent,
            received,
            removed,
        })
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = OutboxRecord> {
        let messages = self.links.iter().flat_map(|(&to, link)| {
            let messages = link.messages.iter();
            messages.map(move |(number, turn)| OutboxRecord::Message(to, *number, Arc::clone(turn)))
        });
        self.link_records().chain(messages)
    }

    pub(super) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        self.link_records().for_each(|record| sum.add(record.hash()));
        sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records().map(OutboxRecord::hash).collect()
    }
}

/// Changes.
impl Outbox {
    pub(super) const fn set_layout(&mut self, layout: ShardLayout) {
        self.layout = layout;
    }

    /// Adds a message from the holder of `token`. After a restore, the receiver may know numbers that
    /// this shard has lost. Tokens leap ahead in a new generation, so the numbers follow them.
    pub(super) fn push(&mut self, to: GroupId, token: Token, turn: Submission, blobs: &mut Blobs) {
        let link = self.links.entry(to).or_default();
        link.sent = token.0.max(link.sent + 1);
        let number = link.sent;
        self.insert(OutboxRecord::Message(to, number, Arc::new(turn)), blobs);
    }

    /// Notes a message from another shard. Returns false for a repeat.
    pub(super) fn receive(&mut self, from: GroupId, number: u64) -> bool {
        let link = self.links.entry(from).or_default();
        let is_new = number > link.received;
        link.received = link.received.max(number);
        is_new
    }

    /// Removes the messages up to `through`, which their shard has committed.
    pub(super) fn acknowledge(&mut self, to: GroupId, through: u64, blobs: &mut Blobs) {
        let Some(link) = self.links.get_mut(&to) else { return };
        while let Some((number, turn)) =
            link.messages.get_min().filter(|it| it.0 <= through).cloned()
        {
            link.messages.remove(&number);
            link.removed = number;
            blobs.drop_ref(&turn.spec.namespace, &turn.spec.input);
            self.sum.remove(OutboxRecord::Message(to, number, turn).hash());
        }
    }

    pub(super) fn insert(&mut self, record: OutboxRecord, blobs: &mut Blobs) {
        match &record {
            OutboxRecord::Link { peer, sent, received, removed } => {
                let link = self.links.entry(*peer).or_default();
                link.sent = *sent;
                link.received = *received;
                link.removed = *removed;
            }
            OutboxRecord::Message(to, number, turn) => {
                blobs.add_ref(&turn.spec.namespace, &turn.spec.input);
                self.links.entry(*to).or_default().messages.insert(*number, Arc::clone(turn));
                self.sum.add(record.hash());
            }
        }
    }
}
