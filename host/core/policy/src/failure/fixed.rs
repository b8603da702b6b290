//! A fixed retry delay and silence threshold, as specified in `plugins/fixed-retry/README.md`.

use super::{
    Action, CERTAIN_PPM, DURATION_MS_MAX, Failure, FailurePolicy, HeartbeatStats, Peer, Successes,
    config_u32, count_successes, parse_config,
};
use crate::balancer::{Fault, Snapshot};

const SCHEMA: u32 = 0x4652_0001;
const KEYS: [&str; 3] = ["pause-ms", "silence-ms", "agent-silence-ms"];

/// Retries with the same delay after every failure.
#[derive(Debug)]
pub struct FixedRetry {
    pause_ms: u32,
    silence_ms: u32,
    agent_silence_ms: u32,
    applied: u64,
}

impl FixedRetry {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &[u8], prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let (config, applied) = parse_config(config, &KEYS, prior, SCHEMA)?;
        let pause_ms = config_u32(&config, "pause-ms", 100, 60_000)?;
        let silence_ms = config_u32(&config, "silence-ms", 5_000, DURATION_MS_MAX)?;
        let agent_silence_ms = config_u32(&config, "agent-silence-ms", 15_000, DURATION_MS_MAX)?;
        Ok(Self { pause_ms, silence_ms, agent_silence_ms, applied })
    }
}

impl FailurePolicy for FixedRetry {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        let dead = |stats: &HeartbeatStats| match stats.peer {
            Peer::Node => stats.silent_ms >= self.silence_ms,
            Peer::Agent => stats.silent_ms >= self.agent_silence_ms,
        };
        Ok(peers.iter().map(|stats| u32::from(dead(stats)) * CERTAIN_PPM).collect())
    }

    fn plan(&mut self, failure: &Failure) -> Result<Vec<Action>, Fault> {
        self.applied = self.applied.saturating_add(1);
        let again = !failure.is_over() && self.pause_ms < failure.left_ms;
        let retry = Action::Retry { after_ms: self.pause_ms, elsewhere: false };
        Ok(vec![if again { retry } else { Action::GiveUp }])
    }

    fn succeeded(&mut self, _now_ms: u64, batch: &[Successes]) -> Result<(), Fault> {
        self.applied = count_successes(self.applied, batch);
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: SCHEMA, applied: self.applied, body: Vec::new() })
    }
}
