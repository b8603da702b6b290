//! A worker's functions, by capability.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::failure::JobError;
use super::job::Job;
use super::workflow::Mode;

pub(super) type Function =
    Arc<dyn Fn(Job) -> BoxFuture<'static, Result<Bytes, JobError>> + Send + Sync>;

/// A capability's function, and the response to a divergence of its replays.
pub(super) struct Served {
    pub(super) function: Function,
    pub(super) mode: Mode,
}

#[derive(Default)]
pub(super) struct Functions(BTreeMap<String, Served>);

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
        self.0.insert(capability, Served { function, mode });
    }

    pub(super) fn capabilities(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The function for a job that requires these capabilities, and the one that it serves.
    pub(super) fn find(&self, wanted: &[String]) -> Result<(&String, &Served), JobError> {
        // Any agent may get a task that names no capability.
        let found = if wanted.is_empty() {
            self.0.first_key_value()
        } else {
            wanted.iter().find_map(|name| self.0.get_key_value(name))
        };
        found.ok_or_else(|| {
            JobError::retryable(format!("this worker has no function for {wanted:?}"))
        })
    }
}
