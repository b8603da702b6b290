//! The handlers that a worker has, and their settings.

use std::collections::BTreeMap;

use quorate_types::routing::AgentProfile;

use crate::failure::Failure;

/// The response to a replay that leaves the journal's path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The replay goes on with a warning.
    Lenient,
    /// The replay stops before any new work.
    #[default]
    Strict,
    /// The attempt ends where it would write or wait.
    Check,
}

/// The fate of a run that keeps failing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnFailure {
    /// A turn, and a task that has begun a step, a child or a wait, follow [`Self::Pause`]. Any other
    /// task follows [`Self::Fail`].
    #[default]
    PauseWorkflows,
    /// The task becomes a dead letter once its attempts are used up, whatever it has done.
    Fail,
    /// The run is retried for ten minutes, and then waits with its journal until it is repaired.
    Pause,
}

/// The settings of one capability's handler.
#[derive(Clone, Copy, Debug, Default)]
pub struct Function {
    /// The response to a divergence.
    pub mode: Mode,
    /// The fate of its runs.
    pub on_failure: OnFailure,
    /// Whether a step's failure is an exception that its branch gets at once. Rust's `join!` hides
    /// a failure and `try_join!` drops the other steps, so there it waits for the other branches.
    pub raises_failures: bool,
}

/// A worker's handlers.
#[derive(Clone, Debug)]
pub enum Functions {
    /// One handler for each capability.
    Named {
        /// The handlers, by capability.
        served: BTreeMap<String, Function>,
        /// The version of their code.
        version: Option<String>,
    },
    /// One handler for all calls, and none for tasks.
    Proxy,
}

impl Functions {
    pub(crate) fn version(&self) -> Option<&str> {
        match self {
            Self::Named { version, .. } => version.as_deref(),
            Self::Proxy => None,
        }
    }

    pub(crate) const fn takes_tasks(&self) -> bool {
        matches!(self, Self::Named { .. })
    }

    /// Adds the version, and the capabilities that always or never pause, to a registration's profile.
    pub(crate) fn describe(&self, profile: &mut AgentProfile) {
        let Self::Named { served, version } = self else { return };
        let those_with = |on_failure: OnFailure| {
            let matching =
                served.iter().filter(|(_name, function)| function.on_failure == on_failure);
            matching.map(|(name, _function)| name.clone()).collect()
        };

        profile.version.clone_from(version);
        profile.pausing = those_with(OnFailure::Pause);
        profile.failing = Some(those_with(OnFailure::Fail));
    }

    /// The handler for a job that requires these capabilities, and the one that it serves.
    pub(crate) fn find<'a>(&'a self, wanted: &'a [String]) -> Result<(&'a str, Function), Failure> {
        let Self::Named { served, .. } = self else {
            return Ok((wanted.first().map_or("", String::as_str), Function::default()));
        };

        // Any agent may get a job that names no capability.
        if wanted.is_empty() && served.len() > 1 {
            return Err(Failure::permanent(format!(
                "the job names no capability, and this worker has several: {}",
                Vec::from_iter(served.keys().cloned()).join(", ")
            )));
        }

        let found = if wanted.is_empty() {
            served.first_key_value()
        } else {
            wanted.iter().find_map(|name| served.get_key_value(name))
        };
        let missing = || Failure::retryable(format!("this worker has no function for {wanted:?}"));
        found.map(|(name, function)| (name.as_str(), *function)).ok_or_else(missing)
    }
}
