//! Encodes and sends outgoing messages whose log records are durable.

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_bft::Message;
use quorate_proof::council::VoteKey;
use quorate_types::{Lane, NodeId, Wire, cbor};

use super::Turning;
use crate::lines::lane_of;

impl<RT: AsyncRuntime, W: Wire> Turning<RT, W> {
    /// Sends `message` to the holder of the key `to`, after any injected tampering.
    pub(super) fn say(&mut self, to: VoteKey, message: Message) {
        match self.lies(to, &message) {
            Some(lies) => lies.into_iter().for_each(|lie| self.speak(to, lie)),
            None => self.speak(to, message),
        }
    }

    /// The tampered messages, if this node is Byzantine and both sides are validators.
    fn lies(&mut self, to: VoteKey, message: &Message) -> Option<Vec<Message>> {
        let mouth = self.mouth.as_mut()?;
        let members = self.replica.members();
        let (seat, to) = (members.seat_of(self.signer.key())?, members.seat_of(to)?);
        Some(mouth.says(members.council(), seat, to, message.clone()))
    }

    fn speak(&mut self, to: VoteKey, message: Message) {
        let lane = lane_of(&message);
        let body = match &self.said {
            Some((before, body)) if *before == message => body.clone(),
            Some(_) | None => {
                let body = Bytes::from(cbor::encode(&message));
                self.said = Some((message, body.clone()));
                body
            }
        };
        for (node, frame) in self.lines.say(to, lane, &body) {
            self.send(node, lane, frame);
        }
    }

    pub(super) fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        if let Err(error) = self.wire.send(to, lane, frame) {
            tracing::debug!(%to, ?lane, %error, "cannot send a council frame");
        }
    }
}
