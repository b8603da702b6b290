//! Moves a session that carries calls or a worker's exchanges away from a draining node.
//!
//! No frame announces a drain, so the session asks over HTTP. Other requests need no early move,
//! because they are sent again when the node closes the connection.

use std::collections::BTreeSet;
use std::mem::take;

use quorate_types::kv::LeaseId;
use quorate_types::stream_protocol::ClientFrame;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::{Command, Exit, PendingRequest, SessionTask};
use crate::stream::quorum::found;
use crate::stream::work::is_work;

#[derive(Default)]
pub(super) struct Departure {
    /// The leases that would end with the connection, and so keep the session at its node.
    bound: BTreeSet<LeaseId>,
    /// Whether a call or an exchange was sent since the node was last asked.
    has_work: bool,
    search: Option<JoinHandle<Option<usize>>>,
    /// Whether the session has moved on, and this connection only awaits its last answers.
    is_retired: bool,
}

impl Departure {
    pub(super) fn on_frame(&mut self, frame: &ClientFrame) {
        self.has_work |= is_work(frame);
        if let ClientFrame::Bind { lease, .. } = frame {
            self.bound.insert(*lease);
        } else if let ClientFrame::Unbind { lease } = frame {
            self.bound.remove(lease);
        }
    }

    /// Waits for a node to move to. Cancellation safe.
    pub(super) async fn destination(&mut self) -> usize {
        loop {
            let node = found(&mut self.search).await;
            self.search = None;
            if let Some(node) = node
                && self.bound.is_empty()
            {
                return node;
            }
        }
    }
}

impl SessionTask {
    /// Serves one connection. If the session leaves it, its calls and exchanges finish there.
    pub(super) async fn serve_connection(
        &mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        session: &mpsc::WeakSender<Command>,
    ) -> Exit {
        let exit = self.serve(&mut stream).await;
        self.departure = Departure::default();
        if !matches!(exit, Exit::Leave(_)) {
            return exit;
        }

        let (keep_open, commands) = mpsc::channel(1);
        let mut retired = Self::new(self.client.clone(), commands, watch::channel(()).0);
        retired.departure.is_retired = true;
        retired.node = self.node;
        retired.pending = self.pending.extract_if(.., |_id, it| is_work(&it.frame)).collect();
        retired.backoff = take(&mut self.backoff);
        retired.out = take(&mut self.out);
        retired.read = take(&mut self.read);

        let session = session.clone();
        tokio::spawn(async move {
            retired.serve(stream).await;
            drop(keep_open);
            retired.return_requests(session).await;
        });
        exit
    }

    /// Gives the session the repeatable requests that a retired connection has left unanswered.
    async fn return_requests(mut self, session: mpsc::WeakSender<Command>) {
        self.fail_calls_in_doubt();
        let Some(session) = session.upgrade() else { return };
        for (id, PendingRequest { frame, reply, .. }) in self.pending {
            session.send(Command::Request { id, frame, reply }).await.ok();
        }
    }

    /// Runs at each heartbeat. Returns whether a retired connection has nothing left to wait for.
    pub(super) fn advance_departure(&mut self) -> bool {
        let departure = &mut self.departure;
        if departure.is_retired {
            return self.pending.values().all(|pending| pending.reply.is_closed());
        }

        let can_move = self.client.nodes().len() > 1 && departure.bound.is_empty();
        if can_move && departure.search.is_none() && take(&mut departure.has_work) {
            departure.search = Some(tokio::spawn(self.client.clone().find_replacement(self.node)));
        }
        false
    }
}
