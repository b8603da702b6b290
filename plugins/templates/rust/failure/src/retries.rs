//! Decides when to retry, and when a silent peer is dead.

/// Returns the delay before the next attempt, or `None` to give up.
pub fn delay_ms(attempt: u32, attempts_max: u32, left_ms: u32) -> Option<u32> {
    let delay_ms = 10 << attempt.saturating_sub(1).min(6);
    (attempt < attempts_max && delay_ms < left_ms).then_some(delay_ms)
}

/// Returns the probability that a peer is dead, in millionths. A peer is suspect after three
/// missed heartbeats, and dead after fifteen, or after 15 seconds.
pub fn suspicion(silent_ms: u32, mean_ms: u32) -> u32 {
    let missed = silent_ms / mean_ms.max(1);
    if missed >= 15 || silent_ms >= 15_000 {
        1_000_000
    } else if missed >= 3 {
        990_000
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_until_attempts_or_time_run_out() {
        let delays = [1, 2, 3].map(|attempt| delay_ms(attempt, 3, 1_000));
        assert_eq!(delays, [Some(10), Some(20), None]);
        assert_eq!(delay_ms(1, 3, 10), None);
    }

    #[test]
    fn suspicion_grows_with_silence() {
        let suspicions = [299, 300, 1_500].map(|silent_ms| suspicion(silent_ms, 100));
        assert_eq!(suspicions, [0, 990_000, 1_000_000]);
    }
}
