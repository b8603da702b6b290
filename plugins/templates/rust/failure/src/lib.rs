//! A failure policy. It exports `wit/handling.wit`, and leaves the arithmetic to `retries.rs`.

mod retries;

use exports::quorate::failure::handling::{
    Action, Descriptor, Failure, Guest, GuestHandler, Handler, HeartbeatStats, Retry, Successes,
};
use quorate::common::types::{Fault, Snapshot};

wit_bindgen::generate!({ path: "wit", world: "failure-policy", generate_all });

/// Set this to `true` to report every failure without a retry.
const GIVE_UP_AT_ONCE: bool = false;

struct Plugin;
export!(Plugin);

impl Guest for Plugin {
    type Handler = Policy;

    fn describe() -> Descriptor {
        Descriptor {
            name: "my-plugin".into(),
            state_schema: 1,
            reads_schemas: vec![1],
        }
    }
}

/// The policy has no state. Put any state that you add into a `RefCell`, and into the snapshot.
struct Policy;

impl GuestHandler for Policy {
    fn open(config: Vec<u8>, _seed: u64) -> Result<Handler, Fault> {
        if !config.is_empty() {
            return Err(Fault::Invalid("there is nothing to configure".into()));
        }
        Ok(Handler::new(Self))
    }

    fn restore(config: Vec<u8>, seed: u64, _prior: Snapshot) -> Result<Handler, Fault> {
        Self::open(config, seed)
    }

    fn assess(&self, peers: Vec<HeartbeatStats>) -> Vec<u32> {
        peers
            .iter()
            .map(|peer| retries::suspicion(peer.silent_ms, peer.mean_ms))
            .collect()
    }

    /// The node refuses a retry of a call that is not idempotent and may have run.
    fn plan(&self, failure: Failure) -> Vec<Action> {
        if GIVE_UP_AT_ONCE {
            return vec![Action::GiveUp];
        }
        match retries::delay_ms(failure.attempt, failure.attempts_max, failure.left_ms) {
            Some(after_ms) => vec![Action::Retry(Retry {
                after_ms,
                elsewhere: true,
            })],
            None => vec![Action::GiveUp],
        }
    }

    fn succeeded(&self, _now_ms: u64, _batch: Vec<Successes>) {}

    fn save(&self) -> Result<Snapshot, Fault> {
        Ok(Snapshot {
            schema: 1,
            applied: 0,
            body: Vec::new(),
        })
    }
}
