//! Encodes and sends outgoing messages whose log records are durable.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_bft::Message;
use quorate_signing::council::VoteKey;
use quorate_types::{Lane, Network, NodeId, cbor};

use super::EventLoop;
use crate::peer_auth::lane_of;

impl<RT: AsyncRuntime, W: Network> EventLoop<RT, W> {
    /// Sends `message` to the holder of the key `to`, after any injected tampering.
    pub(super) fn send_message(&mut self, to: VoteKey, message: Message) {
        match self.tampered(to, &message) {
            Some(tampered) => {
                tampered.into_iter().for_each(|message| self.send_encoded(to, message))
            }
            None => self.send_encoded(to, message),
        }
    }

    /// The tampered messages, if this node is Byzantine and both sides are validators.
    fn tampered(&mut self, to: VoteKey, message: &Message) -> Option<Vec<Message>> {
        let tamperer = self.tamperer.as_mut()?;
        let members = self.replica.members();
        let (from, to) = (members.index_of(self.signer.key())?, members.index_of(to)?);
        Some(tamperer.tamper(members.council(), from, to, message.clone()))
    }

    fn send_encoded(&mut self, to: VoteKey, message: Message) {
        let lane = lane_of(&message);
        let body = match &self.last_sent {
            Some((before, body)) if *before == message => body.clone(),
            Some(_) | None => {
                let body = Bytes::from(cbor::encode(&message));
                self.last_sent = Some((message, body.clone()));
                body
            }
        };
        for (node, frame) in self.sessions.frames_for(to, lane, &body) {
            self.send(node, lane, frame);
        }
    }

    pub(super) fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        if let Err(error) = self.network.send(to, lane, frame) {
            tracing::debug!(%to, ?lane, %error, "cannot send a council frame");
        }
    }
}
