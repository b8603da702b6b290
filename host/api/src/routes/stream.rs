//! `/v1/stream`: the native stream. Key-value frames that arrive together go to the node as one
//! request, which the leader merges with other pending requests into one log entry.
//!
//! [`IN_FLIGHT_MAX`] bounds the frames and bytes in flight, and the [`Outbox`] bounds unsent
//! replies. At either limit the server stops reading, which blocks the client. However a stream
//! ends, its bound leases are revoked and its watches stop.

pub(super) mod stream_access;
mod stream_audit;
pub(super) mod stream_fallback;
mod stream_proxy;
mod stream_socket;
mod stream_submit;
mod stream_weights;
pub(super) mod stream_work;
pub(super) mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use bytes::BytesMut;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::kv::{KvOperation, KvRead, KvRequest, KvWatch, LeaseId};
use quorate_types::service::{Consistency, op};
use quorate_types::stream_protocol::{
    ClientFrame, PROTOCOL, ProxyRequest, ServerFrame, read_frame, take_frame,
};
use quorate_types::{GroupId, RequestError, TaskSpec};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use self::stream_audit::BatchLines;
use self::stream_socket::{Peer, Protocol, StreamError, run};
use self::stream_weights::{read_reply_bytes, reply_bytes, weight};
use self::stream_work::InFlight;
use self::worker::WorkerStream;
use crate::server::admission::NewWork;
use crate::server::answer::raw_answer;
use crate::server::connection::Slot;
use crate::server::outbox::put;
use crate::server::{ApiError, ApiResult, Input};

/// Frames in flight per stream: four full log entries. A large request or reply counts as several
/// frames, for 64 MiB in total.
const IN_FLIGHT_MAX: u32 = 4096;
/// Limit on a multi-frame batch or its replies: half a command and a quarter of a peer frame, so
/// that no request is rejected for the size of the others.
const BATCH_BYTES: usize = 1 << 20;
const WATCHES_MAX: usize = 1024;
const BOUND_MAX: usize = 1024;
/// Timeout for revoking a closed stream's leases. On failure they expire normally.
const REVOKE_TIMEOUT_MS: u64 = 10_000;
/// Leases revoked per request. Each may have a thousand keys, and other clients must not wait long.
const REVOKE_BATCH: usize = 16;

raw_answer! {
    /// The end of the HTTP exchange.
    Switching, |operation| operation.empty(101, "The connection now carries CBOR frames.")
}

pub(crate) async fn stream(input: &Input) -> ApiResult<Switching> {
    let upgrade = input.parts.extensions.get::<OnUpgrade>().cloned();
    let Some(upgrade) = upgrade.filter(|_upgrade| wants_stream(&input.parts.headers)) else {
        return Err(ApiError::invalid(
            "this route requires a protocol upgrade",
            format!("send `Connection: upgrade` and `Upgrade: {PROTOCOL}`"),
        ));
    };
    let peer = Peer::of(input);
    // The agents' registry bounds the workers, and the limit on connections their streams.
    let permit =
        (!worker::is_requested(input)?).then(|| input.api.native_stream_permit()).transpose()?;
    let slot = input.parts.extensions.get::<Arc<Slot>>().cloned();
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) if permit.is_some() => {
                run(Connection::new(peer), TokioIo::new(upgraded)).await
            }
            Ok(upgraded) => run(WorkerStream::upgraded(peer).await, TokioIo::new(upgraded)).await,
            Err(error) => tracing::debug!(%error, "stream upgrade failed"),
        }
        drop((permit, slot));
    });
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)];
    Ok(Switching((StatusCode::SWITCHING_PROTOCOLS, headers).into_response()))
}

fn wants_stream(headers: &HeaderMap) -> bool {
    let has = |name, wanted: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        value.split(',').any(|one| one.trim().eq_ignore_ascii_case(wanted))
    };
    has(CONNECTION, "upgrade") && has(UPGRADE, PROTOCOL)
}

struct Connection {
    peer: Arc<Peer>,
    work: Arc<InFlight>,
    in_flight: Arc<Semaphore>,
    bound: Mutex<BTreeSet<(LeaseId, String)>>,
}

/// Key-value requests that go to the node as one request.
#[derive(Default)]
struct Batch {
    ids: Vec<u64>,
    requests: Vec<KvRequest>,
    audit: BatchLines,
    timeout_ms: u64,
    /// The size of the requests or of their replies, whichever is larger, and of the requests alone.
    bytes: usize,
    request_bytes: usize,
    permits: Option<OwnedSemaphorePermit>,
}

/// The unsent batches, by group and by whether they wait for admission.
type Batches = BTreeMap<(Option<GroupId>, bool), Batch>;

/// The requests of a stream that are being served.
#[derive(Default)]
struct Running {
    requests: JoinSet<()>,
    /// The requests that can take a worker's calls, which would be lost with an aborted task.
    polls: JoinSet<()>,
    watches: BTreeMap<u64, tokio::task::AbortHandle>,
}

impl Protocol for Connection {
    fn peer(&self) -> &Peer {
        &self.peer
    }

    fn has_requests(&self) -> bool {
        self.work.has_requests()
    }

    fn farewell(&self, _error: &StreamError) -> Option<BytesMut> {
        None
    }

    async fn on_closed(&self) {
        self.revoke_bound().await;
    }

    async fn handle_frames(
        self: &Arc<Self>,
        buffer: &mut BytesMut,
        running: &mut Running,
    ) -> Result<(), StreamError> {
        let mut groups = Batches::new();
        while let Some(frame) = take_frame(buffer)? {
            let tasks = &mut running.requests;
            let mut message: ClientFrame = read_frame(&frame)?;
            let audit = stream_audit::line(self, &message);
            if let Err(error) = stream_access::check(&self.peer.access, &mut message) {
                stream_audit::reject(audit, &error);
                self.send(&stream_access::rejection(&message, error)?).await;
                continue;
            }
            if let ClientFrame::Kv { header: (id, timeout_ms), request } = message {
                let weight = weight(frame.len().max(reply_bytes(&request)));
                let permit = self.permit(&mut groups, tasks, weight).await;
                let Some(permit) = permit else { return Ok(()) };
                match request.check() {
                    Ok(()) => {
                        let group =
                            (request.group(self.peer.api.node.layout()), is_gated(&request));
                        let held = groups.get(&group).map_or(0, |batch| batch.bytes);
                        let bytes = frame.len().max(reply_bytes(&request));
                        if held > 0 && held + bytes > BATCH_BYTES {
                            self.flush(&mut groups, tasks);
                        }
                        let batch = groups.entry(group).or_default();
                        batch.bytes += bytes;
                        batch.request_bytes += frame.len();
                        batch.audit.insert(batch.ids.len(), audit);
                        batch.ids.push(id);
                        batch.requests.push(request);
                        batch.timeout_ms = batch.timeout_ms.max(bounded(timeout_ms));
                        match &mut batch.permits {
                            Some(permits) => permits.merge(permit),
                            none @ None => *none = Some(permit),
                        }
                    }
                    Err(err) => {
                        stream_audit::reject(audit, &err);
                        self.send(&ServerFrame::Kv(id, Err(err))).await;
                    }
                }
                continue;
            }
            // The unsent batches may hold the permits that this frame needs.
            let weight = weight(frame.len().max(read_reply_bytes(&message)));
            let free = self.in_flight.available_permits();
            if u32::try_from(free).is_ok_and(|free| free < weight) {
                self.flush(&mut groups, tasks);
            }
            self.handle_frame(message, (frame.len(), weight), running).await;
        }
        self.flush(&mut groups, &mut running.requests);
        Ok(())
    }
}

impl Connection {
    fn new(peer: Arc<Peer>) -> Arc<Self> {
        let work = Arc::new(InFlight::new(Arc::clone(&peer)));
        let permits = usize::try_from(IN_FLIGHT_MAX).unwrap_or(usize::MAX);
        let in_flight = Arc::new(Semaphore::new(permits));
        Arc::new(Self { peer, work, in_flight, bound: Mutex::default() })
    }

    /// Acquires `weight` permits. Flushes the batches before blocking, or the permits that they
    /// hold would never be released.
    async fn permit(
        self: &Arc<Self>,
        groups: &mut Batches,
        tasks: &mut JoinSet<()>,
        weight: u32,
    ) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.in_flight).try_acquire_many_owned(weight) {
            return Some(permit);
        }
        self.flush(groups, tasks);
        Arc::clone(&self.in_flight).acquire_many_owned(weight).await.ok()
    }

    fn flush(self: &Arc<Self>, groups: &mut Batches, tasks: &mut JoinSet<()>) {
        for ((_group, is_gated), batch) in std::mem::take(groups) {
            tasks.spawn(Arc::clone(self).send_batch(batch, is_gated));
        }
    }

    async fn send_batch(self: Arc<Self>, batch: Batch, is_gated: bool) {
        let Batch { ids, requests, audit, timeout_ms, request_bytes, permits, .. } = batch;
        let allowed = async {
            super::blobs::screen_keys(&self.peer.api, &self.peer.access, &requests, timeout_ms)
                .await?;
            stream_access::check_writer(&self.peer.api, &self.peer.access, timeout_ms).await
        };
        let result = match allowed.await {
            Ok(left_ms) if is_gated => {
                let work = (NewWork::KeyWrite, request_bytes);
                self.peer.api.request_admitted(work, op::kv(requests), left_ms).await
            }
            Ok(left_ms) => self.peer.api.request_raw(op::kv(requests), left_ms).await,
            Err(error) => Err(error),
        };
        audit.finish(&result);

        self.put(|out| match result {
            Ok(replies) if replies.len() == ids.len() => {
                for (id, answer) in ids.into_iter().zip(replies) {
                    put(out, &ServerFrame::Kv(id, Ok(answer)));
                }
            }
            other => {
                let err = other.err().unwrap_or_else(op::unexpected_reply);
                for id in ids {
                    put(out, &ServerFrame::Kv(id, Err(err.clone())));
                }
            }
        })
        .await;
        drop(permits);
    }

    async fn handle_frame(
        self: &Arc<Self>,
        message: ClientFrame,
        (bytes, weight): (usize, u32),
        running: &mut Running,
    ) {
        let Running { requests: tasks, polls, watches } = running;
        match message {
            ClientFrame::Kv { .. } => unreachable!("key-value frames are batched"),
            ClientFrame::Call { id, spec, key } => {
                self.work.call(tasks, (id, weight), *spec, key).await;
            }
            ClientFrame::Broadcast { header, envelope, consistency } => {
                self.work.broadcast(tasks, (header, weight), *envelope, consistency).await;
            }
            ClientFrame::Exchange { header, agent, exchange } => {
                self.work.exchange(polls, (header, weight), agent, *exchange).await;
            }
            ClientFrame::Proxy { header, request } => {
                let tasks = if matches!(request, ProxyRequest::Poll(..)) { polls } else { tasks };
                self.work.proxy(tasks, (header, weight), request).await;
            }
            ClientFrame::Cancel { id } => self.work.cancel(id),
            ClientFrame::Bind { namespace, lease } => {
                let mut bound = self.bound();
                // Past the limit a lease expires only by its TTL, which is all that is guaranteed.
                if bound.len() < BOUND_MAX {
                    bound.insert((lease, namespace));
                }
            }
            ClientFrame::Unbind { lease } => {
                self.bound().retain(|(bound, _namespace)| *bound != lease)
            }
            ClientFrame::Unwatch { id } => {
                if let Some(watch) = watches.remove(&id) {
                    watch.abort();
                }
            }
            ClientFrame::Watch { id, watch } => {
                watches.retain(|_id, watch| !watch.is_finished());
                if watches.len() >= WATCHES_MAX {
                    let what = "the table of this stream's watches".to_owned();
                    let busy = RequestError::Busy { what, retry_after_ms: 1000 };
                    return self.send(&ServerFrame::Changed(id, Err(busy))).await;
                }
                watches.insert(id, tasks.spawn(Arc::clone(self).watch(id, watch)));
            }
            ClientFrame::Read { header, reads, consistency } => {
                self.spawn(tasks, weight, |connection| connection.read(header, reads, consistency))
                    .await;
            }
            ClientFrame::KeepAlive { header, lease } => {
                self.spawn(tasks, weight, |connection| connection.keep_alive(header, lease)).await;
            }
            ClientFrame::Submit { header, specs } => {
                self.spawn(tasks, weight, |connection| connection.submit(header, specs, bytes))
                    .await;
            }
        }
    }

    async fn spawn<F: Future<Output = ServerFrame> + Send + 'static>(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        weight: u32,
        answer: impl FnOnce(Arc<Self>) -> F,
    ) {
        let permit = Arc::clone(&self.in_flight).acquire_many_owned(weight).await;
        let Ok(permit) = permit else { return };
        let (answer, connection) = (answer(Arc::clone(self)), Arc::clone(self));
        tasks.spawn(async move {
            let reply = answer.await;
            connection.send(&reply).await;
            drop(permit);
        });
    }

    async fn read(
        self: Arc<Self>,
        (id, timeout_ms): (u64, u64),
        reads: Vec<KvRead>,
        consistency: Consistency,
    ) -> ServerFrame {
        let request = op::kv_read(reads, consistency);
        let visible = |one| stream_access::visible(&self.peer.access, one);
        let result = self.peer.api.request_raw(request, bounded(timeout_ms)).await;
        let result = result.map(|(found, stale)| {
            (found.into_iter().map(|one| one.and_then(visible)).collect(), stale)
        });
        ServerFrame::Read(id, result)
    }

    async fn keep_alive(
        self: Arc<Self>,
        (id, timeout_ms): (u64, u64),
        lease: LeaseId,
    ) -> ServerFrame {
        let allowed = stream_access::check_lease(
            &self.peer.api,
            &self.peer.access,
            lease,
            bounded(timeout_ms),
        );
        if let Err(error) = allowed.await {
            return ServerFrame::Renewed(id, Err(error));
        }
        ServerFrame::Renewed(
            id,
            self.peer.api.request_raw(op::keep_alive(lease), bounded(timeout_ms)).await,
        )
    }

    async fn submit(
        self: Arc<Self>,
        (id, timeout_ms): (u64, u64),
        specs: Vec<TaskSpec>,
        bytes: usize,
    ) -> ServerFrame {
        let allowed =
            stream_access::check_writer(&self.peer.api, &self.peer.access, bounded(timeout_ms));
        let result = match allowed.await {
            Ok(left_ms) => {
                stream_submit::submit(
                    &self.peer.api,
                    &self.peer.access,
                    self.peer.trace,
                    specs,
                    bytes,
                    left_ms,
                )
                .await
            }
            Err(error) => Err(error),
        };
        ServerFrame::Submitted(id, result)
    }

    async fn watch(self: Arc<Self>, id: u64, watch: KvWatch) {
        let mut source = self.peer.api.node.kv_watch(watch);
        while let Some(changes) = source.next().await {
            self.send(&ServerFrame::Changed(id, changes)).await;
        }
        let stopped = RequestError::Unavailable("this node is stopping".to_owned());
        self.send(&ServerFrame::Changed(id, Err(stopped))).await;
    }

    async fn send(&self, reply: &ServerFrame) {
        self.put(|out| put(out, reply)).await;
    }

    /// Withholds a reply that is ready only after the token has ended.
    async fn put(&self, write: impl FnOnce(&mut BytesMut)) {
        if self.peer.has_valid_token() {
            self.peer.outbox.put(write).await;
        }
    }

    fn bound(&self) -> MutexGuard<'_, BTreeSet<(LeaseId, String)>> {
        self.bound.lock()
    }

    async fn revoke_bound(&self) {
        let bound = std::mem::take(&mut *self.bound());
        let mut groups: BTreeMap<Option<GroupId>, Vec<KvRequest>> = BTreeMap::new();
        for (lease, namespace) in bound {
            let operations = vec![KvOperation::Revoke(lease)];
            // Revoking is idempotent, so it needs no request id.
            let request = KvRequest { namespace, request_id: None, operations };
            let group = request.group(self.peer.api.node.layout());
            groups.entry(group).or_default().push(request);
        }
        let batch = groups.values().flat_map(|requests| requests.chunks(REVOKE_BATCH));
        for requests in batch {
            let message =
                self.peer.api.request_raw(op::kv(requests.to_vec()), REVOKE_TIMEOUT_MS).await;
            if let Err(error) = message {
                tracing::info!(%error, "cannot revoke a closed stream's leases; they will expire");
            }
        }
    }
}

/// Whether a request waits for admission. Leases and locks do not, since others wait for them.
fn is_gated(request: &KvRequest) -> bool {
    request.operations.iter().all(|one| matches!(one, KvOperation::Op(_) | KvOperation::Txn(_)))
}

pub(super) fn bounded(timeout_ms: u64) -> u64 {
    timeout_ms.clamp(1, DEADLINE_MS_MAX)
}

#[cfg(test)]
mod tests {
    use quorate_types::kv::{KvReadResult, KvRecord, Op, Revision};
    use quorate_types::limits::FRAME_BYTES_MAX;

    use super::*;

    #[test]
    fn batch_size_accounts_for_replies() {
        let request = |op: Op, count| {
            let operations = vec![KvOperation::Op(op); count];
            KvRequest { namespace: "default".to_owned(), request_id: None, operations }
        };
        let get = Op::Get { key: "app/a".to_owned() };
        assert!(reply_bytes(&request(get, 16)) > BATCH_BYTES, "gets may return large values");
        let delete = Op::Delete { key: "app/a".to_owned(), expect: None };
        assert!(reply_bytes(&request(delete, 128)) < BATCH_BYTES / 4, "writes batch well");
    }

    #[test]
    fn oversized_reply_becomes_error() {
        let value = quorate_types::kv::Value(vec![7; FRAME_BYTES_MAX / 4].into());
        let at = Revision::default();
        let record =
            KvRecord { key: "a".into(), value, created: at, modified: at, version: 1, lease: None };
        let found = vec![Ok(KvReadResult::Get(Some(record), at)); 4];
        let mut out = BytesMut::new();
        put(&mut out, &ServerFrame::Read(7, Ok((found, false))));
        let frame = take_frame(&mut out).expect("short").expect("whole");
        let reply: ServerFrame = read_frame(&frame).expect("ours");
        let ServerFrame::Read(7, Err(RequestError::TooLarge { got, .. })) = reply else {
            panic!("{reply:?}")
        };
        assert!(got > 4 << 20 && out.is_empty(), "{got}");
    }
}
