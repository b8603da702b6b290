//! Sends invalid signatures and incomplete certificates.

use crate::message::Message;

pub(super) fn tamper(message: Message) -> Vec<Message> {
    vec![match message {
        Message::Vote(mut signed) => {
            signed.signature.0[7] ^= 1;
            Message::Vote(signed)
        }
        Message::Proposal { mut signed, body, polka } => {
            signed.signature.0[40] ^= 1;
            Message::Proposal { signed, body, polka }
        }
        Message::Outline { mut signed, digests, amendment, polka } => {
            signed.signature.0[40] ^= 1;
            Message::Outline { signed, digests, amendment, polka }
        }
        Message::Decided(mut decision) => {
            decision.certificate.signatures.pop();
            Message::Decided(decision)
        }
        Message::Lie(mut evidence) => {
            evidence.other.signature.0[7] ^= 1;
            Message::Lie(evidence)
        }
        other @ (Message::Commands(_) | Message::Amend(_) | Message::Status(_)) => other,
    }]
}
