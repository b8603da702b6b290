//! The bytes of one simulated file, and which of them survive a power loss.

use bytes::Bytes;
use quorate_types::rng::Rng;

/// The unit of atomic writes, in bytes.
pub(super) const SECTOR: usize = 512;
/// A write followed by this many others in its file is no longer part of the tail.
const TAIL_WRITES: usize = 6;

/// An unsynced change, with the data needed to undo it.
struct Change {
    number: u64,
    offset: usize,
    old: Vec<u8>,
    old_len: usize,
    new: Bytes,
    truncates: bool,
    /// Whether its sync failed. The change stays readable, but no later sync makes it durable.
    sync_failed: bool,
}

impl Change {
    /// Updates the undo data so that undoing this change preserves a later, durable one.
    fn preserve(&mut self, durable: &Self) {
        if durable.number < self.number {
            return;
        }
        overlay(&mut self.old, (self.offset, self.new.len()), durable.offset, &durable.new);
        self.old_len = self.old_len.max(durable.offset + durable.new.len());
    }
}

/// How a power loss treats unsynced writes.
#[derive(Clone, Copy)]
pub(super) enum Loss {
    /// Writes numbered below this survive, and this one is torn.
    From(u64),
    /// Each sector of each write survives or is lost independently.
    Scattered,
}

#[derive(Default)]
pub(super) struct Content {
    now: Vec<u8>,
    pending: Vec<Change>,
    /// The offset and length of the newest writes, oldest first.
    newest: Vec<(usize, usize)>,
    /// A misdirected write, with the intended and the overwritten bytes.
    stray: Option<Misdirected>,
}

struct Misdirected {
    intended: (usize, Vec<u8>),
    destroyed: (usize, Vec<u8>),
    followed: usize,
}

impl Misdirected {
    /// Merges a later write into the undo data, so that an undo preserves it.
    fn follow(&mut self, offset: usize, new: &[u8]) {
        self.followed += 1;
        for (at, bytes) in [&mut self.intended, &mut self.destroyed] {
            let range = (*at, bytes.len());
            overlay(bytes, range, offset, new);
        }
    }
}

impl Content {
    pub(super) fn len(&self) -> usize {
        self.now.len()
    }

    pub(super) fn read(&self, offset: usize, len: usize) -> Bytes {
        let start = offset.min(self.now.len());
        let end = start.saturating_add(len).min(self.now.len());
        Bytes::copy_from_slice(&self.now[start..end])
    }

    pub(super) fn is_unsynced(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn unsynced(&self) -> impl Iterator<Item = u64> + '_ {
        self.pending.iter().map(|change| change.number)
    }

    pub(super) fn change(&mut self, number: u64, offset: usize, new: Bytes) {
        let old_len = self.now.len();
        let end = old_len.min(offset + new.len());
        let old = self.now.get(offset..end).map_or_else(Vec::new, <[u8]>::to_vec);
        put(&mut self.now, offset, &new);
        if self.newest.len() == TAIL_WRITES {
            self.newest.remove(0);
        }
        self.newest.push((offset, new.len()));
        if let Some(stray) = &mut self.stray {
            stray.follow(offset, &new);
        }
        let (truncates, sync_failed) = (false, false);
        self.pending.push(Change { number, offset, old, old_len, new, truncates, sync_failed });
    }

    /// Overwrites the bytes at a wrong offset, and leaves the intended range unchanged.
    pub(super) fn misdirect(&mut self, number: u64, offset: usize, new: Bytes, draw: u64) {
        let sectors = self.now.len() / SECTOR;
        let drawn = usize::try_from(draw).unwrap_or(0) % sectors.max(1);
        let target = drawn * SECTOR;
        let is_disjoint = target + new.len() <= offset || offset + new.len() <= target;
        let fits = target + new.len() <= self.now.len() && offset + new.len() <= self.now.len();
        if !is_disjoint || !fits || self.stray.is_some() {
            self.change(number, offset, new);
            return;
        }
        let destroyed = self.read(target, new.len()).to_vec();
        let intended = (offset, new.to_vec());
        self.change(number, target, new);
        self.newest.pop();
        self.stray = Some(Misdirected { intended, destroyed: (target, destroyed), followed: 0 });
    }

    pub(super) fn truncate(&mut self, number: u64, len: usize) {
        let old_len = self.now.len();
        let old = self.now.split_off(len);
        let (offset, new, truncates, sync_failed) = (len, Bytes::new(), true, false);
        self.pending.push(Change { number, offset, old, old_len, new, truncates, sync_failed });
    }

    /// Makes the writes up to `number` durable, and returns how many there were.
    pub(super) fn sync(&mut self, number: u64) -> usize {
        let is_synced = |change: &Change| change.number <= number && !change.sync_failed;
        let (synced, mut left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.pending).into_iter().partition(is_synced);
        for sync_failed in left.iter_mut().filter(|change| change.sync_failed) {
            synced.iter().for_each(|durable| sync_failed.preserve(durable));
        }
        self.pending = left;
        synced.len()
    }

    /// Simulates a failed sync: the OS marks the pages clean although they never reached the disk.
    pub(super) fn fail_sync(&mut self) {
        self.pending.iter_mut().for_each(|change| change.sync_failed = true);
    }

    /// Simulates a power loss. Returns whether a misdirected write corrupted the file.
    pub(super) fn power_loss(&mut self, loss: Loss, rng: &mut Rng) -> bool {
        let pending = std::mem::take(&mut self.pending);
        for change in pending.iter().rev() {
            self.now.resize(change.old_len, 0);
            put(&mut self.now, change.offset, &change.old);
        }
        for change in pending.iter().filter(|change| !change.sync_failed) {
            self.apply_surviving(change, loss, rng);
        }
        self.settle()
    }

    fn apply_surviving(&mut self, change: &Change, loss: Loss, rng: &mut Rng) {
        let first_lost = match loss {
            Loss::From(first_lost) => first_lost,
            Loss::Scattered if change.truncates => u64::MAX * rng.below(2),
            Loss::Scattered => {
                let mut from = 0;
                while from < change.new.len() {
                    let to = sector_end(change.offset, from).min(change.new.len());
                    if rng.bernoulli(500_000) {
                        put(&mut self.now, change.offset + from, &change.new[from..to]);
                    }
                    from = to;
                }
                return;
            }
        };
        if change.number < first_lost {
            if change.truncates {
                self.now.truncate(change.offset);
            } else {
                put(&mut self.now, change.offset, &change.new);
            }
        } else if change.number == first_lost {
            let part = torn(change, rng);
            put(&mut self.now, change.offset, &change.new[..part]);
        }
    }

    /// Returns whether a misdirected write stays. One in the tail is undone: it would look like the
    /// loss of a synced write, which no node can detect and a correct disk never causes.
    pub(super) fn settle(&mut self) -> bool {
        match self.stray.take() {
            Some(stray) if stray.followed < TAIL_WRITES => {
                put(&mut self.now, stray.destroyed.0, &stray.destroyed.1);
                put(&mut self.now, stray.intended.0, &stray.intended.1);
                false
            }
            Some(_) => true,
            None => false,
        }
    }

    /// Flips a durable bit outside the newest writes. Returns whether it found one.
    pub(super) fn rot(&mut self, rng: &mut Rng) -> bool {
        let is_new =
            |at: usize| self.newest.iter().any(|(from, len)| (*from..from + len).contains(&at));
        let written = self.now.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        for _ in 0..64 {
            let drawn = rng.below(u64::try_from(written + 1).unwrap_or(1));
            let at = usize::try_from(drawn).unwrap_or(0);
            if !is_new(at)
                && let Some(byte) = self.now.get_mut(at)
            {
                *byte ^= 1 << (drawn % 8);
                return true;
            }
        }
        false
    }
}

fn sector_end(offset: usize, from: usize) -> usize {
    ((offset + from) / SECTOR + 1) * SECTOR - offset
}

/// The length of a torn write that reached the disk: whole sectors from its start.
fn torn(change: &Change, rng: &mut Rng) -> usize {
    let sectors = change.new.len() / SECTOR + 1;
    let drawn = usize::try_from(rng.below(1 << 20)).unwrap_or(0) % (sectors + 1);
    if drawn == 0 {
        return 0;
    }
    let boundary = (change.offset / SECTOR + drawn) * SECTOR;
    (boundary - change.offset).min(change.new.len())
}

/// Copies the part of `new` that overlaps the range at `at` into that range's `bytes`.
fn overlay(bytes: &mut Vec<u8>, (at, len): (usize, usize), offset: usize, new: &[u8]) {
    let (from, to) = (at.max(offset), (at + len).min(offset + new.len()));
    if from < to {
        put(bytes, from - at, &new[from - offset..to - offset]);
    }
}

fn put(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    if new.is_empty() {
        return;
    }
    let end = offset + new.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(new);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(parts: &[(usize, &'static [u8])]) -> Content {
        let mut content = Content::default();
        for (number, (offset, new)) in (1..).zip(parts) {
            content.change(number, *offset, Bytes::from_static(new));
        }
        content
    }

    #[test]
    fn power_loss_keeps_synced_writes_and_may_keep_others() {
        let mut content = written(&[(0, b"one"), (3, b"two")]);
        assert_eq!(content.sync(1), 1);
        content.power_loss(Loss::From(0), &mut Rng::new(1));
        assert_eq!(content.read(0, 99), "one");
        content.change(3, 3, Bytes::from_static(b"six"));
        content.power_loss(Loss::From(u64::MAX), &mut Rng::new(1));
        assert_eq!(content.read(0, 99), "onesix");
    }

    #[test]
    fn unsynced_sectors_survive_independently() {
        let patterns: std::collections::BTreeSet<Vec<bool>> = (0..64)
            .map(|seed| {
                let mut content = written(&[(0, &[0; 4 * SECTOR])]);
                content.sync(1);
                content.change(2, 100, Bytes::from_static(&[7; 3 * SECTOR]));
                content.power_loss(Loss::Scattered, &mut Rng::new(seed));
                (0..4).map(|sector| content.read(sector * SECTOR + 200, 1)[0] == 7).collect()
            })
            .collect();
        assert!(patterns.contains(&vec![true, false, true, false]), "{patterns:?}");
        assert_eq!(patterns.len(), 8, "{patterns:?}");
    }

    #[test]
    fn write_is_never_durable_after_failed_sync() {
        let mut content = written(&[(0, b"one")]);
        content.fail_sync();
        assert_eq!(content.sync(9), 0, "a second sync succeeds without effect");
        assert_eq!(content.read(0, 9), "one", "the write is readable");
        content.power_loss(Loss::From(u64::MAX), &mut Rng::new(1));
        assert_eq!(content.read(0, 9), "", "a power loss drops the write");
    }

    #[test]
    fn rewrite_after_failed_sync_is_durable() {
        let mut content = written(&[(0, b"one"), (3, b"two")]);
        content.fail_sync();
        content.change(3, 2, Bytes::from_static(b"ET"));
        assert_eq!(content.sync(3), 1);
        content.power_loss(Loss::From(u64::MAX), &mut Rng::new(1));
        assert_eq!(content.read(0, 9), [0, 0, b'E', b'T'].as_slice());
    }

    #[test]
    fn misdirected_write_stays_only_outside_the_tail() {
        let long: &'static [u8] = &[1; 8 * SECTOR];
        let stray = |followed: usize| {
            let mut content = written(&[(0, long)]);
            content.misdirect(2, 0, Bytes::from_static(&[2; SECTOR]), 5);
            for number in 0..followed {
                content.change(3, 6 * SECTOR + number, Bytes::from_static(&[3]));
            }
            content.sync(9);
            let stays = content.power_loss(Loss::From(0), &mut Rng::new(1));
            (stays, content.read(0, 1)[0], content.read(5 * SECTOR, 1)[0])
        };
        assert_eq!(stray(TAIL_WRITES), (true, 1, 2));
        assert_eq!(stray(1), (false, 2, 1));
        // Undoing a misdirected write preserves later writes to the same range.
        let mut content = written(&[(0, long)]);
        content.misdirect(2, 0, Bytes::from_static(&[2; SECTOR]), 5);
        content.change(3, 5 * SECTOR + 1, Bytes::from_static(&[3]));
        content.sync(9);
        assert!(!content.power_loss(Loss::From(0), &mut Rng::new(1)));
        assert_eq!(content.read(5 * SECTOR, 3), [1, 3, 1].as_slice());
    }

    #[test]
    fn rot_spares_the_newest_writes() {
        let mut content = written(&[(0, &[9; 64]), (64, &[9; 8])]);
        for number in 3..9 {
            content.change(number, 64, Bytes::from_static(&[9; 8]));
        }
        content.sync(99);
        for seed in 0..50 {
            assert!(content.rot(&mut Rng::new(seed)));
        }
        assert_eq!(content.read(64, 8), [9; 8].as_slice());
        assert_ne!(content.read(0, 64), [9; 64].as_slice());
    }
}
