//! Sends proposals and decisions whose body does not match the signed digest.

use bytes::Bytes;
use quorate_signing::decision::Decision;

use crate::message::Message;

pub(super) fn tamper(message: Message) -> Vec<Message> {
    vec![match message {
        Message::Proposal { signed, polka, body: _ } => {
            Message::Proposal { signed, body: Bytes::from_static(b"something else"), polka }
        }
        Message::CompactProposal { signed, mut digests, reconfiguration, polka } => {
            digests.pop();
            Message::CompactProposal { signed, digests, reconfiguration, polka }
        }
        Message::Decided(decision) => {
            Message::Decided(Decision { body: Bytes::from_static(b"something else"), ..decision })
        }
        other @ (Message::Commands(_)
        | Message::Reconfigure(_)
        | Message::Vote(_)
        | Message::Status(_)
        | Message::Evidence(_)) => other,
    }]
}
