//! Spreads the revocation of tokens to nodes that reach no server.
//!
//! After a revocation, each server signs the list of the remaining tokens and sends it to its peers.
//! Every node keeps the newest list and tells its peers so. A peer that has not said the same after
//! a second gets the list from that node, so the list crosses any chain of connections, and a
//! healthy cluster sends each node only the servers' copies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_signing::revocation::SignedRevocation;
use quorate_types::access::ValidTokens;
use quorate_types::{Index, NodeId, Time};

use crate::context::Ctx;
use crate::frame::{ControlFrame, RevocationFrame};

const RESEND_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    /// The newest list, and its tokens as they are shared with the API.
    newest: Option<(SignedRevocation, Arc<ValidTokens>)>,
    /// The revocation whose list each connected peer holds.
    held: BTreeMap<NodeId, Index>,
    /// Set while a peer may lack the newest list.
    resend_at: Option<Time>,
}

impl Revocations {
    pub(crate) fn valid_tokens(&self) -> Option<&Arc<ValidTokens>> {
        self.newest.as_ref().map(|(_signed, tokens)| tokens)
    }

    fn index(&self) -> Option<Index> {
        self.valid_tokens().map(|tokens| tokens.revoked_at)
    }

    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.resend_at
    }

    pub(super) fn on_peer_up(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        if self.newest.is_some() {
            self.announce(cx, peer);
            self.resend_at.get_or_insert(cx.now.mono + RESEND_INTERVAL);
        }
    }

    pub(super) fn on_peer_gone(&mut self, peer: NodeId) {
        self.held.remove(&peer);
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        let system = cx.view.system();
        if !cx.is_worker()
            && system.last_revocation() > self.index()
            && let Some(tokens) = system.valid_tokens()
        {
            self.adopt(cx, SignedRevocation::new(tokens, cx.config.node, &cx.config.signer));
            self.resend_at = Some(cx.now.mono);
        }
        let is_due = self.resend_at.take_if(|at| *at <= cx.now.mono).is_some();
        let Some((signed, _tokens)) = self.newest.as_ref().filter(|_newest| is_due) else { return };
        let is_behind = |peer: &&NodeId| self.held.get(peer).copied() < self.index();
        let behind: Vec<NodeId> = cx.state.connected.iter().filter(is_behind).copied().collect();
        self.resend_at = (!behind.is_empty()).then_some(cx.now.mono + RESEND_INTERVAL);
        let frame = ControlFrame::Revocation(RevocationFrame::List(Box::new(signed.clone())));
        behind.into_iter().for_each(|peer| cx.send_control(peer, &frame));
    }

    pub(crate) fn on_frame(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: RevocationFrame) {
        match frame {
            RevocationFrame::Have(index) => _ = self.held.insert(from, index),
            RevocationFrame::List(signed) => {
                self.held.insert(from, signed.tokens.revoked_at);
                if Some(signed.tokens.revoked_at) <= self.index() {
                    self.announce(cx, from);
                } else if is_from_a_server(cx, &signed) {
                    self.adopt(cx, *signed);
                }
            }
        }
    }

    fn adopt(&mut self, cx: &mut Ctx<'_>, signed: SignedRevocation) {
        let tokens = Arc::new(signed.tokens.clone());
        self.newest = Some((signed, tokens));
        self.resend_at.get_or_insert(cx.now.mono + RESEND_INTERVAL);
        cx.state.connected.iter().for_each(|peer| self.announce(cx, *peer));
    }

    fn announce(&self, cx: &mut Ctx<'_>, peer: NodeId) {
        if let Some(index) = self.index() {
            cx.send_control(peer, &ControlFrame::Revocation(RevocationFrame::Have(index)));
        }
    }
}

/// Whether a server in this node's member list has signed the list.
fn is_from_a_server(cx: &Ctx<'_>, signed: &SignedRevocation) -> bool {
    cx.view.member_list().server_key(signed.server).is_some_and(|key| signed.is_signed_by(&key))
}
