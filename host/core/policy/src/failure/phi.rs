//! The φ accrual failure detector (Hayashibara et al., SRDS 2004), in integer arithmetic.

use super::{CERTAIN_PPM, HeartbeatStats};

/// The normal CDF, as pairs of z in thousandths and probability in parts per million.
const NORMAL: [(u64, u64); 9] = [
    (0, 500_000),
    (500, 691_462),
    (1_000, 841_345),
    (1_500, 933_193),
    (2_000, 977_250),
    (2_500, 993_790),
    (3_000, 998_650),
    (3_500, 999_767),
    (4_000, 1_000_000),
];

/// Returns the probability, in parts per million, that a live peer would have sent a heartbeat by
/// now. The deviation is raised to `floor_ms`, which must be positive.
pub(super) fn suspicion(stats: &HeartbeatStats, floor_ms: u32) -> u32 {
    if stats.silent_ms <= stats.mean_ms {
        return 0;
    }
    let deviation = u64::from(stats.deviation_ms.max(floor_ms));
    let z = u64::from(stats.silent_ms - stats.mean_ms) * 1_000 / deviation;
    let between = NORMAL.windows(2).find(|rows| z < rows[1].0);
    between.map_or(CERTAIN_PPM, |rows| {
        let ((from, low), (to, high)) = (rows[0], rows[1]);
        u32::try_from(low + (high - low) * (z - from) / (to - from)).unwrap_or(CERTAIN_PPM)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Peer;

    #[test]
    fn suspicion_depends_on_heartbeat_statistics() {
        let of = |silent_ms, mean_ms, deviation_ms| {
            suspicion(&HeartbeatStats { peer: Peer::Node, silent_ms, mean_ms, deviation_ms }, 10)
        };
        assert_eq!([of(100, 100, 10), of(110, 100, 10), of(115, 100, 10)], [0, 841_345, 933_193]);
        assert_eq!(of(112, 100, 10), 841_345 + (933_193 - 841_345) * 200 / 500);
        assert_eq!(of(110, 100, 0), 841_345, "the deviation has a floor");
        assert_eq!(of(u32::MAX, 0, 0), 1_000_000);
        assert!(of(400, 300, 100) < of(400, 300, 20), "less jitter, more suspicion");
    }
}
