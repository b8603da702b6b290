//! Consistent hashing with bounded loads, as specified in `README.md`. Each arc of the ring is
//! built when a key first needs it, so a frequently changing pool never pays for the whole ring.

use quorate_sdk::balancer::{Balancer, Columns};
use quorate_sdk::{Config, Fault, Outcome, Slot, Snapshot, SplitMix64, invalid};

/// The index of the feature `id`.
const ID: usize = 1;
const ARCS: usize = 150;
const IN_FLIGHT_MAX: u64 = 65_535;
/// Average points per bucket: few enough to scan, at 5 bytes of links each.
const BUCKET_POINTS: usize = 4;
/// Limit on cached points: 10 of the instance's 16 MiB, or the whole ring for 13,981 slots. A
/// larger pool clears the cache whenever it fills.
const POINTS_MAX: usize = 1 << 21;
/// Marks the end of a bucket's linked list.
const END: u32 = u32::MAX;

fn hash(number: u64) -> u64 {
    SplitMix64::new(number).draw()
}

/// Returns an endpoint's position within an arc.
fn point(arc: usize, id: u64) -> u64 {
    hash((arc as u64) << 32 ^ id) >> 32
}

/// Maps a position within an arc to a bucket, preserving order.
fn bucket(position: u64, buckets: usize) -> usize {
    ((position * buckets as u64) >> 32) as usize
}

fn in_flight(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0).min(IN_FLIGHT_MAX)
}

struct BoundedHash {
    slots: Vec<Slot>,
    ids: Vec<u64>,
    in_flight: Vec<u64>,
    /// The sum of `in_flight`.
    total: u64,
    load_factor: u64,
    /// Each arc's buckets as linked lists of slot indexes: first the head of each bucket, then the
    /// successor of each index. Empty until a key needs the arc.
    arcs: Vec<Vec<u32>>,
    points: usize,
}

impl BoundedHash {
    fn set(&mut self, index: usize, count: u64) {
        self.total = self.total - self.in_flight[index] + count;
        self.in_flight[index] = count;
    }

    fn buckets(&self) -> usize {
        self.slots.len().div_ceil(BUCKET_POINTS)
    }

    /// Returns the index of the first slot from `position` on whose count is below `bound`.
    #[inline]
    fn first(&mut self, arc: usize, position: u64, bound: u64) -> Option<usize> {
        if self.arcs[arc].is_empty() {
            self.link(arc);
        }
        let (heads, next) = self.arcs[arc].split_at(self.buckets());
        for head in &heads[bucket(position, heads.len())..] {
            let (mut nearest, mut found) = (u64::MAX, None);
            let mut link = *head;
            while link != END {
                let index = link as usize;
                let point = point(arc, self.ids[index]);
                // Indexes descend within a bucket, so the lowest slot wins a tie by coming last.
                if position <= point && point <= nearest && self.in_flight[index] < bound {
                    (nearest, found) = (point, Some(index));
                }
                link = next[index];
            }
            if found.is_some() {
                return found;
            }
        }
        None
    }

    #[cold]
    fn link(&mut self, arc: usize) {
        if self.points + self.slots.len() > POINTS_MAX {
            self.clear_ring();
        }
        let buckets = self.buckets();
        let mut links = vec![END; buckets + self.slots.len()];
        for (index, id) in (0_u32..).zip(&self.ids) {
            let head = bucket(point(arc, *id), buckets);
            links[buckets + index as usize] = links[head];
            links[head] = index;
        }
        self.arcs[arc] = links;
        self.points += self.slots.len();
    }

    fn clear_ring(&mut self) {
        self.arcs.fill(Vec::new());
        self.points = 0;
    }
}

impl Balancer for BoundedHash {
    const NAME: &'static str = "bounded-hash";
    const STATE_SCHEMA: u32 = 0x4248_0001;
    const FEATURES: &'static [&'static str] = &["in-flight", "id"];
    const PICKS_MAX: u32 = 1;
    const CONFIG_KEYS: &'static [&'static str] = &["load-factor"];

    fn open(config: &Config, _: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let load_factor = config.number("load-factor", 125, 10_000)?;
        if load_factor < 100 {
            return Err(invalid("a load factor below 100 percent leaves work without a slot"));
        }
        if prior.is_some_and(|prior| !prior.body.is_empty()) {
            return Err(invalid("the saved state has the wrong length"));
        }
        Ok(Self {
            slots: Vec::new(),
            ids: Vec::new(),
            in_flight: Vec::new(),
            total: 0,
            load_factor,
            arcs: vec![Vec::new(); ARCS],
            points: 0,
        })
    }

    fn slots(&self) -> &[Slot] {
        &self.slots
    }

    fn replace(&mut self, slots: Vec<Slot>, columns: Columns<'_>) {
        let ids: Vec<u64> = columns.column(ID).iter().map(|id| id.cast_unsigned()).collect();
        if ids != self.ids {
            self.clear_ring();
            self.ids = ids;
        }
        self.slots = slots;
        self.in_flight = columns.column(0).iter().map(|count| in_flight(*count)).collect();
        self.total = self.in_flight.iter().sum();
    }

    fn patch(&mut self, feature: usize, index: usize, value: i64) {
        if feature == ID {
            self.ids[index] = value.cast_unsigned();
            self.clear_ring();
        } else {
            self.set(index, in_flight(value));
        }
    }

    fn pick(&mut self, key: u64, _: u32) -> Option<Slot> {
        if self.slots.is_empty() {
            return None;
        }
        let bound = self.load_factor * (self.total + 1);
        let bound = bound.div_ceil(100 * self.slots.len() as u64);
        let hash = hash(key);
        let arc = (((hash >> 32) * ARCS as u64) >> 32) as usize;
        let index = match self.first(arc, hash & 0xffff_ffff, bound) {
            Some(index) => index,
            None => self.first((arc + 1) % ARCS, 0, bound)?,
        };
        self.set(index, (self.in_flight[index] + 1).min(IN_FLIGHT_MAX));
        self.slots.get(index).copied()
    }

    fn ended(&mut self, index: usize, _: u64, _: Outcome) {
        self.set(index, self.in_flight[index].saturating_sub(1));
    }

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }
}

quorate_sdk::export_balancer!(BoundedHash);
