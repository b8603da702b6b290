//! Failure policy with a constant retry delay, as specified in `README.md`.

use quorate_sdk::failure::{Action, Failure, FailurePolicy, Heard, is_over};
use quorate_sdk::{Config, Fault, Snapshot};

struct FixedRetry {
    pause_ms: u32,
    silence_ms: u32,
}

impl FailurePolicy for FixedRetry {
    const NAME: &'static str = "fixed-retry";
    const STATE_SCHEMA: u32 = 0x4652_0001;
    const CONFIG_KEYS: &'static [&'static str] = &["pause-ms", "silence-ms"];

    fn open(config: &Config, _seed: u64, _prior: Option<&Snapshot>) -> Result<Self, Fault> {
        Ok(Self {
            pause_ms: config.small("pause-ms", 100, 60_000)?,
            silence_ms: config.small("silence-ms", 5_000, 600_000)?,
        })
    }

    fn assess(&mut self, heard: &Heard) -> u32 {
        if heard.silent_ms >= self.silence_ms { 1_000_000 } else { 0 }
    }

    fn plan(&mut self, failure: &Failure) -> Vec<Action> {
        if is_over(failure) || failure.left_ms <= self.pause_ms {
            return vec![Action::GiveUp];
        }
        vec![Action::RetryAfter(self.pause_ms)]
    }

    fn succeeded(&mut self, _endpoint: u64) {}

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }
}

quorate_sdk::export_failure_policy!(FixedRetry);
