//! A worker's settings, as its layer gives them in JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::http::Registration;
use quorate_types::routing::AgentProfile;
use quorate_worker::{Config, Function, Functions, Mode, OnFailure, Service};
use serde::Deserialize;

/// The limits of the time that a node gets for a request.
const TRY_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TRY_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// The handlers of a worker, and the agent that it registers.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The handlers, by capability.
    handlers: BTreeMap<String, Served>,
    /// The version of their code.
    version: Option<String>,
    /// Absent if the worker only checks replays, or if a node hosts it.
    service: Option<Agent>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Served {
    /// Whether a replay goes on after a divergence.
    #[serde(default)]
    is_lenient: bool,
    on_failure: Option<Fate>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Fate {
    Fail,
    Pause,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Agent {
    /// The namespace, name, capabilities, slots, queues and swarms, `calls` and `standby_for`.
    registration: Registration,
    /// The labels and the weight.
    #[serde(default)]
    profile: AgentProfile,
    /// Absent for a drain without a limit.
    drain_timeout_ms: Option<u64>,
}

impl Settings {
    /// The handlers.
    pub fn functions(&self) -> Functions {
        let function = |handler: &Served| Function {
            mode: if handler.is_lenient { Mode::Lenient } else { Mode::Strict },
            on_failure: match handler.on_failure {
                None => OnFailure::PauseWorkflows,
                Some(Fate::Fail) => OnFailure::Fail,
                Some(Fate::Pause) => OnFailure::Pause,
            },
            raises_failures: true,
        };

        let served = self.handlers.iter().map(|(name, handler)| (name.clone(), function(handler)));
        Functions::Named { served: served.collect(), version: self.version.clone() }
    }

    /// `timeout` is that of the program's client. Another node gets the other half of it.
    pub fn into_config(self, urls: Vec<String>, timeout: Duration, unique: u128) -> Config {
        let functions = self.functions();
        let service = self.service.map(|agent| Service {
            registration: agent.registration,
            profile: agent.profile,
            drain_timeout: agent.drain_timeout_ms.map_or(Duration::MAX, Duration::from_millis),
        });

        let timeout = (timeout / 2).clamp(TRY_TIMEOUT_MIN, TRY_TIMEOUT_MAX);
        Config { urls, functions, service, timeout, unique }
    }
}
