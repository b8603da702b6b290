//! Tickets, with which a browser uses one session without a token of the cluster.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, check_size};
use crate::id::Digest;
use crate::session::SessionId;
use crate::time::Time;
use crate::workflow::ENTRY_NAME_BYTES_MAX;

/// The start of every ticket.
pub const TICKET_PREFIX: &str = "qtkt1-";
/// The longest lifetime of a ticket, which cannot be revoked by itself: a day.
pub const TICKET_TTL_MS_MAX: u64 = 24 * 3600 * 1000;
/// The lifetime of a ticket unless its request says otherwise: an hour.
pub const TICKET_TTL_MS_DEFAULT: u64 = 3600 * 1000;
/// The signals that one ticket can name. With these, it still fits a proxy's limit on headers.
const SIGNALS_MAX: usize = 16;

/// Something that a ticket lets its holder do.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum TicketVerb {
    /// Read the session's events.
    Events,
    /// Send messages.
    Send,
    /// Stop turns.
    Stop,
    /// With `events`, also read the messages of unfinished turns, from any sender.
    Queued,
}

/// The request of `POST /v1/sessions/{capability}/{name}/tickets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TicketRequest {
    /// The lifetime of the ticket, milliseconds. It ends earlier if the caller's token does.
    #[schemars(range(min = 1, max = TICKET_TTL_MS_MAX))]
    pub ttl_ms: u64,
    /// The things that the holder may do; only `events` if omitted.
    pub allow: BTreeSet<TicketVerb>,
    /// The names of the signals that the holder may send.
    #[schemars(length(max = SIGNALS_MAX))]
    pub signals: BTreeSet<String>,
}

impl Default for TicketRequest {
    fn default() -> Self {
        Self::new([TicketVerb::Events])
    }
}

impl TicketRequest {
    /// A request for a ticket of an hour, which allows no signals.
    pub fn new(allow: impl IntoIterator<Item = TicketVerb>) -> Self {
        let allow = allow.into_iter().collect();
        Self { ttl_ms: TICKET_TTL_MS_DEFAULT, allow, signals: BTreeSet::new() }
    }

    /// Validates the request.
    pub fn check(&self) -> Result<(), RequestError> {
        for name in &self.signals {
            check_size("the name of a signal", name.len(), ENTRY_NAME_BYTES_MAX)?;
        }

        let reason = if !(1..=TICKET_TTL_MS_MAX).contains(&self.ttl_ms) {
            format!("`ttl_ms` is {}; it must be from 1 to {TICKET_TTL_MS_MAX}", self.ttl_ms)
        } else if self.signals.len() > SIGNALS_MAX {
            format!("a ticket names at most {SIGNALS_MAX} signals")
        } else if self.signals.contains("") {
            "the name of a signal must not be empty".to_owned()
        } else if self.allow.contains(&TicketVerb::Queued)
            && !self.allow.contains(&TicketVerb::Events)
        {
            "queued messages are part of the stream of events; add `events` to `allow`".to_owned()
        } else if self.allow.is_empty() && self.signals.is_empty() {
            "the ticket would allow nothing; fill `allow` or `signals`".to_owned()
        } else {
            return Ok(());
        };
        Err(RequestError::Invalid(reason))
    }
}

/// A ticket for one session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SessionTicket {
    /// The secret, which its holder sends as a bearer token.
    pub token: String,
    /// The time at which the ticket ends.
    pub expires: Time,
}

impl SessionTicket {
    /// Gives signed claims their text form.
    #[doc(hidden)]
    pub fn encode(signed: &[u8], expires: Time) -> Self {
        Self { token: format!("{TICKET_PREFIX}{}", URL_SAFE_NO_PAD.encode(signed)), expires }
    }

    /// The signed claims in a ticket's text.
    #[doc(hidden)]
    pub fn decode(token: &str) -> Option<Vec<u8>> {
        URL_SAFE_NO_PAD.decode(token.strip_prefix(TICKET_PREFIX)?).ok()
    }
}

impl std::fmt::Debug for SessionTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionTicket").field("expires", &self.expires).finish_non_exhaustive()
    }
}

/// The credential that asked for a ticket, and whose end also ends the ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketIssuer {
    /// An admin token, by a hash of the hash that nodes keep of it.
    Admin(Digest),
    /// An issued token, by its hash.
    Token(Digest),
    /// A JWT, by the fingerprint of the key that signed it.
    Jwt(Digest),
}

/// The content of a ticket, which its holder can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TicketClaims {
    /// The session.
    pub session: SessionId,
    /// The things that the holder may do.
    pub allow: BTreeSet<TicketVerb>,
    /// The signals that the holder may send.
    pub signals: BTreeSet<String>,
    /// Whether the holder may also stop a turn whose handler does not pause on failure.
    pub stops_any_turn: bool,
    /// The time at which the ticket ends.
    pub expires: Time,
    /// The credential that asked for the ticket.
    pub issuer: TicketIssuer,
}
