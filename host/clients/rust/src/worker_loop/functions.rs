//! A worker's functions by capability, and the start of one for a job.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_types::RequestError;
use quorate_worker::{Mode, OnFailure, Start};

use super::core::Port;
use super::driver::Starter;
use super::failure::JobError;
use super::job::Job;
use super::threads::{Pool, catch_panic};
use crate::error::ClientError;
use crate::http::trace::with_traceparent;
use crate::stream::held_locks::HeldLocks;
use crate::tasks::sessions::OWN_SESSION;

type Function = Arc<dyn Fn(Job) -> BoxFuture<'static, Result<Bytes, JobError>> + Send + Sync>;

#[derive(Default)]
pub(super) struct Functions {
    served: BTreeMap<String, (Function, Mode)>,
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
        self.served.insert(capability, (function, mode));
    }

    pub(super) fn capabilities(&self) -> Vec<String> {
        self.served.keys().cloned().collect()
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

    /// The functions as the core sees them.
    pub(super) fn settings(&self) -> quorate_worker::Functions {
        let settings = |(name, (_function, mode)): (&String, &(Function, Mode))| {
            let on_failure = *self.on_failure_overrides.get(name).unwrap_or(&self.on_failure);
            (
                name.clone(),
                quorate_worker::Function { mode: *mode, on_failure, raises_failures: false },
            )
        };

        let served = self.served.iter().map(settings).collect();
        quorate_worker::Functions::Named { served, version: self.version.clone() }
    }

    pub(super) fn starter(&self) -> Result<Starter, ClientError> {
        let served = self.served.clone();
        let pool = Pool::new().map_err(|error| {
            ClientError::Setup(format!("cannot create the threads for functions: {error}").into())
        })?;

        Ok(Box::new(move |start: Start, port: Port| {
            let (function, _mode) = served[&start.capability].clone();
            pool.spawn(run(function, start, Arc::new(port)).boxed());
        }))
    }
}

async fn run(function: Function, start: Start, port: Arc<Port>) {
    let job = Job::of(start, Arc::clone(&port));
    let traceparent = job.traceparent.clone().unwrap_or_default();
    let session = job.session_id().cloned();

    let call = OWN_SESSION.scope(session, with_traceparent(&traceparent, call(function, job)));
    port.run(catch_panic(call).map(|outcome| outcome.map_err(|error| error.0))).await;
}

async fn call(function: Function, job: Job) -> Result<Bytes, JobError> {
    let run = job.run.clone();
    let locks = run.as_ref().map_or_else(HeldLocks::default, |run| run.locks.clone());
    let returned = locks.scope(function(job));

    let checked = async {
        let result = returned.await?;
        // Dropping a guard cannot fail, so the job does.
        match locks.lost_silently() {
            Some(lock) => Err(JobError::retryable(format!(
                "lock `{lock}` was lost while the job held it, so others may have held it too"
            ))),
            None => Ok(result),
        }
    };
    match run {
        Some(run) => run.observe(checked).await,
        None => checked.await,
    }
}
