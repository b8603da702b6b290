//! The options of a step, and the pauses between its tries.

use std::time::Duration;

use crate::failure::Failure;

/// The pause between a step's retries doubles up to this, as it does between a task's attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The options of a step. Its timeout is the language's business, which has to stop the function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepOptions {
    /// The retryable errors after which the function is called again.
    pub retries: u32,
    /// The first pause, which doubles with each further try.
    pub backoff: Duration,
    /// Whether a graceful cancel aborts the function, instead of letting it finish.
    pub is_interruptible: bool,
    /// Whether the function may run only once, so that an end without an outcome pauses the run.
    pub is_once: bool,
}

impl Default for StepOptions {
    fn default() -> Self {
        Self {
            retries: 0,
            backoff: Duration::from_secs(1),
            is_interruptible: false,
            is_once: false,
        }
    }
}

impl StepOptions {
    pub(super) fn check(&self, step: &str) -> Result<(), Failure> {
        if self.is_once && (self.retries > 0 || self.is_interruptible) {
            return Err(Failure::needs_repair(format!(
                "the step `{step}` may run only once, so it cannot have retries or be \
                 interruptible"
            )));
        }
        Ok(())
    }

    /// The pause after a failed try, unless it is the last of its round. Each attempt has a round.
    pub(super) fn pause(&self, earlier_tries: u32) -> Option<Duration> {
        let number = earlier_tries % self.retries.saturating_add(1);
        let doubled = self.backoff.saturating_mul(2_u32.saturating_pow(number));
        (number < self.retries).then(|| doubled.min(BACKOFF_MAX).max(self.backoff))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_up_to_a_limit_and_starts_over_in_the_next_round() {
        let options = StepOptions { retries: 7, ..StepOptions::default() };
        let seconds = |tries| options.pause(tries).map(|pause| pause.as_secs());

        let round: Vec<_> = (0..7).filter_map(seconds).collect();
        assert_eq!(round, [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!([7, 8].map(seconds), [None, Some(1)]);
    }
}
