//! The part of the target `jwt` that fuzzes the tickets of sessions. An input is tried as a
//! ticket's text, as its signed bytes, and as claims to sign.

use std::sync::LazyLock;

use quorate_signing::council::Signer;
use quorate_signing::ticket::{TicketError, sign, verify};
use quorate_types::session::SessionId;
use quorate_types::ticket::{SessionTicket, TicketClaims, TicketIssuer, TicketVerb};
use quorate_types::{Digest, NodeId, Time, cbor};

use crate::corpus;

static SERVER: LazyLock<Signer> = LazyLock::new(|| Signer::from_seed([1; 32]));
static STRANGER: LazyLock<Signer> = LazyLock::new(|| Signer::from_seed([2; 32]));

/// The only tickets of the server that the fuzzer gets to see.
static ISSUED: LazyLock<[(String, TicketClaims); 3]> = LazyLock::new(|| {
    let hash = Digest::of(b"issuer");
    let issuers = [TicketIssuer::Admin(hash), TicketIssuer::Token(hash), TicketIssuer::Jwt(hash)];
    issuers.map(|issuer| {
        let claims = TicketClaims {
            session: SessionId::new("team", "chat", "customer"),
            allow: [TicketVerb::Events, TicketVerb::Send].into(),
            signals: ["approve".to_owned()].into(),
            stops_any_turn: false,
            expires: Time(1),
            issuer,
        };
        (sign(&claims, NodeId(1), &SERVER).token, claims)
    })
});

pub fn seed() {
    for (token, claims) in ISSUED.iter() {
        corpus::seed(token.as_bytes());
        corpus::seed(&SessionTicket::decode(token).expect("a ticket"));
        corpus::seed(&cbor::encode(claims));
    }
}

/// Every server has the same key, so only the signature protects the server's id.
fn claims_of(token: &str) -> Result<TicketClaims, TicketError> {
    verify(token, |_server| Some(Digest(SERVER.key().0)))
}

fn check_token(token: &str) {
    let issued = ISSUED.iter().find(|(issued, _claims)| issued == token);
    let expected = issued.map(|(_token, claims)| claims);
    assert_eq!(claims_of(token).ok().as_ref(), expected);
}

pub fn check(bytes: &[u8]) {
    check_token(&String::from_utf8_lossy(bytes));
    check_token(&SessionTicket::encode(bytes, Time(1)).token);

    let Ok(claims) = cbor::decode::<TicketClaims>(bytes, bytes.len()) else { return };
    let foreign = sign(&claims, NodeId(1), &STRANGER);
    assert_eq!(claims_of(&foreign.token), Err(TicketError::Forged));

    let own = sign(&claims, NodeId(1), &SERVER);
    assert_eq!(claims_of(&own.token), Ok(claims));
}
