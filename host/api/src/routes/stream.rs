//! `/v1/stream`: the native stream. Key-value frames that arrive together go to the node as one
//! request, which the leader merges with other pending requests into one log entry.
//!
//! [`UNDER_WAY_MAX`] bounds the frames and bytes in flight, and the [`Outbox`] bounds unsent
//! replies. At either limit the server stops reading, which blocks the client. However a stream
//! ends, its bound leases are revoked and its watches stop.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::body::Body;
use axum::extract::{Request as HttpRequest, State};
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::BytesMut;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::kv::{Act, KvRead, KvRequest, KvWatch, LeaseId};
use quorate_types::limits::{FRAME_BYTES_MAX, KEY_BYTES_MAX, KV_VALUE_BYTES_MAX};
use quorate_types::service::Consistency;
use quorate_types::stream_protocol::{
    Asked, BEAT, BEAT_EVERY, LinkError, PROTOCOL, Said, put_frame, read_frame, take_frame,
};
use quorate_types::{GroupId, Refusal, Reply, Request, Submission, TaskSpec, TraceId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use crate::failure::{Answer, Failure};
use crate::outbox::Outbox;
use crate::state::{Asked as Head, Shared};

/// Frames in flight per stream: four full log entries. A large request or reply counts as several
/// frames, for 64 MiB in total.
const UNDER_WAY_MAX: u32 = 4096;
const UNDER_WAY_BYTES: usize = 16 << 10;
const READ_BYTES: usize = 256 << 10;
/// Capacity that the write buffer retains after a burst.
const WRITE_BYTES: usize = 256 << 10;
/// Limit on a multi-frame batch or its replies: half a command and a quarter of a peer frame, so
/// that no request is rejected for the size of the others.
const TOGETHER_BYTES: usize = 1 << 20;
/// Watches per stream.
const WATCHES_MAX: usize = 1024;
/// Bound leases per stream.
const BOUND_MAX: usize = 1024;
/// Timeout for revoking a closed stream's leases. On failure they expire normally.
const REVOKE_WITHIN_MS: u64 = 10_000;
/// Leases revoked per request. Each may have a thousand keys, and other clients need a turn.
const REVOKED_TOGETHER: usize = 16;

/// `GET /v1/stream`
pub(crate) async fn stream(State(api): State<Shared>, head: Head, request: HttpRequest) -> Answer {
    if !wants_stream(request.headers()) {
        return Err(Failure::invalid(
            "this route requires a protocol upgrade",
            format!("send `Connection: upgrade` and `Upgrade: {PROTOCOL}`"),
        ));
    }
    let permit = api.link_permit()?;
    let upgrade = hyper::upgrade::on(request);
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) => converse(api, head.trace, upgraded).await,
            Err(error) => tracing::debug!(%error, "stream upgrade failed"),
        }
        drop(permit);
    });
    Ok(switching())
}

fn switching() -> Response {
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)];
    (StatusCode::SWITCHING_PROTOCOLS, headers, Body::empty()).into_response()
}

fn wants_stream(headers: &HeaderMap) -> bool {
    let says = |name, wanted: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        value.split(',').any(|one| one.trim().eq_ignore_ascii_case(wanted))
    };
    says(CONNECTION, "upgrade") && says(UPGRADE, PROTOCOL)
}

/// The error that ended a stream.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("connection failed: {0}")]
    Broken(#[from] io::Error),
    #[error(transparent)]
    Wrong(#[from] LinkError),
}

async fn converse(api: Shared, trace: TraceId, upgraded: Upgraded) {
    let Ok(parts) = upgraded.downcast::<TokioIo<TcpStream>>() else {
        return tracing::error!("the upgraded stream is not a TCP connection");
    };
    let mut buffer = BytesMut::with_capacity(READ_BYTES);
    buffer.extend_from_slice(&parts.read_buf);
    let (mut reader, mut writer) = parts.io.into_inner().into_split();
    let mut closing = api.closing();
    let link = Arc::new(Link {
        api,
        outbox: Outbox::default(),
        under_way: Arc::new(Semaphore::new(usize::try_from(UNDER_WAY_MAX).unwrap_or(usize::MAX))),
        bound: Mutex::default(),
        trace,
    });
    let writing = async {
        let mut out = BytesMut::new();
        loop {
            // The writer sends heartbeats unprompted, because a full stream is not being read.
            if !link.outbox.take(&mut out, BEAT_EVERY).await {
                out.extend_from_slice(BEAT);
            }
            writer.write_all(&out).await?;
            out.clear();
            if out.capacity() > WRITE_BYTES {
                out = BytesMut::new();
            }
        }
    };
    let mut tasks = JoinSet::new();
    let reading = async {
        let mut watches = BTreeMap::new();
        loop {
            link.take(&mut buffer, &mut tasks, &mut watches).await?;
            buffer.reserve(READ_BYTES);
            if reader.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            while tasks.try_join_next().is_some() {}
        }
    };
    let ended: Result<(), Ended> = tokio::select! {
        ended = reading => ended,
        ended = writing => ended,
        () = closing.wait() => Ok(()),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "stream ended");
    }
    tasks.abort_all();
    link.revoke_bound().await;
}

struct Link {
    api: Shared,
    outbox: Outbox,
    under_way: Arc<Semaphore>,
    bound: Mutex<BTreeSet<(LeaseId, String)>>,
    trace: TraceId,
}

/// Key-value requests that go to the node as one request.
#[derive(Default)]
struct Together {
    ids: Vec<u64>,
    requests: Vec<KvRequest>,
    within_ms: u64,
    bytes: usize,
    permits: Option<OwnedSemaphorePermit>,
}

type Watches = BTreeMap<u64, tokio::task::AbortHandle>;

impl Link {
    /// Handles every complete frame in `buffer`.
    async fn take(
        self: &Arc<Self>,
        buffer: &mut BytesMut,
        tasks: &mut JoinSet<()>,
        watches: &mut Watches,
    ) -> Result<(), Ended> {
        let mut groups: BTreeMap<Option<GroupId>, Together> = BTreeMap::new();
        while let Some(frame) = take_frame(buffer)? {
            let asked: Asked = read_frame(&frame)?;
            if let Asked::Kv { ask: (id, within_ms), request } = asked {
                let weight = weight(frame.len().max(answer_bytes(&request)));
                let permit = self.permit(&mut groups, tasks, weight).await;
                let Some(permit) = permit else { return Ok(()) };
                match request.check() {
                    Ok(()) => {
                        let group = request.group(self.api.door.layout());
                        let held = groups.get(&group).map_or(0, |together| together.bytes);
                        let bytes = frame.len().max(answer_bytes(&request));
                        if held > 0 && held + bytes > TOGETHER_BYTES {
                            self.send_together(&mut groups, tasks);
                        }
                        let together = groups.entry(group).or_default();
                        together.bytes += bytes;
                        together.ids.push(id);
                        together.requests.push(request);
                        together.within_ms = together.within_ms.max(bounded(within_ms));
                        match &mut together.permits {
                            Some(permits) => permits.merge(permit),
                            none @ None => *none = Some(permit),
                        }
                    }
                    Err(refusal) => self.say(&Said::Kv(id, Err(refusal))).await,
                }
                continue;
            }
            // The unsent batches may hold the permits that this frame needs.
            let weight = weight(frame.len().max(found_bytes(&asked)));
            let free = self.under_way.available_permits();
            if u32::try_from(free).is_ok_and(|free| free < weight) {
                self.send_together(&mut groups, tasks);
            }
            self.take_other(asked, weight, tasks, watches).await;
        }
        self.send_together(&mut groups, tasks);
        Ok(())
    }

    /// Acquires `weight` permits. Flushes the batches before blocking, or the permits that they
    /// hold would never be released.
    async fn permit(
        self: &Arc<Self>,
        groups: &mut BTreeMap<Option<GroupId>, Together>,
        tasks: &mut JoinSet<()>,
        weight: u32,
    ) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.under_way).try_acquire_many_owned(weight) {
            return Some(permit);
        }
        self.send_together(groups, tasks);
        Arc::clone(&self.under_way).acquire_many_owned(weight).await.ok()
    }

    fn send_together(
        self: &Arc<Self>,
        groups: &mut BTreeMap<Option<GroupId>, Together>,
        tasks: &mut JoinSet<()>,
    ) {
        for (_group, together) in std::mem::take(groups) {
            tasks.spawn(Arc::clone(self).ask_together(together));
        }
    }

    async fn ask_together(self: Arc<Self>, together: Together) {
        let Together { ids, requests, within_ms, permits, .. } = together;
        let result = self.api.ask_door(Request::Kv(requests), within_ms).await;
        self.outbox
            .put(|out| match result {
                Ok(Reply::Kv(answers)) if answers.len() == ids.len() => {
                    for (id, answer) in ids.into_iter().zip(answers) {
                        put(out, &Said::Kv(id, Ok(answer)));
                    }
                }
                other => {
                    let refusal = refusal_of(other);
                    for id in ids {
                        put(out, &Said::Kv(id, Err(refusal.clone())));
                    }
                }
            })
            .await;
        drop(permits);
    }

    async fn take_other(
        self: &Arc<Self>,
        asked: Asked,
        weight: u32,
        tasks: &mut JoinSet<()>,
        watches: &mut Watches,
    ) {
        match asked {
            Asked::Kv { .. } => unreachable!("key-value frames are batched"),
            Asked::Bind { namespace, lease } => {
                let mut bound = self.bound();
                // Past the limit a lease expires only by its TTL, which is all that is guaranteed.
                if bound.len() < BOUND_MAX {
                    bound.insert((lease, namespace));
                }
            }
            Asked::Unbind { lease } => self.bound().retain(|(bound, _namespace)| *bound != lease),
            Asked::Unwatch { id } => {
                if let Some(watch) = watches.remove(&id) {
                    watch.abort();
                }
            }
            Asked::Watch { id, watch } => {
                watches.retain(|_id, watch| !watch.is_finished());
                if watches.len() >= WATCHES_MAX {
                    let what = "the table of this stream's watches".to_owned();
                    let busy = Refusal::Busy { what, retry_after_ms: 1000 };
                    return self.say(&Said::Changed(id, Err(busy))).await;
                }
                watches.insert(id, tasks.spawn(Arc::clone(self).watch(id, watch)));
            }
            Asked::Read { ask, reads, consistency } => {
                self.later(tasks, weight, |link| link.read(ask, reads, consistency)).await;
            }
            Asked::Keep { ask, lease } => {
                self.later(tasks, weight, |link| link.keep(ask, lease)).await;
            }
            Asked::Submit { ask, specs } => {
                self.later(tasks, weight, |link| link.submit(ask, specs)).await;
            }
        }
    }

    /// Spawns `answer` to run concurrently with the other requests in flight.
    async fn later<F: Future<Output = Said> + Send + 'static>(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        weight: u32,
        answer: impl FnOnce(Arc<Self>) -> F,
    ) {
        let permit = Arc::clone(&self.under_way).acquire_many_owned(weight).await;
        let Ok(permit) = permit else { return };
        let (answer, link) = (answer(Arc::clone(self)), Arc::clone(self));
        tasks.spawn(async move {
            let said = answer.await;
            link.say(&said).await;
            drop(permit);
        });
    }

    async fn read(
        self: Arc<Self>,
        (id, within_ms): (u64, u64),
        reads: Vec<KvRead>,
        consistency: Consistency,
    ) -> Said {
        let request = Request::KvRead(reads, consistency);
        Said::Found(
            id,
            match self.api.ask_door(request, bounded(within_ms)).await {
                Ok(Reply::KvFound(found, stale)) => Ok((found, stale)),
                other => Err(refusal_of(other)),
            },
        )
    }

    async fn keep(self: Arc<Self>, (id, within_ms): (u64, u64), lease: LeaseId) -> Said {
        let request = Request::KvKeep(lease);
        Said::Kept(
            id,
            match self.api.ask_door(request, bounded(within_ms)).await {
                Ok(Reply::Renewed(term_ms)) => Ok(term_ms),
                other => Err(refusal_of(other)),
            },
        )
    }

    async fn submit(self: Arc<Self>, (id, within_ms): (u64, u64), specs: Vec<TaskSpec>) -> Said {
        let submission = |mut spec: TaskSpec| {
            if spec.trace == TraceId::default() {
                spec.trace = self.trace;
            }
            Submission { spec, nonce: self.api.fresh.nonce() }
        };
        let submissions = specs.into_iter().map(submission).collect();
        let request = Request::Submit(submissions);
        Said::Submitted(
            id,
            match self.api.ask_door(request, bounded(within_ms)).await {
                Ok(Reply::Submitted(each)) => Ok(each),
                other => Err(refusal_of(other)),
            },
        )
    }

    async fn watch(self: Arc<Self>, id: u64, watch: KvWatch) {
        let mut source = self.api.door.kv_watch(watch);
        while let Some(changes) = source.next().await {
            self.say(&Said::Changed(id, changes)).await;
        }
        let stopped = Refusal::Unavailable("this node is stopping".to_owned());
        self.say(&Said::Changed(id, Err(stopped))).await;
    }

    async fn say(&self, said: &Said) {
        self.outbox.put(|out| put(out, said)).await;
    }

    fn bound(&self) -> MutexGuard<'_, BTreeSet<(LeaseId, String)>> {
        self.bound.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Revokes the leases bound to this stream.
    async fn revoke_bound(&self) {
        let bound = std::mem::take(&mut *self.bound());
        let mut groups: BTreeMap<Option<GroupId>, Vec<KvRequest>> = BTreeMap::new();
        for (lease, namespace) in bound {
            let acts = vec![Act::Revoke(lease)];
            // Revoking is idempotent, so it needs no request id.
            let request = KvRequest { namespace, nonce: None, acts };
            let group = request.group(self.api.door.layout());
            groups.entry(group).or_default().push(request);
        }
        let together = groups.values().flat_map(|requests| requests.chunks(REVOKED_TOGETHER));
        for requests in together {
            let asked = self.api.ask_door(Request::Kv(requests.to_vec()), REVOKE_WITHIN_MS).await;
            if let Err(why) = asked {
                tracing::info!(%why, "cannot revoke a closed stream's leases; they will expire");
            }
        }
    }
}

/// Upper bound on the reply size: an error may quote a key, and a get may return a maximal value.
fn answer_bytes(request: &KvRequest) -> usize {
    request.acts.len() * KEY_BYTES_MAX + request.gets() * KV_VALUE_BYTES_MAX
}

/// Upper bound on the reply size of a read frame. Other frames have short replies and count as 0.
fn found_bytes(asked: &Asked) -> usize {
    let Asked::Read { reads, .. } = asked else { return 0 };
    let found = |read: &KvRead| match read {
        KvRead::Get { .. } | KvRead::Lease(_) | KvRead::Seat { .. } => KV_VALUE_BYTES_MAX,
        KvRead::Range { .. } | KvRead::Leases { .. } | KvRead::Seats { .. } => FRAME_BYTES_MAX / 4,
    };
    reads.iter().map(found).sum::<usize>().min(FRAME_BYTES_MAX)
}

/// The number of permits for a frame of this size.
fn weight(bytes: usize) -> u32 {
    u32::try_from(1 + bytes / UNDER_WAY_BYTES)
        .map_or(UNDER_WAY_MAX, |weight| weight.min(UNDER_WAY_MAX))
}

fn bounded(within_ms: u64) -> u64 {
    within_ms.clamp(1, DEADLINE_MS_MAX)
}

fn put(out: &mut BytesMut, said: &Said) {
    let Err(error) = put_frame(out, said) else { return };
    // A single reply is far smaller than a frame, but a batch of replies may not be.
    tracing::debug!(%error, "reply exceeds the frame limit");
    let wide = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let got = match error {
        LinkError::TooLong { got } => wide(got),
        LinkError::Garbled(_) => unreachable!("encoding never reports a decode error"),
    };
    let what = "the combined reply".to_owned();
    let refusal = Refusal::TooLarge { what, got, limit: wide(FRAME_BYTES_MAX) };
    let short = match said {
        Said::Kv(id, _) => Said::Kv(*id, Err(refusal)),
        Said::Found(id, _) => Said::Found(*id, Err(refusal)),
        Said::Kept(id, _) => Said::Kept(*id, Err(refusal)),
        Said::Submitted(id, _) => Said::Submitted(*id, Err(refusal)),
        Said::Changed(id, _) => Said::Changed(*id, Err(refusal)),
    };
    if let Err(error) = put_frame(out, &short) {
        unreachable!("an error reply fits in a frame: {error}");
    }
}

fn refusal_of(result: Result<Reply, Refusal>) -> Refusal {
    match result {
        Ok(reply) => {
            tracing::error!(?reply, "unexpected reply type from the node");
            Refusal::Unavailable("unexpected reply type from the node".to_owned())
        }
        Err(refusal) => refusal,
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::kv::{KvFound, KvRecord, Op, Revision};

    use super::*;

    #[test]
    fn what_goes_together_has_answers_that_go_together() {
        let request = |op: Op, count| {
            let acts = vec![Act::Op(op); count];
            KvRequest { namespace: "default".to_owned(), nonce: None, acts }
        };
        let get = Op::Get { key: "app/a".to_owned() };
        assert!(answer_bytes(&request(get, 16)) > TOGETHER_BYTES, "gets may return large values");
        let delete = Op::Delete { key: "app/a".to_owned(), expect: None };
        assert!(answer_bytes(&request(delete, 128)) < TOGETHER_BYTES / 4, "writes batch well");
    }

    #[test]
    fn an_answer_that_fits_no_frame_is_a_refusal() {
        let value = quorate_types::kv::Value(vec![7; FRAME_BYTES_MAX / 4].into());
        let at = Revision::default();
        let record =
            KvRecord { key: "a".into(), value, created: at, modified: at, version: 1, lease: None };
        let found = vec![Ok(KvFound::Get(Some(record), at)); 4];
        let mut out = BytesMut::new();
        put(&mut out, &Said::Found(7, Ok((found, false))));
        let frame = take_frame(&mut out).expect("short").expect("whole");
        let said: Said = read_frame(&frame).expect("ours");
        let Said::Found(7, Err(Refusal::TooLarge { got, .. })) = said else { panic!("{said:?}") };
        assert!(got > 4 << 20 && out.is_empty(), "{got}");
    }
}
