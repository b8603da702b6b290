//! Keeps two turns of one session from running on a worker at once. A cancelled turn would
//! otherwise go on until its next renewal.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_types::Token;
use quorate_types::session::SessionId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::slots::STOP_GRACE;

/// A later turn waits until every copy of this has been dropped.
pub(super) type Presence = watch::Receiver<()>;

struct Running {
    token: Token,
    cancel: watch::Sender<()>,
}

/// The running turn of each session.
#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<SessionId, Running>>);

/// An attempt's entry in [`Turns`].
pub(super) struct Claim<'a> {
    turns: &'a Turns,
    session: &'a SessionId,
    token: Token,
    pub(super) presence: Presence,
}

impl Turns {
    /// Cancels the session's earlier attempt, and gives its function a moment to stop.
    pub(super) async fn claim<'a>(
        &'a self,
        session: Option<&'a SessionId>,
        token: Token,
    ) -> Option<Claim<'a>> {
        let session = session?;
        let (cancel, presence) = watch::channel(());
        let earlier = {
            let mut running = self.lock();
            // A node that lags may deliver an ended lease, which must not cancel the current one.
            if running.get(session).is_some_and(|other| other.token > token) {
                return None;
            }
            running.insert(session.clone(), Running { token, cancel })
        };

        let claim = Claim { turns: self, session, token, presence };
        if let Some(Running { cancel, .. }) = earlier {
            cancel.send_replace(());
            timeout(STOP_GRACE, cancel.closed()).await.ok();
        }
        Some(claim)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SessionId, Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns once the session has a later lease, which proves that the claim's own has ended.
pub(super) async fn superseded(claim: Option<Claim<'_>>) {
    let Some(mut claim) = claim else { return pending().await };
    claim.presence.changed().await.ok();
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut running = self.turns.lock();
        if running.get(self.session).is_some_and(|turn| turn.token == self.token) {
            running.remove(self.session);
        }
    }
}
