//! Runs the work of a worker from source.
//!
//! Its instances outlive cancelled work, so each attempt runs in a task of its own that holds the
//! slot. One replica serves several versions, which share its slots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_kernel::WorkOrder;
use quorate_types::progress::{AgentUpdate, Listener, ReadPosition};
use quorate_types::span;
use quorate_types::view::LeaseGrant;
use quorate_types::{Digest, Payload};
use quorate_wasm::agent::Completion;
use quorate_wasm::{AgentComponent, AgentFault, Level, Work, WorkerPool};
use tokio::sync::{Notify, watch};

use super::{HostedAgent, Identity, role_of, work_of};

/// The delay of work that arrives before the node's API is ready.
const STARTING_RETRY_MS: u64 = 100;

struct Attempt {
    component: Arc<AgentComponent>,
    of: Identity,
    work: Work,
    reader: (Listener, ReadPosition),
    /// Closes when the work is cancelled.
    wanted: watch::Receiver<()>,
}

impl HostedAgent {
    /// Like [`Self::work`]. A task that has reported its end never returns: the node cancels it once
    /// it sees that the lease has ended.
    pub(crate) async fn work_from_source(
        self: Arc<Self>,
        component: Arc<AgentComponent>,
        mut order: WorkOrder,
        (listener, position): (Listener, ReadPosition),
        evict: impl Fn(&AgentComponent) -> bool + Send + Sync + 'static,
    ) -> Result<Completion, AgentFault> {
        let Some(api) = self.env.shared_env.api() else {
            return Err(AgentFault::Unavailable(STARTING_RETRY_MS));
        };
        let is_task = order.lease.is_some();
        let mut lease = order.lease.take().map(|lease| *lease);
        if let Some(lease) = lease.take_if(|_lease| !component.imports_core()) {
            order.input = Payload::Inline(api.lease_json(lease));
        }
        // The node must be able to stop while this work runs.
        drop(api);

        let permit = self.slot(order.start_within).await?;
        let of = (Digest::default(), order.incarnation, role_of(&order));
        let work = work_of(order);

        let (_cancel_on_drop, wanted) = watch::channel(());
        let attempt = Box::pin(async move {
            let _permit = permit;
            let attempt = Attempt { component, of, work, reader: (listener, position), wanted };

            if attempt.component.imports_core() {
                self.run_on_core(attempt, lease, evict).await
            } else {
                self.run_old_library(attempt, evict).await
            }
        });
        let attempt = tokio::spawn(span::within(span::current(), attempt));

        let result = attempt.await.map_err(|error| AgentFault::Trapped(error.to_string()))??;
        if is_task {
            return std::future::pending().await;
        }
        Ok(Completion { result, effects: None })
    }

    async fn run_on_core(
        &self,
        Attempt { component, of, work, reader, wanted }: Attempt,
        lease: Option<LeaseGrant>,
        evict: impl Fn(&AgentComponent) -> bool,
    ) -> Result<Payload, AgentFault> {
        let (_version, incarnation, role) = &of;
        let create = || {
            let factory = self.factory(&component, role.clone(), *incarnation);
            WorkerPool::new(Arc::clone(&component), factory, self.fresh)
        };
        let pool = self.idle().pool_of(&of, &component, create);

        let result = pool.run(work, lease, reader, wanted).await;
        if self.versions.get(&component.digest()).is_none() {
            self.drop_instances_of(&[component.digest()]);
        }

        // The work has not started, and the kernel delivers it again.
        if result == Err(AgentFault::Full) {
            evict(&component);
        }
        result
    }

    /// Runs a deployment that release 0.1.0 has stored, which needs an instance for each attempt.
    async fn run_old_library(
        &self,
        Attempt { component, of, work, reader, wanted }: Attempt,
        evict: impl Fn(&AgentComponent) -> bool,
    ) -> Result<Payload, AgentFault> {
        let waiting = self.idle().take_version(&of, &component, self.free.available_permits());
        let mut instance = match self.ready(&component, waiting, &of, evict).await {
            Ok(instance) => instance,
            // An import can fail temporarily. Reporting a crash would restart the running attempts.
            Err(AgentFault::Start(reason)) => return Err(AgentFault::Failed(reason)),
            Err(fault) => return Err(fault),
        };

        let mut result = Ok(Payload::default());
        if wanted.has_changed().is_ok() {
            // The notification fails only if the node is stopping.
            reader.0(AgentUpdate::Started).ok();
            result = instance.run_old_library(work, reader, wanted).await;
        }
        if let (Err(AgentFault::Failed(reason)), false) = (&result, instance.is_running()) {
            self.env.log.keep(Level::Error, reason);
        }

        let is_served = self.versions.get(&component.digest()).is_some();
        if is_served && !self.fresh && component.may_keep_idle() {
            self.idle().give_back(&of, instance);
        }
        result
    }

    /// Loads the code once, up to its first request, and lets it have no effect.
    pub(crate) async fn try_load(
        mut self,
        component: &Arc<AgentComponent>,
    ) -> Result<(), AgentFault> {
        let on_request = Arc::new(Notify::new());
        self.env.on_request = Some(Arc::clone(&on_request));

        tokio::select! {
            started = self.try_start(component) => started,
            () = on_request.notified() => Ok(()),
        }
    }

    /// Makes [`Self::drain`] also reach the attempts that began under a replica's earlier settings.
    pub(crate) fn succeeding(mut self, replaced: &Self) -> Self {
        self.env.is_stopping = Arc::clone(&replaced.env.is_stopping);
        self
    }

    /// Asks the running workflows to hand themselves over.
    pub(crate) fn drain(&self) {
        self.env.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Drops the idle instances of these versions.
    pub(crate) fn drop_instances_of(&self, versions: &[Digest]) {
        self.idle().drop_versions(versions);
    }
}
