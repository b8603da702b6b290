//! A failure policy for tests, whose configuration switches on each kind of misbehaviour.
//!
//! Without configuration, the policy retries at once, and considers a peer dead after 15 seconds.
//! With `"after": N`, each instance behaves that way for its first N plans. The keys combine.

use core::hint::black_box;

use quorate_sdk::failure_handling::{
    Action, CERTAIN_PPM, Ejection, Failure, FailurePolicy, HeartbeatStats, Retry, is_over,
};
use quorate_sdk::{Config, Fault, Snapshot};

const KEYS: [&str; 13] = [
    "after",
    "trap",
    "loop",
    "everyone-dead",
    "nobody-dead",
    "wrong-length",
    "no-action",
    "retry-forever",
    "give-up",
    "eject-all",
    "promote",
    "isolate-ms",
    "wait-ms",
];

struct Misbehaving {
    settings: Vec<(&'static str, u32)>,
    good_plans: u32,
}

impl Misbehaving {
    fn value(&self, key: &str) -> Option<u32> {
        let found = self.settings.iter().find(|(name, _value)| *name == key);
        found.filter(|_| self.good_plans == 0).map(|(_name, value)| *value)
    }

    fn has(&self, key: &str) -> bool {
        self.value(key).is_some()
    }

    fn trap_or_loop(&self) {
        assert!(!self.has("trap"), "configured to trap");
        while black_box(self.has("loop")) {}
    }
}

impl FailurePolicy for Misbehaving {
    const NAME: &'static str = "misbehaving";
    const STATE_SCHEMA: u32 = 0x4d42_0001;
    const CONFIG_KEYS: &'static [&'static str] = &KEYS;

    fn open(config: &Config, _seed: u64, _prior: Option<&Snapshot>) -> Result<Self, Fault> {
        // A default of 0 is out of range, so an absent key is an error.
        let value = |key| config.small(key, 0, u32::MAX).ok();
        let settings = KEYS.into_iter().filter_map(|key| Some((key, value(key)?))).collect();
        Ok(Self { settings, good_plans: value("after").unwrap_or(0) })
    }

    fn assess(&mut self, stats: &HeartbeatStats) -> u32 {
        self.trap_or_loop();
        let dead = self.has("everyone-dead") || stats.silent_ms >= 15_000;
        if dead && !self.has("nobody-dead") { CERTAIN_PPM } else { 0 }
    }

    fn assess_all(&mut self, peers: &[HeartbeatStats]) -> Vec<u32> {
        let extra = self.has("wrong-length").then_some(0);
        peers.iter().map(|stats| self.assess(stats)).chain(extra).collect()
    }

    fn plan(&mut self, failure: &Failure) -> Vec<Action> {
        self.trap_or_loop();
        let gives_up = self.has("give-up") || is_over(failure) && !self.has("retry-forever");
        let retry = Action::Retry(Retry { after_ms: 0, elsewhere: false });
        let ejection = Ejection { duration_ms: u32::MAX, probes: 0, successes: u32::MAX };
        let actions = [
            self.has("eject-all").then_some(Action::Eject(ejection)),
            self.has("promote").then_some(Action::Promote),
            self.value("isolate-ms").map(Action::Isolate),
            self.value("wait-ms").map(Action::Wait),
            Some(if gives_up { Action::GiveUp } else { retry }),
        ];
        let plan = actions.into_iter().flatten().filter(|_action| !self.has("no-action")).collect();
        self.good_plans = self.good_plans.saturating_sub(1);
        plan
    }
}

quorate_sdk::export_failure_handler!(Misbehaving);
