//! Per-node clocks, as functions of virtual time.
//!
//! A node's monotonic clock has an arbitrary origin and a constant skew. Its wall clock adds an
//! offset, which can jump. The clock of node 0 is virtual time itself.

use quorate_types::{NodeId, Time};

/// The initial virtual time in nanoseconds. Not zero, because code subtracts durations from now.
pub(super) const EPOCH: u64 = 86_400 * 1_000_000_000;
/// The initial wall-clock time: 2026-01-01 UTC.
const ORIGIN: Time = Time(1_767_225_600_000_000);
const MILLION: u64 = 1_000_000;
/// A larger skew is not realistic, and is clamped.
const SKEW_PPM_MAX: i32 = 200_000;

/// How a node's clocks differ from virtual time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// The monotonic clock's initial offset from virtual time.
    pub ahead_ns: u64,
    /// How much faster than virtual time the clock runs, in parts per million.
    pub skew_ppm: i32,
    /// The wall clock's offset from true time.
    pub wall_off_us: i64,
}

impl Clock {
    fn rate(&self) -> u64 {
        let skew = i64::from(self.skew_ppm.clamp(-SKEW_PPM_MAX, SKEW_PPM_MAX));
        MILLION.saturating_add_signed(skew)
    }

    fn local(&self, virtual_ns: u64) -> u64 {
        let passed = virtual_ns.saturating_sub(EPOCH);
        // Two parts that each fit 64 bits: 128-bit arithmetic is too slow for every step.
        let (whole, rest) = (passed / MILLION, passed % MILLION);
        EPOCH + self.ahead_ns + whole * self.rate() + rest * self.rate() / MILLION
    }

    /// The first virtual time at which the clock reads at least `local_ns`.
    fn reached(&self, local_ns: u64) -> u64 {
        let passed = u128::from(local_ns.saturating_sub(EPOCH + self.ahead_ns));
        EPOCH.saturating_add(narrow((passed * u128::from(MILLION)).div_ceil(self.rate().into())))
    }
}

fn narrow(wide: u128) -> u64 {
    u64::try_from(wide).unwrap_or(u64::MAX)
}

#[derive(Debug, Default)]
pub(super) struct Clocks(Vec<Clock>);

impl Clocks {
    fn of(&self, node: NodeId) -> Clock {
        usize::try_from(node.0).ok().and_then(|at| self.0.get(at)).copied().unwrap_or_default()
    }

    fn slot(&mut self, node: NodeId) -> Option<&mut Clock> {
        let at = usize::try_from(node.0).ok().filter(|at| *at > 0)?;
        if self.0.len() <= at {
            self.0.resize(at + 1, Clock::default());
        }
        self.0.get_mut(at)
    }

    pub(super) fn set(&mut self, node: NodeId, clock: Clock) {
        if let Some(slot) = self.slot(node) {
            *slot = clock;
        }
    }

    pub(super) fn jump(&mut self, node: NodeId, by_us: i64) {
        if let Some(slot) = self.slot(node) {
            slot.wall_off_us = slot.wall_off_us.saturating_add(by_us);
        }
    }

    pub(super) fn local(&self, node: NodeId, virtual_ns: u64) -> u64 {
        if node.0 == 0 { virtual_ns } else { self.of(node).local(virtual_ns) }
    }

    pub(super) fn reached(&self, node: NodeId, local_ns: u64) -> u64 {
        if node.0 == 0 { local_ns } else { self.of(node).reached(local_ns) }
    }

    pub(super) fn wall(&self, node: NodeId, virtual_ns: u64) -> Time {
        let clock = self.of(node);
        let passed_us = (clock.local(virtual_ns) - EPOCH - clock.ahead_ns) / 1_000;
        Time((ORIGIN.0 + passed_us).saturating_add_signed(clock.wall_off_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N1: NodeId = NodeId(1);

    #[test]
    fn deadline_conversion_inverts_clock_reading() {
        let mut clocks = Clocks::default();
        for skew_ppm in [-200_000, -333, 0, 1, 777, 200_000] {
            clocks.set(N1, Clock { ahead_ns: 12_345, skew_ppm, wall_off_us: 0 });
            for passed in [0, 1, 999, 1_000_003, 86_400_000_000_007] {
                let at = clocks.reached(N1, EPOCH + 12_345 + passed);
                assert!(clocks.local(N1, at) >= EPOCH + 12_345 + passed, "{skew_ppm} {passed}");
                let before = at.saturating_sub(2).max(EPOCH);
                assert!(passed < 3 || clocks.local(N1, before) < EPOCH + 12_345 + passed);
            }
        }
    }

    #[test]
    fn jump_affects_only_wall_clock() {
        let mut clocks = Clocks::default();
        clocks.set(N1, Clock { ahead_ns: 5, skew_ppm: 0, wall_off_us: 2_000_000 });
        let later = EPOCH + 1_000_000_000;
        assert_eq!(clocks.wall(N1, later), Time(ORIGIN.0 + 3_000_000));
        clocks.jump(N1, -2_500_000);
        assert_eq!(clocks.wall(N1, later), Time(ORIGIN.0 + 500_000));
        assert_eq!(clocks.local(N1, later), later + 5);
        assert_eq!(clocks.wall(NodeId(0), later), Time(ORIGIN.0 + 1_000_000));
        assert_eq!(clocks.local(NodeId(9), later), later, "the default clock is exact");
    }
}
