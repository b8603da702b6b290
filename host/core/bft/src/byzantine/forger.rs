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
        Message::CompactProposal { mut signed, digests, reconfiguration, polka } => {
            signed.signature.0[40] ^= 1;
            Message::CompactProposal { signed, digests, reconfiguration, polka }
        }
        Message::Decided(mut decision) => {
            decision.certificate.signatures.pop();
            Message::Decided(decision)
        }
        Message::Evidence(mut evidence) => {
            evidence.other.signature.0[7] ^= 1;
            Message::Evidence(evidence)
        }
        other @ (Message::Commands(_) | Message::Reconfigure(_) | Message::Status(_)) => other,
    }]
}
