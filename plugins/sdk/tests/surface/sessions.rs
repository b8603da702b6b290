//! The items for sessions, events and replays.

use std::fmt::Debug;

use quorate_sdk::workflow::replay;
use quorate_sdk::{Fault, session};

traits! {
    [Clone + Debug + Default] session::SendOptions;
}

structs! {
    session::SendOptions {
        delay_ms: Option<u64>, content_type: Option<String>, queue: Option<String>,
        priority: Option<u8>, attempts_max: Option<u32>, run_timeout_ms: Option<u64>,
        labels: Vec<(String, String)>, idle_ms: Option<u64>, events_ms: Option<u64>
    }
}

functions! {
    fn replay::patched(&str) -> Result<bool, Fault>;
    fn replay::set_strict() -> Result<(), Fault>;
    fn replay::start_signal(&str, Option<u64>) -> Result<(), Fault>;
    fn replay::start_sleep(&str, u64) -> Result<(), Fault>;
    fn session::delete(&str) -> Result<(), Fault>;
    fn session::drop_events() -> Result<(), Fault>;
    fn session::emit(&[u8]) -> Result<(), Fault>;
    fn session::get(&str) -> Result<Option<Vec<u8>>, Fault>;
    fn session::keys() -> Result<Vec<String>, Fault>;
    fn session::name() -> Option<String>;
    fn session::send(&str, &str, &str, &[u8], Option<&session::SendOptions>) -> Result<(), Fault>;
    fn session::set(&str, &[u8]) -> Result<(), Fault>;
}
