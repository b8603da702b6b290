//! A fixed retry delay and silence threshold, as specified in `plugins/fixed-retry/README.md`.

use super::{Action, Failure, FailurePolicy, HeartbeatStats, config_u32, parse_config};
use crate::balancer::{Fault, Snapshot};

const SCHEMA: u32 = 0x4652_0001;

/// Retries with the same delay after every failure.
#[derive(Debug)]
pub struct FixedRetry {
    pause_ms: u32,
    silence_ms: u32,
    applied: u64,
}

impl FixedRetry {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &[u8], prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let (config, applied) = parse_config(config, &["pause-ms", "silence-ms"], prior, SCHEMA)?;
        let pause_ms = config_u32(&config, "pause-ms", 100, 60_000)?;
        let silence_ms = config_u32(&config, "silence-ms", 5_000, 600_000)?;
        Ok(Self { pause_ms, silence_ms, applied })
    }
}

impl FailurePolicy for FixedRetry {
    fn assess(&mut self, heartbeats: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        let dead = |heartbeats: &HeartbeatStats| heartbeats.silent_ms >= self.silence_ms;
        Ok(heartbeats.iter().map(|heartbeats| u32::from(dead(heartbeats)) * 1_000_000).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        self.applied += 1;
        let again = !failure.is_over() && self.pause_ms < failure.left_ms;
        Ok(vec![if again { Action::RetryAfter(self.pause_ms) } else { Action::GiveUp }])
    }

    fn succeeded(&mut self, _endpoint: u64) -> Result<(), Fault> {
        self.applied += 1;
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: SCHEMA, applied: self.applied, body: Vec::new() })
    }
}
