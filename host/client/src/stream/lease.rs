//! What is held while somebody lives: a lease with signs of life, a lock, a
//! leadership. Each is given up when it is dropped, and when the connection ends.

use std::time::Duration;

use quorate_types::kv::{
    Holder, KvWatch, LeaseId, Revision, SeatAct, SeatInfo, SeatKind, SeatStand, Subject, Value,
    What,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::{Refusal, Token};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{KvStream, Link};
use crate::error::ClientError;

/// Signs of life within one term.
const SIGNS: u32 = 3;

/// How long what is held outlives its holder's silence, and whether its connection's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    ttl: Duration,
    bound: bool,
    wait: Option<Duration>,
}

impl Hold {
    /// For so long after the last sign of life, over however many connections: a planned restart of
    /// a node does not end it. Nor does the end of the holder, which others then wait out.
    pub const fn beyond_connection(ttl: Duration) -> Self {
        Self { ttl, bound: false, wait: None }
    }

    /// Who waits for a lock or to lead gives up after so long.
    #[must_use]
    pub const fn within(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }
}

/// Until the connection ends, or for so long in silence.
impl From<Duration> for Hold {
    fn from(ttl: Duration) -> Self {
        Self { ttl, bound: true, wait: None }
    }
}

/// A lease that lives as long as this does, and its connection, if it is bound to it.
#[derive(Debug)]
pub struct LinkLease {
    link: Link,
    namespace: String,
    lease: LeaseId,
    lost: watch::Receiver<bool>,
    keeping: JoinHandle<()>,
}

impl Link {
    /// A lease for what is under the first segment of `name`, kept alive. A [`Duration`] is its term,
    /// and binds it to the stream.
    ///
    /// # Errors
    /// As [`Link::act`].
    pub async fn lease(
        &self,
        namespace: &str,
        name: &str,
        hold: impl Into<Hold>,
    ) -> Result<LinkLease, ClientError> {
        let Hold { ttl, bound, wait: _for_a_seat } = hold.into();
        let since = Instant::now();
        let lease = self.grant(namespace, name, ttl).await?.lease;
        // Looked at before the lease is bound: whichever connection it is bound to ends later.
        let mut broken = self.0.broken.clone();
        broken.mark_unchanged();
        if bound {
            self.bind(namespace, lease).await;
        }
        let (tell, lost) = watch::channel(false);
        let (link, of) = (self.clone(), namespace.to_owned());
        let keeping = tokio::spawn(async move {
            tokio::select! {
                () = link.keep_alive(lease, ttl, since) => {}
                // Its node revokes it. To ask how it stands is not enough: a sign of life may
                // overtake that.
                _broken_or_gone = broken.changed(), if bound => {}
                () = tell.closed() => {}
            }
            tell.send_replace(true);
            // Its node may be cut off and not know, or the lease was dropped. Where there is no
            // answer either, its term ends it.
            link.revoke(&of, lease).await.ok();
        });
        Ok(LinkLease { link: self.clone(), namespace: namespace.to_owned(), lease, lost, keeping })
    }

    /// Returns when the lease has ended, or its term is nearly over without a sign of life that was
    /// answered: whoever holds it needs a moment to stop before the next one begins. The last sign was
    /// sent at `since`, or the lease asked for.
    async fn keep_alive(&self, lease: LeaseId, ttl: Duration, mut since: Instant) {
        let sure = ttl - ttl / 10;
        let sign = || async {
            tokio::time::sleep(ttl / SIGNS).await;
            loop {
                let sent = Instant::now();
                // So soon that there is time for another node.
                match self.keep_within(ttl / SIGNS, lease).await {
                    Ok(_term) => return Some(sent),
                    Err(ClientError::Refused(problem)) if problem.status == 404 => return None,
                    // It lives on, for what is left of its term.
                    Err(_later) => tokio::time::sleep(ttl / SIGNS / 10).await,
                }
            }
        };
        while let Ok(Some(sent)) = tokio::time::timeout_at(since + sure, sign()).await {
            since = sent;
        }
    }

    /// Waits in order for a lock, and holds it until the guard is released or lost. Where the
    /// connection breaks meanwhile it waits anew, at the end of the queue.
    ///
    /// # Errors
    /// As [`Link::act`].
    pub async fn lock(
        &self,
        namespace: &str,
        name: &str,
        hold: impl Into<Hold>,
    ) -> Result<LockGuard, ClientError> {
        self.sit(namespace, SeatKind::Lock, name, hold.into(), Value::default()).await
    }

    /// Campaigns in an election, and leads from the moment this returns.
    ///
    /// # Errors
    /// As [`Link::act`].
    pub async fn campaign(
        &self,
        namespace: &str,
        name: &str,
        hold: impl Into<Hold>,
        value: Value,
    ) -> Result<Campaign, ClientError> {
        self.sit(namespace, SeatKind::Election, name, hold.into(), value).await.map(Campaign)
    }

    async fn sit(
        &self,
        namespace: &str,
        kind: SeatKind,
        name: &str,
        hold: Hold,
        value: Value,
    ) -> Result<LockGuard, ClientError> {
        let until = hold.wait.map(|wait| Instant::now() + wait);
        loop {
            let lease = self.lease(namespace, name, hold).await?;
            let token = tokio::select! {
                biased;
                // Its place in the queue went with it.
                () = lease.lost() => continue,
                () = late(until) => {
                    // Or it would be handed to somebody who is gone.
                    lease.revoke().await?;
                    let (seat, _as_of) = self.seat(namespace, kind, name).await?;
                    let holder = seat.holder.map_or("another".to_owned(), |it| it.lease.to_string());
                    let what = format!("{kind} `{name}` was not free in time; {holder} holds it");
                    return Err(Problem::from(Refusal::Conflict(what)).into());
                }
                token = self.seated(namespace, (kind, name), lease.lease, value.clone()) => token,
            };
            let token = match token {
                // The node may say so first.
                Err(error) if error.kind() == Some(ProblemKind::NotFound) => continue,
                token => token?,
            };
            return Ok(LockGuard { lease, kind, name: name.to_owned(), token });
        }
    }

    /// Returns when the lease holds the seat.
    async fn seated(
        &self,
        namespace: &str,
        (kind, name): (SeatKind, &str),
        lease: LeaseId,
        value: Value,
    ) -> Result<Token, ClientError> {
        let subject = Subject::Seat(kind, name.to_owned());
        // Watched from before it is asked for, so that no hand-over is missed.
        let (_seat, as_of) = self.seat(namespace, kind, name).await?;
        let watch = KvWatch { namespace: namespace.to_owned(), subject, after: Some(as_of) };
        let mut changes = self.watch(watch).await?;
        let act = SeatAct::Acquire { value };
        if let SeatStand::Holds { token, .. } =
            self.on_seat(namespace, kind, name, lease, act).await?
        {
            return Ok(token);
        }
        while let Some(change) = changes.next().await {
            if let What::Seat { holder: Some(holder), .. } = change?.what
                && holder.lease == lease
            {
                return Ok(holder.token);
            }
        }
        Err(self.silent())
    }

    /// The holder of a lock or an election now, and each that follows.
    ///
    /// # Errors
    /// As [`Link::get`].
    pub async fn observe(
        &self,
        namespace: &str,
        kind: SeatKind,
        name: &str,
    ) -> Result<Observed, ClientError> {
        let (seat, as_of) = self.seat(namespace, kind, name).await?;
        let subject = Subject::Seat(kind, name.to_owned());
        let watch = KvWatch { namespace: namespace.to_owned(), subject, after: Some(as_of) };
        let changes = self.watch(watch).await?;
        Ok(Observed { first: Some((seat, as_of)), changes })
    }
}

async fn late(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until).await,
        None => std::future::pending().await,
    }
}

impl LinkLease {
    /// Which.
    pub const fn id(&self) -> LeaseId {
        self.lease
    }

    /// Returns when the lease is known to have ended, or may have.
    pub async fn lost(&self) {
        let mut lost = self.lost.clone();
        // An error means that nobody keeps it alive any more, which is the same.
        let _lost_or_gone = lost.wait_for(|lost| *lost).await;
    }

    /// Ends it.
    ///
    /// # Errors
    /// When there is no answer in time; then its term ends it.
    pub async fn revoke(self) -> Result<(), ClientError> {
        // Until there is an answer a drop still has it ended.
        self.link.revoke(&self.namespace, self.lease).await?;
        self.keeping.abort();
        Ok(())
    }
}

/// A lock that is held.
#[derive(Debug)]
pub struct LockGuard {
    lease: LinkLease,
    kind: SeatKind,
    name: String,
    token: Token,
}

impl LockGuard {
    /// Greater than that of every holder before: whoever is asked under a smaller one refuses.
    pub const fn token(&self) -> Token {
        self.token
    }

    /// Its lease.
    pub const fn lease(&self) -> &LinkLease {
        &self.lease
    }

    /// Gives it up.
    ///
    /// # Errors
    /// When there is no answer in time; then its term ends it.
    pub async fn release(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }
}

/// A leadership.
#[derive(Debug)]
pub struct Campaign(LockGuard);

impl Campaign {
    /// Greater than that of every leader before.
    pub const fn token(&self) -> Token {
        self.0.token()
    }

    /// Its lease.
    pub const fn lease(&self) -> &LinkLease {
        self.0.lease()
    }

    /// Shows another value.
    ///
    /// # Errors
    /// When it leads no more (`Conflict`), or there is no answer in time.
    pub async fn proclaim(&self, value: Value) -> Result<(), ClientError> {
        let LockGuard { lease, kind, name, .. } = &self.0;
        let act = SeatAct::Proclaim { value };
        lease.link.on_seat(&lease.namespace, *kind, name, lease.lease, act).await.map(|_stand| ())
    }

    /// Leads no more.
    ///
    /// # Errors
    /// When there is no answer in time; then its term ends it.
    pub async fn resign(self) -> Result<(), ClientError> {
        self.0.release().await
    }
}

/// Holders, one after the other.
#[derive(Debug)]
pub struct Observed {
    first: Option<(SeatInfo, Revision)>,
    changes: KvStream,
}

impl Observed {
    /// The holder from this revision on, if there is one; the first is the present.
    pub async fn next(&mut self) -> Option<Result<(Revision, Option<Holder>), ClientError>> {
        if let Some((seat, as_of)) = self.first.take() {
            return Some(Ok((as_of, seat.holder)));
        }
        loop {
            match self.changes.next().await? {
                Ok(change) => {
                    if let What::Seat { holder, .. } = change.what {
                        return Some(Ok((change.revision, holder)));
                    }
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
