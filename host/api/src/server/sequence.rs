//! `?sequence=CLIENT.NUMBER.OLDEST`: deduplication of key writes through a client session in the
//! ledger, as on the native stream.
//!
//! An idempotency key occupies the ledger's table until it expires. It cannot be released sooner,
//! because a proxy or a former leader may still hold a copy of its request. A session takes one
//! entry for any number of writes, and rejects such a copy by its number.

use std::str::FromStr;

use quorate_types::kv::{ClientId, RequestId};
use quorate_types::limits::KV_UNACKED_MAX;
use quorate_types::{Digest, cbor};

use crate::server::route::Route;
use crate::server::{ApiError, Input};

/// The response header that invites a client to number its next writes.
pub(crate) const HEADER_SEQUENCE: &str = "quorate-sequence";
const PARAMETER: &str = "sequence";

struct Sequence(RequestId);

impl FromStr for Sequence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id =
            parse(text).ok_or("expected CLIENT.NUMBER.OLDEST, with 32 hex digits as CLIENT")?;
        if !(1..=id.seq).contains(&id.acked_below) {
            return Err("OLDEST must be between 1 and NUMBER".to_owned());
        }
        if id.seq - id.acked_below >= KV_UNACKED_MAX {
            return Err(format!(
                "NUMBER is {KV_UNACKED_MAX} or more above OLDEST; use a new CLIENT"
            ));
        }
        Ok(Self(id))
    }
}

fn parse(text: &str) -> Option<RequestId> {
    let (client, numbers) = text.split_once('.')?;
    let (number, oldest) = numbers.split_once('.')?;
    if client.len() != 32 || !client.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }

    Some(RequestId {
        client: ClientId(u128::from_str_radix(client, 16).ok()?),
        // The ledger rejects a repeat by storing the next number, which must exist.
        seq: number.parse().ok().filter(|number| *number < u64::MAX)?,
        acked_below: oldest.parse().ok()?,
    })
}

/// Confines a client id to a namespace. The ledger finds recorded answers by client id alone.
pub(crate) fn scoped_client(namespace: &str, client: ClientId) -> ClientId {
    let Digest(hash) = Digest::of(&cbor::encode(&(namespace, client)));
    ClientId(u128::from_be_bytes(hash.as_chunks::<16>().0[0]))
}

/// The ledger's id of a numbered write, or `None` if the request has no number.
pub(crate) fn request_id(input: &Input, namespace: &str) -> Result<Option<RequestId>, ApiError> {
    let Some(Sequence(id)) = input.params.one(PARAMETER)? else { return Ok(None) };
    if input.key.is_some() {
        let detail = "the request has both a `sequence` and an Idempotency-Key";
        return Err(ApiError::invalid(detail, "send only one of them"));
    }

    Ok(Some(RequestId { client: scoped_client(namespace, id.client).compared(), ..id }))
}

pub(crate) fn is_accepted(route: &Route) -> bool {
    route.params.iter().any(|param| param.name == PARAMETER)
}

/// Whether to send [`HEADER_SEQUENCE`].
pub(crate) fn is_offered(route: &Route, input: &Input) -> bool {
    input.key.is_some() && is_accepted(route)
}
