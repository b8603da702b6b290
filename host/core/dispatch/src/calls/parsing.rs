//! Parses a call's body for the policies that read its JSON. The call waits for the result.

use std::sync::Arc;

use bytes::Bytes;
use quorate_policy::body::BODY_BYTES_MAX;
use quorate_policy::{BodyFields, Inputs};
use quorate_types::passthrough::Passthrough;
use quorate_types::{CallId, Time};

use super::backlog::Pass;
use super::{Call, CallCtx, Calls};
use crate::pool::Pool;
use crate::work::ParsedBody;

/// A body up to this size is parsed on the event loop, which is quicker than waking another thread.
const INLINE_BYTES_MAX: usize = 8 << 10;
/// The parsed forms that a call keeps: enough for both versions of a pool, before and after a swap.
const PARSED_MAX: usize = 4;

/// A body, with the inputs of the policy that reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyToParse {
    wanted: Arc<Inputs>,
    body: Bytes,
}

impl BodyToParse {
    /// Blocks for a time that grows with the body.
    pub fn parse(&self) -> ParsedBody {
        (Arc::clone(&self.wanted), BodyFields::read(&self.wanted, &self.body))
    }
}

impl Call {
    /// Parses a small body for the pool's policies. Returns a larger one that is still to be parsed.
    pub(super) fn parse_for(&mut self, pool: &Pool) -> Option<BodyToParse> {
        for wanted in pool.inputs().filter(|wanted| wanted.reads_json()) {
            if self.parsed.iter().any(|(known, _fields)| known == wanted) {
                continue;
            }

            let body = if self.is_encoded() { Bytes::new() } else { self.spec.body.clone() };
            let unparsed = BodyToParse { wanted: Arc::clone(wanted), body };
            if unparsed.body.len() > INLINE_BYTES_MAX {
                return Some(unparsed);
            }
            self.keep_parsed(unparsed.parse());
        }
        None
    }

    /// Whether the node had no memory to keep a body from which the deciding policy reads values.
    pub(super) fn lacks_body_for(&self, now: Time, pool: &Pool) -> bool {
        let size = self.spec.http.as_deref().and_then(Passthrough::large_body_bytes);
        let size = size.and_then(|size| usize::try_from(size).ok());
        size.is_some_and(|size| self.spec.body.len() < size && size <= BODY_BYTES_MAX)
            && pool.inputs_for(&self.work(now, &[])).is_some_and(Inputs::reads_values)
    }

    /// Whether the server will decode the body, and so read other JSON than this node would.
    fn is_encoded(&self) -> bool {
        let mut headers = self.spec.http.iter().flat_map(|http| &http.head.headers);
        headers.any(|(name, value)| {
            name == "content-encoding" && !value.trim().eq_ignore_ascii_case("identity")
        })
    }

    fn keep_parsed(&mut self, parsed: ParsedBody) {
        if self.parsed.len() == PARSED_MAX {
            self.parsed.remove(0);
        }
        self.parsed.push(parsed);
    }
}

impl Calls {
    /// Routes a call whose body has been parsed.
    pub fn on_parsed(&mut self, now: Time, id: CallId, parsed: ParsedBody, cx: &mut CallCtx<'_>) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        call.is_parsing = false;
        call.keep_parsed(parsed);

        // The calls that wait already get the first choice.
        let wanted = Arc::clone(&call.wanted);
        self.serve_queue(now, &wanted, Pass::First, cx);
        self.route(now, id, cx).ok();
    }
}
