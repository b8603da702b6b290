//! A worker's functions, by capability.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_types::RequestError;
use quorate_types::routing::AgentProfile;

use super::failure::JobError;
use super::job::Job;
use super::workflow::Mode;

pub(super) type Function =
    Arc<dyn Fn(Job) -> BoxFuture<'static, Result<Bytes, JobError>> + Send + Sync>;

/// The fate of a run that keeps failing. See [`Worker::on_failure`](crate::Worker::on_failure).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnFailure {
    /// The task becomes a dead letter once its attempts are used up.
    #[default]
    Fail,
    /// The run is retried for ten minutes, and then waits with its journal until it is repaired.
    Pause,
}

/// A capability's function, and the response to a divergence of its replays.
pub(super) struct Served {
    pub(super) function: Function,
    pub(super) mode: Mode,
}

#[derive(Default)]
pub(super) struct Functions {
    served: BTreeMap<String, Served>,
    pub(super) on_failure: OnFailure,
    /// The capabilities that do not follow `on_failure`.
    pub(super) on_failure_overrides: BTreeMap<String, OnFailure>,
    /// The version of the functions' code.
    pub(super) version: Option<String>,
}

impl Functions {
    pub(super) fn insert<F, Fut, T>(&mut self, capability: String, mode: Mode, function: F)
    where
        F: Fn(Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, JobError>> + Send + 'static,
        T: Into<Bytes> + 'static,
    {
        let function: Function = Arc::new(move |job: Job| {
            function(job).map(|outcome| outcome.map(Into::<Bytes>::into)).boxed()
        });
        self.served.insert(capability, Served { function, mode });
    }

    pub(super) fn capabilities(&self) -> Vec<String> {
        self.served.keys().cloned().collect()
    }

    pub(super) fn pauses(&self, capability: &str) -> bool {
        *self.on_failure_overrides.get(capability).unwrap_or(&self.on_failure) == OnFailure::Pause
    }

    /// Adds the version and the capabilities that pause to a registration's profile.
    pub(super) fn describe(&self, profile: &mut AgentProfile) {
        profile.version.clone_from(&self.version);
        profile.pausing = self.served.keys().filter(|name| self.pauses(name)).cloned().collect();
    }

    /// An override for a misspelt capability would silently leave the real one unprotected.
    pub(super) fn check_overrides(&self) -> Result<(), RequestError> {
        match self.on_failure_overrides.keys().find(|name| !self.served.contains_key(*name)) {
            Some(name) => Err(RequestError::Invalid(format!(
                "`on_failure_of` names `{name}`, but the worker has no function for it"
            ))),
            None => Ok(()),
        }
    }

    /// The function for a job that requires these capabilities, and the one that it serves.
    pub(super) fn find(&self, wanted: &[String]) -> Result<(&String, &Served), JobError> {
        // Any agent may get a task that names no capability.
        let found = if wanted.is_empty() {
            self.served.first_key_value()
        } else {
            wanted.iter().find_map(|name| self.served.get_key_value(name))
        };
        found.ok_or_else(|| {
            JobError::retryable(format!("this worker has no function for {wanted:?}"))
        })
    }
}
