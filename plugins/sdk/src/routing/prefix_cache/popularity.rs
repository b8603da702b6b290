//! Learns which prefixes are popular: those after which many recent requests diverge.
//!
//! Counting requests alone would not do. The turns of a long conversation repeat its blocks just as
//! often as all requests repeat a system prompt, but they continue along one path.
//!
//! The saved state has 16 bytes for each popular prefix, in little-endian order: its hash (8), its
//! length in blocks (4) and the number of requests until it expires (4).

use std::collections::VecDeque;

use crate::{Fault, invalid};

/// The number of recent requests that are kept, at up to 8 KiB each. The oldest is dropped.
const WINDOW: usize = 512;
/// The fewest diverging requests that make a prefix popular. A conversation leaves a few dead ends
/// of its own, because the last block of each turn is incomplete.
const DIVERGING_MIN: usize = 8;
/// A prefix stays popular for this many requests after it last met half of the threshold.
const LIFETIME: u32 = 2048;
/// The most popular prefixes: twice as many as one window can confirm at the full threshold.
/// Further ones are not learned until others expire.
const POPULAR_MAX: usize = 2 * WINDOW / DIVERGING_MIN;
/// The number of recent requests that make a block frequent.
const FREQUENT_MIN: usize = 8;
const SAVED_BYTES: usize = 16;

struct PopularPrefix {
    hash: u64,
    /// The length in blocks; at least 1.
    blocks: u32,
    expires_in: u32,
}

pub(crate) struct Popularity {
    /// The budget, in blocks, for the prefixes that every server has to cache.
    shared_blocks: f64,
    /// The fingerprints of the blocks of recent requests, oldest first.
    recent: VecDeque<Vec<u32>>,
    popular: Vec<PopularPrefix>,
}

/// The recent requests that leave the current one's path after the same block.
#[derive(Clone, Copy, Default)]
struct Fork {
    /// All of them, including those that end there.
    leaving: usize,
    /// Those that continue with another block.
    continuing: usize,
    /// The most that continue with the same block.
    largest: usize,
}

/// Counts the blocks of one window by open addressing, which takes far less fuel than a sort.
struct BlockCounts(Vec<(u32, u16)>);

impl BlockCounts {
    /// At most half of the slots are ever used, so a search always ends.
    const SLOTS: usize = 2 * WINDOW;

    fn new() -> Self {
        Self(vec![(0, 0); Self::SLOTS])
    }

    /// Counts one more request with this block, and returns their number.
    fn add(&mut self, block: u32) -> usize {
        let mut slot = block as usize % Self::SLOTS;
        loop {
            let (known, count) = &mut self.0[slot];
            if *count == 0 || *known == block {
                *known = block;
                *count += 1;
                return usize::from(*count);
            }
            slot = (slot + 1) % Self::SLOTS;
        }
    }
}

/// Half of a hash is enough to compare a few hundred requests.
fn fingerprint(hash: u64) -> u32 {
    (hash >> 32) as u32
}

/// Returns the number of leading blocks that two requests share. The hashes are chained, so a
/// binary search finds the first difference.
fn common_blocks(one: &[u32], other: &[u32]) -> usize {
    if one.first() != other.first() {
        return 0;
    }

    let mut low = 0;
    let mut high = one.len().min(other.len());
    while low < high {
        let middle = low.midpoint(high);
        if one[middle] == other[middle] {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

impl Popularity {
    pub(crate) fn new(shared_blocks: f64) -> Self {
        Self { shared_blocks, recent: VecDeque::new(), popular: Vec::new() }
    }

    /// Returns the length in blocks of the request's longest popular prefix.
    pub(crate) fn popular_blocks(&self, prefix: &[u64]) -> usize {
        let matching = self
            .popular
            .iter()
            .filter(|one| prefix.get(one.blocks as usize - 1) == Some(&one.hash));
        matching.map(|one| one.blocks as usize).max().unwrap_or(0)
    }

    /// Whether many recent requests have the block `hash` at `index`.
    pub(crate) fn is_frequent(&self, index: usize, hash: u64) -> bool {
        let wanted = fingerprint(hash);
        self.recent.iter().filter(|one| one.get(index) == Some(&wanted)).count() >= FREQUENT_MIN
    }

    /// Learns from one request to a pool of `servers`.
    pub(crate) fn record(&mut self, prefix: &[u64], servers: usize) {
        let request: Vec<u32> = prefix.iter().copied().map(fingerprint).collect();

        // A request that is retried, or waits for a busy pool, is picked for again and again.
        // The last hash covers the whole request.
        if request.is_empty() || self.recent.iter().any(|one| one.last() == request.last()) {
            return;
        }

        self.popular.retain_mut(|one| {
            one.expires_in = one.expires_in.saturating_sub(1);
            one.expires_in > 0
        });
        for (blocks, diverging) in self.forks(&request) {
            let threshold = self.threshold(blocks, servers);
            self.confirm(prefix[blocks - 1], blocks, diverging as f64 / threshold);
        }

        if self.recent.len() == WINDOW {
            self.recent.pop_front();
        }
        self.recent.push_back(request);
    }

    /// Finds the points at which recent requests leave the path of `request`. Returns the length of
    /// each such prefix, and the number of requests that do not take its most common continuation.
    fn forks(&self, request: &[u32]) -> Vec<(usize, usize)> {
        let mut forks = vec![Fork::default(); request.len() + 1];
        let mut branches = BlockCounts::new();
        for earlier in &self.recent {
            let shared = common_blocks(request, earlier);
            let fork = &mut forks[shared];
            fork.leaving += 1;

            if let Some(next) = earlier.get(shared).filter(|_next| shared > 0) {
                fork.continuing += 1;
                fork.largest = fork.largest.max(branches.add(*next));
            }
        }

        // From the end backwards, `on_path` counts the requests that share the next block too.
        let mut found = Vec::new();
        let mut on_path = 0;
        for (blocks, fork) in forks.iter().enumerate().skip(1).rev() {
            let diverging = fork.continuing + on_path - fork.largest.max(on_path);
            if diverging > 0 {
                found.push((blocks, diverging));
            }
            on_path += fork.leaving + usize::from(blocks == request.len());
        }
        found
    }

    /// Returns the number of diverging requests that make a prefix of this length popular.
    fn threshold(&self, blocks: usize, servers: usize) -> f64 {
        // Every server ends up caching a popular prefix, so a longer one needs a larger share of the
        // traffic. A share that is clearly too much for one server always suffices.
        let share = (blocks as f64 / self.shared_blocks).min(1.5 / servers as f64).min(0.5);
        (share * self.recent.len() as f64).max(DIVERGING_MIN as f64)
    }

    /// Renews or adds a prefix that has reached the fraction `reached` of its threshold.
    fn confirm(&mut self, hash: u64, blocks: usize, reached: f64) {
        // The lower bar for renewal keeps a borderline prefix from moving its requests to and fro.
        if reached < 0.5 {
            return;
        }

        if let Some(known) = self.popular.iter_mut().find(|one| one.hash == hash) {
            known.expires_in = LIFETIME;
        } else if reached >= 1.0
            && self.popular.len() < POPULAR_MAX
            && let Ok(blocks) = u32::try_from(blocks)
        {
            self.popular.push(PopularPrefix { hash, blocks, expires_in: LIFETIME });
        }
    }

    /// Saves the popular prefixes. The window refills before any that is still in use expires.
    pub(crate) fn save(&self) -> Vec<u8> {
        let mut state = Vec::with_capacity(self.popular.len() * SAVED_BYTES);
        for one in &self.popular {
            state.extend(one.hash.to_le_bytes());
            state.extend(one.blocks.to_le_bytes());
            state.extend(one.expires_in.to_le_bytes());
        }
        state
    }

    pub(crate) fn restore(&mut self, state: &[u8]) -> Result<(), Fault> {
        let malformed = || invalid("the saved state is not a list of popular prefixes");
        if state.len() > POPULAR_MAX * SAVED_BYTES {
            return Err(malformed());
        }

        let popular: Option<_> = state.chunks(SAVED_BYTES).map(PopularPrefix::decode).collect();
        self.popular = popular.ok_or_else(malformed)?;
        Ok(())
    }
}

impl PopularPrefix {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (hash, rest) = bytes.split_first_chunk()?;
        let (blocks, rest) = rest.split_first_chunk()?;
        let prefix = Self {
            hash: u64::from_le_bytes(*hash),
            blocks: u32::from_le_bytes(*blocks),
            expires_in: u32::from_le_bytes(*rest.first_chunk()?),
        };
        (prefix.blocks > 0 && prefix.expires_in <= LIFETIME).then_some(prefix)
    }
}
