//! The mempool, and the batches built from it. Each batch is chained to the previous decision.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_signing::decision::{BATCH_BYTES_MAX, Batch};
use quorate_signing::members::{Members, Reconfiguration};
use quorate_types::{Digest, cbor};
use serde::{Deserialize, Serialize};

use crate::digest_map::DigestMap;
use crate::keys::{DecidedKeys, key_of};

/// Maximum size of a command. Store larger data as a blob and decide its digest.
pub const COMMAND_BYTES_MAX: usize = 64 << 10;
/// Maximum pending commands; more are rejected.
const PENDING_MAX: usize = 16 << 10;
const COMMANDS_MAX: usize = 4096;
/// Heights for which decided commands are remembered, so that a client's retry is decided once.
pub(crate) const KNOWN_HEIGHTS: usize = 1024;
/// Maximum remembered commands. Exceeds the commands of one height.
pub(crate) const KNOWN_MAX: usize = 64 << 10;

/// Recent decisions: all the state that validating the next batch needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Recent {
    parent: Digest,
    by_height: VecDeque<Vec<Digest>>,
}

/// Pending commands and recent decisions. Only the latter agree across members at a height.
#[derive(Debug, Default)]
pub(crate) struct Mempool {
    recent: Recent,
    /// Pending commands by digest; `order` has their arrival order.
    pending: DigestMap<Bytes>,
    order: VecDeque<Digest>,
    known: DigestMap<()>,
    /// The key of each pending command that has one.
    pending_keys: DigestMap<Digest>,
    pub(crate) decided_keys: DecidedKeys,
    /// Commands that were dropped because their key is taken. Beyond `PENDING_MAX`, more are not
    /// reported, and their clients time out.
    pub(crate) conflicts: Vec<Digest>,
    reconfiguration: Option<Reconfiguration>,
}

impl From<Recent> for Mempool {
    fn from(recent: Recent) -> Self {
        let mut mempool = Self { recent, ..Self::default() };
        let Self { recent, known, .. } = &mut mempool;
        recent.by_height.iter().for_each(|digests| known.add_all(digests));
        mempool
    }
}

impl Mempool {
    pub(crate) const fn recent(&self) -> &Recent {
        &self.recent
    }

    /// The command digests of the recent heights before `next`.
    pub(crate) fn decided(&self, next: u64) -> impl Iterator<Item = (u64, &[Digest])> {
        let by_height = &self.recent.by_height;
        (next - by_height.len() as u64..).zip(by_height.iter().map(Vec::as_slice))
    }

    /// Queues a reconfiguration. Returns false if a different one is pending.
    pub(crate) fn add_reconfig(&mut self, reconfiguration: Reconfiguration) -> bool {
        let queued = self.reconfiguration.get_or_insert_with(|| reconfiguration.clone());
        *queued == reconfiguration
    }

    pub(crate) const fn has_reconfig(&self) -> bool {
        self.reconfiguration.is_some()
    }

    pub(crate) fn has_capacity(&self, more: usize) -> bool {
        self.pending.len() + more <= PENDING_MAX
    }

    pub(crate) fn add(&mut self, command: Bytes) -> Added {
        let digest = Digest::of(&command);
        if self.known.contains(&digest) {
            return Added::Refused;
        }
        if self.pending.contains(&digest) {
            return Added::Duplicate;
        }
        if !self.has_capacity(1) {
            return Added::Refused;
        }
        if let Some(key) = key_of(&command) {
            if self.decided_keys.contains(&key) {
                self.report_conflict(digest);
                return Added::Refused;
            }
            self.pending_keys.add(digest, key);
        }
        self.pending.add(digest, command);
        self.order.push_back(digest);
        Added::New
    }

    fn report_conflict(&mut self, digest: Digest) {
        if self.conflicts.len() < PENDING_MAX {
            self.conflicts.push(digest);
        }
    }

    /// Records the keys of a decision's commands, and drops the pending commands that reuse them.
    pub(crate) fn take_keys(&mut self, height: u64, commands: &[Bytes], digests: &[Digest]) {
        let key = |(command, digest)| self.pending_keys.remove(digest).or_else(|| key_of(command));
        let keys = commands.iter().zip(digests).filter_map(key).collect();
        self.decided_keys.record(height, keys);
        let is_taken = |digest: &&Digest| {
            self.pending_keys.get(digest).is_some_and(|key| self.decided_keys.contains(key))
        };
        for digest in self.order.iter().filter(is_taken).copied().collect::<Vec<_>>() {
            self.pending_keys.remove(&digest);
            self.pending.remove(&digest);
            self.report_conflict(digest);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.reconfiguration.is_none()
    }

    fn in_order(&self) -> impl Iterator<Item = (&Digest, &Bytes)> {
        self.order.iter().filter_map(|digest| Some((digest, self.pending.get(digest)?)))
    }

    /// Builds a batch from the oldest pending commands, with at most one for each key.
    pub(crate) fn batch(&self) -> Content {
        let mut bytes = 0;
        let mut keys = DigestMap::default();
        let is_first = |(digest, _command): &(&Digest, &Bytes)| {
            self.pending_keys.get(digest).is_none_or(|key| keys.add(*key, ()))
        };
        let fits =
            self.in_order().filter(is_first).take(COMMANDS_MAX).take_while(|(_digest, command)| {
                bytes += command.len();
                bytes <= BATCH_BYTES_MAX
            });
        let (digests, commands) = fits.map(|(digest, command)| (*digest, command.clone())).unzip();
        let (parent, reconfiguration) = (self.recent.parent, self.reconfiguration.clone());
        Content::of(Batch { parent, commands, reconfiguration }, digests)
    }

    /// Decodes a proposed or decided batch. Most of its commands are pending here in the same
    /// order, so their digests are reused.
    pub(crate) fn read(&self, body: Bytes) -> Content {
        let batch = Batch::decode(&body);
        let mut pending = self.in_order().peekable();
        let commands = batch.iter().flat_map(|batch| &batch.commands);
        let digest = |command: &Bytes| {
            let same = pending.next_if(|(_digest, queued)| *queued == command);
            same.map_or_else(|| Digest::of(command), |(digest, _queued)| *digest)
        };
        let digests = commands.map(digest).collect();
        Content::new(body, batch, digests)
    }

    /// Rebuilds a compact proposal's batch, unless a command is missing or a limit is exceeded.
    pub(crate) fn fill(
        &self,
        digests: Vec<Digest>,
        reconfiguration: Option<Reconfiguration>,
    ) -> Option<Content> {
        let mut bytes = 0;
        let command = |digest: &Digest| {
            let command = self.pending.get(digest)?;
            bytes += command.len();
            (bytes <= BATCH_BYTES_MAX).then(|| command.clone())
        };
        let commands = digests.iter().take(COMMANDS_MAX).map(command);
        let commands = commands.collect::<Option<Vec<Bytes>>>()?;
        let is_all = commands.len() == digests.len();
        let batch = Batch { parent: self.recent.parent, commands, reconfiguration };
        is_all.then(|| Content::of(batch, digests))
    }

    /// Whether the batch may be decided next. All honest members reach the same result.
    pub(crate) fn is_valid(&self, content: &Content, members: &Members) -> bool {
        let Content { batch: Some(batch), digests, .. } = content else { return false };
        let reconfigures = batch.reconfiguration.as_ref().map(|r| members.reconfigured(r).is_ok());
        let mut sorted = digests.clone();
        sorted.sort_unstable();
        batch.parent == self.recent.parent
            && reconfigures != Some(false)
            && (reconfigures == Some(true) || !batch.commands.is_empty())
            && batch.commands.len() <= COMMANDS_MAX
            && !sorted.array_windows().any(|[one, next]| one == next)
            && !digests.iter().any(|digest| self.known.contains(digest))
            && batch.commands.iter().all(|command| command.len() <= COMMAND_BYTES_MAX)
            && batch.commands.iter().map(Bytes::len).sum::<usize>() <= BATCH_BYTES_MAX
    }

    /// Records a decision. `members` is the validator set after it.
    pub(crate) fn apply_decision(
        &mut self,
        (value, digests): (Digest, Vec<Digest>),
        members: &Members,
        remembers: bool,
    ) {
        self.reconfiguration
            .take_if(|reconfiguration| members.reconfigured(reconfiguration).is_err());
        for digest in &digests {
            self.pending.remove(digest);
            // Usually the oldest pending command.
            self.order.pop_front_if(|first| first == digest);
        }
        if self.pending.len() < self.order.len() {
            self.order.retain(|digest| self.pending.contains(digest));
        }
        if remembers {
            self.known.add_all(&digests);
        }
        let Recent { parent, by_height } = &mut self.recent;
        by_height.push_back(digests);
        while by_height.len() > KNOWN_HEIGHTS || self.known.len() > KNOWN_MAX {
            for old in by_height.pop_front().unwrap_or_default() {
                self.known.remove(&old);
            }
        }
        *parent = value;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Added {
    New,
    Duplicate,
    /// The command or its key is already decided, or the mempool is full.
    Refused,
}

/// A proposal's body, decoded and hashed once.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    /// The SHA-256 of the body.
    pub(crate) value: Digest,
    pub(crate) body: Bytes,
    /// `None` if the body does not decode.
    pub(crate) batch: Option<Batch>,
    pub(crate) digests: Vec<Digest>,
}

impl Content {
    fn of(batch: Batch, digests: Vec<Digest>) -> Self {
        // A batch consists mostly of its length-prefixed commands.
        let bytes = batch.commands.iter().map(|command| command.len() + 5).sum::<usize>();
        let mut body = BytesMut::with_capacity(bytes + 128);
        cbor::append(&mut body, &batch);
        Self::new(body.freeze(), Some(batch), digests)
    }

    fn new(body: Bytes, batch: Option<Batch>, digests: Vec<Digest>) -> Self {
        Self { value: Digest::of(&body), body, batch, digests }
    }
}

pub(crate) type Bodies = BTreeMap<Digest, Content>;

#[cfg(test)]
mod tests {
    use quorate_types::council::Proposal;

    use super::*;

    fn proposal(topic: &str, value: &str, key: &str) -> Bytes {
        let (topic, key) = (topic.to_owned(), key.to_owned());
        cbor::encode(&Proposal { topic, value: value.into(), key }).into()
    }

    fn next_batch(mempool: &Mempool) -> Vec<Bytes> {
        mempool.batch().batch.expect("a batch").commands
    }

    #[test]
    fn only_one_proposal_per_key_is_proposed_and_the_others_conflict() {
        let [first, second, late] = [("budget", "1200"), ("budget", "999"), ("budget", "7")]
            .map(|(topic, value)| proposal(topic, value, "k"));
        let unrelated = [("budget", "1", ""), ("budget", "2", ""), ("other", "1", "k")]
            .map(|(topic, value, key)| proposal(topic, value, key));
        let mut mempool = Mempool::default();
        for command in [&first, &second].into_iter().chain(&unrelated) {
            assert_eq!(mempool.add(command.clone()), Added::New);
        }
        assert_eq!(next_batch(&mempool), [&[first.clone()][..], &unrelated].concat());
        // Another member's batch wins, with the proposal that arrived here second.
        mempool.take_keys(1, std::slice::from_ref(&second), &[Digest::of(&second)]);
        assert!(!next_batch(&mempool).contains(&first));
        assert_eq!(mempool.add(late.clone()), Added::Refused);
        assert_eq!(mempool.conflicts, [Digest::of(&first), Digest::of(&late)]);
        // The key is free again once its height is forgotten.
        (2..).take(KNOWN_HEIGHTS).for_each(|height| mempool.take_keys(height, &[], &[]));
        assert_eq!(mempool.add(late), Added::New);
    }
}
