//! Limits an agent's log lines and progress reports in windows of one second.

#[derive(Debug, Default)]
pub(in crate::agent) struct RateLimiter {
    second: u64,
    written: u32,
    dropped: u64,
}

impl RateLimiter {
    /// Returns whether another line is allowed now, and the number of lines dropped in an earlier
    /// window that have not been reported yet.
    pub(in crate::agent) fn admit(&mut self, now_ms: u64, lines_max: u32) -> (bool, u64) {
        let second = now_ms / 1000;
        let unreported = if second == self.second {
            0
        } else {
            self.second = second;
            self.written = 0;
            std::mem::take(&mut self.dropped)
        };
        let may = self.written < lines_max;
        if may {
            self.written += 1;
        } else {
            self.dropped += 1;
        }
        (may, unreported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_drops_lines_and_reports_once() {
        let mut lines = RateLimiter::default();
        let admitted = (0..5).filter(|ms| lines.admit(7_000 + ms, 3).0).count();
        assert_eq!(admitted, 3);
        assert_eq!(lines.admit(8_000, 3), (true, 2), "a new second, and the two that were dropped");
        assert_eq!(lines.admit(9_000, 3), (true, 0));
    }
}
