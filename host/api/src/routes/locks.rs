//! `/v1/locks` and `/v1/elections`: one lease holds a lock while others queue in order. A waiter
//! watches from a revision before its acquire, so it misses no handover. A waiter that times out or
//! disconnects is withdrawn from the queue.

use std::pin::pin;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use quorate_types::Refusal;
use quorate_types::http::{Acquire, DEADLINE_MS_MAX, Proclaim, SeatGot};
use quorate_types::kv::{
    Act, Done, KvFound, KvRead, KvWatch, LeaseId, Revision, SeatAct, SeatInfo, SeatKind, SeatStand,
    Subject, Value, What,
};
use quorate_types::service::Consistency;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::changes;
use crate::failure::{Answer, Failure};
use crate::kv::{act, key_of, limit, namespace, read};
use crate::params::{Named, Params};
use crate::state::{Api, Asked, Shared};
use crate::tasks::json_body;

/// Interval at which a waiter repeats its acquire, because another request with the same lease may
/// have withdrawn it. Each repeat costs a log entry.
const ASK_AGAIN: Duration = Duration::from_secs(10);

/// Selects locks or elections for a generic route.
pub(crate) trait Kind {
    const KIND: SeatKind;
}

/// `/v1/locks`
pub(crate) enum Lock {}

impl Kind for Lock {
    const KIND: SeatKind = SeatKind::Lock;
}

/// `/v1/elections`
pub(crate) enum Election {}

impl Kind for Election {
    const KIND: SeatKind = SeatKind::Election;
}

/// `GET`: lists the locks or elections of a namespace.
pub(crate) async fn list<K: Kind>(
    State(api): State<Shared>,
    asked: Asked,
    params: Params,
) -> Answer {
    let params = params.only(&["namespace", "limit", "cursor"])?;
    let question = KvRead::Seats {
        namespace: namespace(&params)?,
        kind: K::KIND,
        cursor: params.one("cursor")?,
        limit: limit(&params)?,
    };
    let (found, _stale) = read(&api, asked, question, Consistency::Linearizable).await?;
    let KvFound::Seats(page) = found else { return Err(Failure::unexpected("Seats")) };
    Ok(Json(page).into_response())
}

async fn look(
    api: &Api,
    asked: Asked,
    namespace: String,
    kind: SeatKind,
    name: String,
) -> Result<(SeatInfo, Revision), Failure> {
    let question = KvRead::Seat { namespace, kind, name };
    let (found, _stale) = read(api, asked, question, Consistency::Linearizable).await?;
    let KvFound::Seat(seat, as_of) = found else { return Err(Failure::unexpected("Seat")) };
    Ok((seat, as_of))
}

/// `GET`: shows or watches one lock or election.
pub(crate) async fn show<K: Kind>(
    State(api): State<Shared>,
    Named(name): Named<String>,
    asked: Asked,
    params: Params,
    headers: HeaderMap,
) -> Answer {
    let params = params.only(&["namespace", "watch", "after"])?;
    let namespace = namespace(&params)?;
    if params.one::<bool>("watch")?.unwrap_or(false) {
        let after = changes::after(&headers, &params)?;
        let subject = Subject::Seat(K::KIND, name);
        return changes::stream(&api, KvWatch { namespace, subject, after }).await;
    }
    let (seat, as_of) = look(&api, asked, namespace, K::KIND, name).await?;
    Ok(Json(SeatGot { seat, as_of }).into_response())
}

/// A lease's claim on a lock or election.
struct Claim {
    namespace: String,
    kind: SeatKind,
    name: String,
    lease: LeaseId,
}

impl Claim {
    async fn act(
        &self,
        api: &Api,
        asked: Asked,
        key: Option<&str>,
        act_on: SeatAct,
    ) -> Result<SeatStand, Failure> {
        let (kind, name, lease) = (self.kind, self.name.clone(), self.lease);
        let seat = Act::Seat { kind, name, lease, act: act_on };
        let Done::Seat(stand) = act(api, asked, self.namespace.clone(), key, seat).await? else {
            return Err(Failure::unexpected("Seat"));
        };
        Ok(stand)
    }

    /// Queues for the lock until the lease holds it, the wait ends, or the client disconnects.
    async fn sit(
        &self,
        api: &Api,
        asked: Asked,
        (value, after, wait): (Value, Revision, Duration),
        asker: &mut Asker,
    ) -> Result<SeatStand, Failure> {
        let mut held = pin!(self.held(api, after));
        let mut closing = api.closing();
        let until = Instant::now() + wait;
        loop {
            // No idempotency key: a cached reply could describe a queue entry that was withdrawn,
            // and the lease would wait in vain.
            let acquire = SeatAct::Acquire { value: value.clone() };
            let stand = self.act(api, asked, None, acquire).await?;
            let again = until.min(Instant::now() + ASK_AGAIN);
            if !matches!(stand, SeatStand::Waits { .. }) {
                return Ok(stand);
            }
            tokio::select! {
                held = &mut held => return held,
                () = closing.wait() => return Ok(stand),
                () = asker.closed() => return Ok(stand),
                () = tokio::time::sleep_until(again) => {
                    if again == until {
                        return Ok(stand);
                    }
                }
            }
        }
    }

    /// Returns when the lock is handed to the lease.
    async fn held(&self, api: &Api, after: Revision) -> Result<SeatStand, Failure> {
        let subject = Subject::Seat(self.kind, self.name.clone());
        let (namespace, after) = (self.namespace.clone(), Some(after));
        let mut source = api.door.kv_watch(KvWatch { namespace, subject, after });
        while let Some(changes) = source.next().await {
            for change in changes?.changes {
                if let What::Seat { holder: Some(holder), .. } = change.what
                    && holder.lease == self.lease
                {
                    let (token, revision) = (holder.token, holder.revision);
                    return Ok(SeatStand::Holds { token, revision });
                }
            }
        }
        Err(stopping())
    }

    /// Waits for the lock and replies. Withdraws on failure, or the lease could later acquire the
    /// lock without anyone knowing.
    async fn serve(
        self,
        api: Shared,
        asked: Asked,
        how: (Value, Revision, Duration),
        mut asker: Asker,
    ) {
        let withdraw = || self.act(&api, asked, None, SeatAct::Withdraw);
        let mut sat = self.sit(&api, asked, how, &mut asker).await;
        if let Ok(waits @ SeatStand::Waits { .. }) = sat {
            // Withdraw keeps a lock acquired meanwhile: another request may have been told of it.
            sat = withdraw().await.map(|now| if now == SeatStand::Gone { waits } else { now });
        }
        let is_unknown = sat.is_err();
        // An error means that the client has disconnected.
        asker.send(sat).ok();
        if is_unknown {
            withdraw().await.ok();
        }
    }
}

/// The reply channel. Closes when the client disconnects and its route future is dropped.
type Asker = oneshot::Sender<Result<SeatStand, Failure>>;

fn stopping() -> Failure {
    Refusal::Unavailable("this node is stopping".to_owned()).into()
}

/// `POST`: acquires a lock, or campaigns in an election.
pub(crate) async fn acquire<K: Kind>(
    State(api): State<Shared>,
    Named(name): Named<String>,
    asked: Asked,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let params = params.only(&["namespace"])?;
    let Acquire { lease, wait_ms, value } = json_body(&api, &headers, body).await?;
    let kind = K::KIND;
    let claim = Claim { namespace: namespace(&params)?, kind, name, lease };
    let (namespace, name) = (claim.namespace.clone(), claim.name.clone());
    let (_seat, as_of) = look(&api, asked, namespace, kind, name).await?;
    let wait = Duration::from_millis(wait_ms.min(DEADLINE_MS_MAX));
    let (asker, answer) = oneshot::channel();
    let what = format!("{kind} `{}` is held", claim.name);
    // Spawned, because a disconnect cancels this future and would leave the queue entry behind.
    tokio::spawn(claim.serve(api, asked, (value, as_of, wait), asker));
    match answer.await.map_err(|_lost| stopping())?? {
        SeatStand::Waits { before } => {
            let what = format!("{what}; {before} were ahead in the queue");
            Err(Refusal::Timeout(what).into())
        }
        stand @ (SeatStand::Holds { .. } | SeatStand::Gone) => Ok(Json(stand).into_response()),
    }
}

/// `DELETE`: releases the lock, or leaves its queue.
pub(crate) async fn leave<K: Kind>(
    State(api): State<Shared>,
    Named(name): Named<String>,
    asked: Asked,
    params: Params,
) -> Answer {
    let params = params.only(&["namespace", "lease"])?;
    let lease = params.one("lease")?.ok_or_else(|| {
        Failure::invalid("whose hold is to end?", "pass ?lease= with the id from POST /v1/leases")
    })?;
    let claim = Claim { namespace: namespace(&params)?, kind: K::KIND, name, lease };
    claim.act(&api, asked, None, SeatAct::Release).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `PUT /v1/elections/{name}`
pub(crate) async fn proclaim(
    State(api): State<Shared>,
    Named(name): Named<String>,
    asked: Asked,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let params = params.only(&["namespace"])?;
    let Proclaim { lease, value } = json_body(&api, &headers, body).await?;
    let claim = Claim { namespace: namespace(&params)?, kind: SeatKind::Election, name, lease };
    let key = key_of(&headers)?;
    let stand = claim.act(&api, asked, key, SeatAct::Proclaim { value }).await?;
    Ok(Json(stand).into_response())
}
