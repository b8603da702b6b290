//! State shared by all routes: the node, concurrency limits and request deadlines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::service::{TypedRequest, WorkflowRequest, op};
use quorate_types::{GroupId, NodeService, Request, RequestError, ShardLayout};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::server::access::Freshness;
use crate::server::access::ticket::TicketStreams;
use crate::server::admission::{Admission, NewWork, Permit};
use crate::server::audit::AnonymousLines;
use crate::server::broadcasts::Broadcasts;
use crate::server::connection::Slot;
use crate::server::error::ApiError;
use crate::server::id_generator::IdGenerator;
use crate::server::metrics::RequestMetrics;
use crate::server::options::ApiOptions;
use crate::server::request_id::RequestIds;
use crate::server::response_budget::{Account, ResponseBudget};

/// Default request deadline. Longer than a leader failover takes.
pub(crate) const DEADLINE_MS_DEFAULT: u64 = 10_000;

/// Time past the deadline after which the node counts as stuck.
pub(crate) const GRACE: Duration = Duration::from_millis(500);

/// Blob bytes per permit, because a semaphore acquires at most 2^32 permits at once.
const BLOB_UNIT_BYTES: u64 = 1 << 10;

pub(crate) struct Api {
    pub(crate) node: Arc<dyn NodeService>,
    pub(crate) options: ApiOptions,
    pub(crate) metrics: RequestMetrics,
    pub(crate) ids: IdGenerator,
    pub(crate) request_ids: RequestIds,
    pub(crate) admission: Admission,
    pub(crate) responses: Arc<ResponseBudget>,
    pub(crate) broadcasts: Broadcasts,
    pub(crate) anonymous_lines: Mutex<AnonymousLines>,
    pub(crate) token_freshness: Freshness,
    pub(crate) ticket_streams: TicketStreams,
    streams: Arc<Semaphore>,
    native_streams: Arc<Semaphore>,
    blob_units: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    closing: watch::Receiver<bool>,
}

pub(crate) type Shared = Arc<Api>;

impl Api {
    pub(crate) fn new(
        node: Arc<dyn NodeService>,
        options: ApiOptions,
        ids: IdGenerator,
        responses: Arc<ResponseBudget>,
        closing: watch::Receiver<bool>,
    ) -> Self {
        let units = usize::try_from(options.blob_bytes_in_flight_max.div_ceil(BLOB_UNIT_BYTES))
            .unwrap_or(Semaphore::MAX_PERMITS)
            .min(Semaphore::MAX_PERMITS);
        Self {
            node,
            metrics: RequestMetrics::default(),
            request_ids: RequestIds::new(&ids),
            ids,
            admission: Admission::new(),
            responses,
            broadcasts: Broadcasts::default(),
            anonymous_lines: Mutex::default(),
            token_freshness: Freshness::default(),
            ticket_streams: TicketStreams::default(),
            streams: Arc::new(Semaphore::new(options.streams_max)),
            native_streams: Arc::new(Semaphore::new(options.sessions_max)),
            blob_units: Arc::new(Semaphore::new(units)),
            // A backup holds a whole blob in memory.
            backups: Arc::new(Semaphore::new(1)),
            options,
            closing,
        }
    }

    /// Sends a request to the node, which enforces the deadline. Times out even if it is stuck.
    pub(crate) async fn request<T>(
        &self,
        request: impl Into<TypedRequest<T>>,
        deadline_ms: u64,
    ) -> Result<T, ApiError> {
        let TypedRequest { request, unwrap_reply } = request.into();
        let reply = self.request_raw(op::untyped(request), deadline_ms).await?;
        unwrap_reply(reply).map_err(|_mismatch| ApiError::unexpected(std::any::type_name::<T>()))
    }

    /// Like [`Self::request`], but returns the node's error unconverted.
    pub(crate) async fn request_raw<T>(
        &self,
        request: impl Into<TypedRequest<T>>,
        deadline_ms: u64,
    ) -> Result<T, RequestError> {
        let timeout = Duration::from_millis(deadline_ms) + GRACE;
        let reply =
            tokio::time::timeout(timeout, self.node.send(request.into(), deadline_ms)).await;
        reply.map_err(|_elapsed| deadline_error())?
    }

    /// Like [`Self::request_raw`], for new work of this size, which first waits for admission.
    pub(crate) async fn request_admitted<T>(
        &self,
        (work, bytes): (NewWork, usize),
        request: TypedRequest<T>,
        deadline_ms: u64,
    ) -> Result<T, RequestError> {
        let mut permit = self.admission.admit(work, bytes, deadline_ms).await?;
        if let Request::Submit(batch) = &request.request {
            permit.count_tasks(batch.len());
        }
        self.request_with(&mut permit, request, deadline_ms).await
    }

    /// Like [`Self::request_raw`], for admitted work. Its waits count against `deadline_ms`.
    pub(crate) async fn request_with<T>(
        &self,
        permit: &mut Permit,
        request: TypedRequest<T>,
        deadline_ms: u64,
    ) -> Result<T, RequestError> {
        let layout = self.node.layout();
        let groups = groups_of(&request.request, layout);
        // While no shard has a leader, no write could use a freed place.
        let lacks_leader = || {
            groups.iter().any(|group| !self.node.has_leader(*group))
                && layout.shards().any(|shard| self.node.has_leader(shard))
        };

        let send = |left_ms| self.request_raw(request, left_ms);
        self.admission.run(permit, deadline_ms, lacks_leader, send).await
    }

    /// The account of a request's connection. A request from inside the node gets a new one.
    pub(crate) fn account(&self, slot: Option<&Slot>) -> Account {
        slot.map_or_else(|| self.responses.account(), |slot| slot.account.clone())
    }

    pub(crate) fn native_stream_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.native_streams)
            .try_acquire_owned()
            .map_err(|_full| ApiError::overloaded("the number of native streams"))
    }

    pub(crate) fn backup_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.backups)
            .try_acquire_owned()
            .map_err(|_full| ApiError::overloaded("the number of backups at once (1)"))
    }

    pub(crate) fn stream_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.streams)
            .try_acquire_owned()
            .map_err(|_full| ApiError::overloaded("the number of event streams"))
    }

    /// Reserves `bytes` of the budget for uploads, waiting until the deadline at most.
    pub(crate) async fn blob_permit(
        &self,
        bytes: u64,
        deadline_ms: u64,
    ) -> Result<OwnedSemaphorePermit, ApiError> {
        // Cap the request at the whole budget, or it would wait forever.
        let budget = self.options.blob_bytes_in_flight_max;
        let units = u32::try_from(bytes.min(budget).div_ceil(BLOB_UNIT_BYTES)).unwrap_or(u32::MAX);
        let acquire = Arc::clone(&self.blob_units).acquire_many_owned(units);
        match tokio::time::timeout(Duration::from_millis(deadline_ms), acquire).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(ApiError::overloaded("the buffer for blobs in transit")),
        }
    }

    /// Completes once no native stream is open.
    pub(crate) async fn native_streams_closed(&self) {
        let all = u32::try_from(self.options.sessions_max).unwrap_or(u32::MAX);
        drop(self.native_streams.acquire_many(all).await);
    }

    pub(crate) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    pub(crate) fn closing(&self) -> Closing {
        Closing::new(self.closing.clone())
    }
}

/// The groups whose leaders a step of new work needs. Empty if the cluster has only one group.
fn groups_of(request: &Request, layout: ShardLayout) -> BTreeSet<GroupId> {
    let mut groups = BTreeSet::new();
    if layout == ShardLayout::ONE {
        return groups;
    }

    if let Request::Submit(batch) = request {
        groups.extend(batch.iter().map(|task| layout.group_of_submission(task)));
    } else if let Request::Workflow(WorkflowRequest::SubmitGraph(tasks)) = request {
        groups.extend(tasks.first().map(|first| layout.group_of_submission(&first.submission)));
    } else if let Request::Kv(writes) = request {
        groups.extend(writes.iter().flat_map(|write| write.groups(layout)));
    } else if let Request::KvRead(reads, _consistency) = request {
        groups.extend(reads.iter().flat_map(|read| read.groups(layout)));
    } else if let Request::ClaimKey(key) = request {
        groups.insert(key.home(layout));
    }
    groups
}

pub(crate) fn timed_out() -> ApiError {
    ApiError::from(deadline_error())
}

pub(crate) fn deadline_error() -> RequestError {
    RequestError::Timeout("the node did not reply before the deadline".to_owned())
}

pub(crate) struct Closing(watch::Receiver<bool>);

impl Closing {
    pub(crate) const fn new(closing: watch::Receiver<bool>) -> Self {
        Self(closing)
    }

    pub(crate) async fn wait(&mut self) {
        // An error means that the sender was dropped, which also counts as shutdown.
        let _closed_or_gone = self.0.wait_for(|closing| *closing).await;
    }
}
