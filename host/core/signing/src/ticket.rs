//! A server's signature over the claims of a session's ticket. Every node has the servers' public
//! keys, so any node can check a ticket, and a worker node cannot make one.
//!
//! The signed form is the signature (64 bytes), the server's id (8 bytes, big-endian), and the claims
//! in CBOR. The signature covers a label and all that follows it.

use quorate_types::ticket::{SessionTicket, TicketClaims};
use quorate_types::{Digest, NodeId, cbor};

use crate::council::{Signature, Signer, VoteKey};

const LABEL: &[u8] = b"quorate session ticket 1\n";

/// The reason for refusing a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The ticket is malformed, or its signature is wrong.
    #[error("it has been altered, or is from another cluster")]
    Forged,
    /// This node does not know the signer as a server.
    #[error("no server of this cluster has signed it")]
    UnknownServer,
}

/// Signs claims with the node key of `server`.
pub fn sign(claims: &TicketClaims, server: NodeId, signer: &Signer) -> SessionTicket {
    let content = [&server.0.to_be_bytes()[..], &cbor::encode(claims)].concat();
    let Signature(signature) = signer.sign(&[LABEL, &content].concat());
    SessionTicket::encode(&[&signature[..], &content].concat(), claims.expires)
}

/// Returns the claims of a ticket that a server has signed. The caller checks their expiry.
pub fn verify(
    token: &str,
    key_of_server: impl FnOnce(NodeId) -> Option<Digest>,
) -> Result<TicketClaims, TicketError> {
    let signed = SessionTicket::decode(token).ok_or(TicketError::Forged)?;
    let (signature, content) = signed.split_first_chunk().ok_or(TicketError::Forged)?;
    let (server, claims) = content.split_first_chunk().ok_or(TicketError::Forged)?;

    let server = NodeId(u64::from_be_bytes(*server));
    let key = key_of_server(server).ok_or(TicketError::UnknownServer)?;
    if !VoteKey(key.0).has_signed(&[LABEL, content].concat(), &Signature(*signature)) {
        return Err(TicketError::Forged);
    }
    cbor::decode(claims, claims.len()).map_err(|_malformed| TicketError::Forged)
}

#[cfg(test)]
mod tests {
    use quorate_types::Time;
    use quorate_types::session::SessionId;
    use quorate_types::ticket::{TicketIssuer, TicketVerb};

    use super::*;

    #[test]
    fn no_altered_or_truncated_ticket_is_accepted() {
        let [signer, other] = [7, 8].map(|seed| Signer::from_seed([seed; 32]));
        let claims = TicketClaims {
            session: SessionId::new("team", "chat", "a"),
            allow: [TicketVerb::Events].into(),
            signals: ["approve".to_owned()].into(),
            stops_any_turn: false,
            expires: Time(5),
            issuer: TicketIssuer::Token(Digest::of(b"token")),
        };
        let key = |_server| Some(Digest(signer.key().0));
        let ticket = sign(&claims, NodeId(1), &signer);
        assert_eq!(verify(&ticket.token, key), Ok(claims.clone()));
        assert!(!format!("{ticket:?}").contains(&ticket.token));

        assert_eq!(verify(&ticket.token, |_server| None), Err(TicketError::UnknownServer));
        assert_eq!(verify(&sign(&claims, NodeId(1), &other).token, key), Err(TicketError::Forged));

        let signed = SessionTicket::decode(&ticket.token).unwrap();
        for at in 0..signed.len() {
            let mut altered = signed.clone();
            altered[at] ^= 1;
            for bytes in [&altered[..], &signed[..at]] {
                let token = SessionTicket::encode(bytes, claims.expires).token;
                assert_eq!(verify(&token, key), Err(TicketError::Forged), "byte {at}");
            }
        }
    }
}
