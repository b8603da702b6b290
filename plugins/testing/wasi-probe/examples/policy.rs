//! A failure policy that uses WASI. With `report`, it refuses to open and says what it saw. With
//! `after`, it panics at that plan.

use quorate_sdk::failure_handling::{Action, Failure, FailurePolicy, HeartbeatStats};
use quorate_sdk::{Config, Fault, Snapshot};

struct Probe {
    plans_left: u32,
}

impl FailurePolicy for Probe {
    const NAME: &'static str = "probe";
    const STATE_SCHEMA: u32 = 1;
    const CONFIG_KEYS: &'static [&'static str] = &["after", "report"];

    fn open(config: &Config, _seed: u64, _prior: Option<&Snapshot>) -> Result<Self, Fault> {
        if config.small("report", 0, 1).is_ok() {
            let seen = ["now", "env PATH", "open /x", "sleep 9999999", "print", "random"];
            let seen =
                seen.map(|input| wasi_probe::answer(input).unwrap_or_else(|_error| "error".into()));
            return Err(Fault::Invalid(seen.join(",")));
        }
        Ok(Self { plans_left: config.small("after", u32::MAX, u32::MAX)? })
    }

    /// Prints, and then works for as many steps as the peer has been silent.
    fn assess(&mut self, stats: &HeartbeatStats) -> u32 {
        if self.plans_left == u32::MAX {
            eprintln!("assessing");
            (0..stats.silent_ms).for_each(|step| _ = std::hint::black_box(step));
        }
        0
    }

    fn plan(&mut self, _failure: &Failure) -> Vec<Action> {
        self.plans_left -= 1;
        assert!(self.plans_left > 0, "out of plans");
        vec![Action::GiveUp]
    }
}

quorate_sdk::export_failure_handler!(Probe);
