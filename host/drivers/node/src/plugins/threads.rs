//! The threads on which hosted agents run.

use crate::error::StartError;

/// The agents' thread pool. It is separate so that their computation never delays a heartbeat.
pub(crate) struct AgentThreads(Option<tokio::runtime::Runtime>);

impl AgentThreads {
    pub(crate) fn start(threads: usize) -> Result<Self, StartError> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        if threads > 0 {
            builder.worker_threads(threads);
        }
        let runtime = builder.thread_name("quorate-guest").enable_all().build();
        runtime
            .map(|runtime| Self(Some(runtime)))
            .map_err(|error| StartError::Engine(error.to_string()))
    }

    pub(crate) fn handle(&self) -> Result<tokio::runtime::Handle, StartError> {
        let runtime = self.0.as_ref().ok_or_else(|| StartError::Engine("stopped".to_owned()))?;
        Ok(runtime.handle().clone())
    }
}

impl Drop for AgentThreads {
    fn drop(&mut self) {
        // A runtime must not block on its threads from inside another runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_pool_has_configured_thread_count() {
        let threads = AgentThreads::start(3).expect("starts");
        assert_eq!(threads.handle().expect("running").metrics().num_workers(), 3);
    }
}
