//! Failure policy with a constant retry delay, as specified in `README.md`.

use quorate_sdk::failure_handling::{
    Action, CERTAIN_PPM, DURATION_MS_MAX, Failure, FailurePolicy, HeartbeatStats, Peer, Retry,
    is_over,
};
use quorate_sdk::{Config, Fault, Snapshot};

struct FixedRetry {
    pause_ms: u32,
    silence_ms: u32,
    agent_silence_ms: u32,
}

impl FailurePolicy for FixedRetry {
    const NAME: &'static str = "fixed-retry";
    const STATE_SCHEMA: u32 = 0x4652_0001;
    const CONFIG_KEYS: &'static [&'static str] = &["pause-ms", "silence-ms", "agent-silence-ms"];

    fn open(config: &Config, _seed: u64, _prior: Option<&Snapshot>) -> Result<Self, Fault> {
        Ok(Self {
            pause_ms: config.small("pause-ms", 100, 60_000)?,
            silence_ms: config.small("silence-ms", 5_000, DURATION_MS_MAX)?,
            agent_silence_ms: config.small("agent-silence-ms", 15_000, DURATION_MS_MAX)?,
        })
    }

    fn assess(&mut self, stats: &HeartbeatStats) -> u32 {
        let limit = if stats.peer == Peer::Node { self.silence_ms } else { self.agent_silence_ms };
        if stats.silent_ms >= limit { CERTAIN_PPM } else { 0 }
    }

    fn plan(&mut self, failure: &Failure) -> Vec<Action> {
        if is_over(failure) || failure.left_ms <= self.pause_ms {
            return vec![Action::GiveUp];
        }
        vec![Action::Retry(Retry { after_ms: self.pause_ms, elsewhere: false })]
    }
}

quorate_sdk::export_failure_handler!(FixedRetry);
