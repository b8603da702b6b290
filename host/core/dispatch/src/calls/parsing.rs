//! Parses a call's body for the policies that read its JSON. The call waits for the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_policy::body::BODY_BYTES_MAX;
use quorate_policy::{BodyFields, Inputs};
use quorate_types::passthrough::Passthrough;
use quorate_types::routing::Rejection;
use quorate_types::{CallId, Time};

use super::backlog::Pass;
use super::{Call, CallCtx, CallEffect, Calls};
use crate::encoding::{DecodeError, Encoding};
use crate::pool::Pool;
use crate::work::ParsedBody;

/// A body up to this size is parsed on the event loop, which is quicker than waking another thread.
const INLINE_BYTES_MAX: usize = 8 << 10;
/// The parsed forms that a call keeps: enough for both versions of a pool, before and after a swap.
const PARSED_MAX: usize = 4;
/// The bodies that are decoded at once, since a few kilobytes can become [`BODY_BYTES_MAX`]. Further
/// calls wait for their turn.
const DECODING_MAX: usize = 2;

/// A body, with the inputs of the policy that reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyToParse {
    wanted: Arc<Inputs>,
    body: Bytes,
    encoding: Option<Encoding>,
}

impl BodyToParse {
    /// Blocks for a time that grows with the decoded body.
    pub fn parse(&self) -> ParsedBody {
        let read = |json: &[u8]| BodyFields::read(&self.wanted, json);
        let fields = match self.encoding {
            Some(encoding) => encoding.decode(&self.body).map(|json| read(&json)),
            None => Ok(read(&self.body)),
        };
        ParsedBody { wanted: Arc::clone(&self.wanted), fields }
    }
}

/// The calls whose bodies are being decoded, and those that wait for that.
#[derive(Debug, Default)]
pub(super) struct Decoding {
    /// A call that has ended stays here until its thread is done.
    running: BTreeSet<CallId>,
    waiting: BTreeMap<CallId, BodyToParse>,
}

impl Decoding {
    pub(super) fn cancel(&mut self, id: CallId) {
        self.waiting.remove(&id);
    }

    fn start_next(&mut self) -> Option<CallEffect> {
        if self.running.len() >= DECODING_MAX {
            return None;
        }

        let (id, body) = self.waiting.pop_first()?;
        self.running.insert(id);
        Some(CallEffect::Parse(id, body))
    }
}

impl Call {
    /// Parses a small body for the pool's policies. Returns a larger or an encoded one that is still
    /// to be parsed.
    pub(super) fn parse_for(&mut self, pool: &Pool) -> Option<BodyToParse> {
        for wanted in pool.inputs().filter(|wanted| wanted.reads_json()) {
            if self.parsed.iter().any(|parsed| parsed.wanted == *wanted) {
                continue;
            }

            let wanted = Arc::clone(wanted);
            let unparsed = match self.encoding() {
                Ok(encoding) => BodyToParse { wanted, body: self.spec.body.clone(), encoding },
                Err(error) => {
                    self.keep_parsed(ParsedBody { wanted, fields: Err(error) });
                    continue;
                }
            };
            if unparsed.encoding.is_some() || unparsed.body.len() > INLINE_BYTES_MAX {
                return Some(unparsed);
            }
            self.keep_parsed(unparsed.parse());
        }
        None
    }

    /// The answer to a call whose deciding policy reads values from a body that cannot be decoded.
    /// A policy that only hashes the prompt can do without.
    pub(super) fn decode_failure_for(&self, now: Time, pool: &Pool) -> Option<Rejection> {
        let mut failed = self.parsed.iter().filter(|parsed| parsed.fields.is_err());
        let decides = |wanted: &Inputs| pool.inputs_for(&self.work(now, &[])) == Some(wanted);
        let parsed = failed.find(|it| it.wanted.reads_values() && decides(&it.wanted))?;
        parsed.fields.as_ref().err().map(Rejection::from)
    }

    /// Whether the node had no memory to keep a body from which the deciding policy reads values.
    pub(super) fn lacks_body_for(&self, now: Time, pool: &Pool) -> bool {
        let size = self.spec.http.as_deref().and_then(Passthrough::large_body_bytes);
        let size = size.and_then(|size| usize::try_from(size).ok());
        size.is_some_and(|size| self.spec.body.len() < size && size <= BODY_BYTES_MAX)
            && pool.inputs_for(&self.work(now, &[])).is_some_and(Inputs::reads_values)
    }

    fn encoding(&self) -> Result<Option<Encoding>, DecodeError> {
        let Some(http) = self.spec.http.as_deref().filter(|_http| !self.spec.body.is_empty())
        else {
            return Ok(None);
        };

        let encoding = Encoding::of(&http.head.headers)?;
        // The node may hold only the start of such a body, which would look corrupt.
        let is_too_large = http.large_body_bytes().is_some_and(|it| it > BODY_BYTES_MAX as u64);
        if encoding.is_some() && is_too_large { Err(DecodeError::TooLarge) } else { Ok(encoding) }
    }

    fn keep_parsed(&mut self, parsed: ParsedBody) {
        if self.parsed.len() == PARSED_MAX {
            self.parsed.remove(0);
        }
        self.parsed.push(parsed);
    }
}

impl Calls {
    /// Has a body parsed on another thread.
    pub(super) fn start_parsing(&mut self, id: CallId, body: BodyToParse) {
        if body.encoding.is_none() {
            return self.effects.push_back(CallEffect::Parse(id, body));
        }

        self.decoding.waiting.insert(id, body);
        self.effects.extend(self.decoding.start_next());
    }

    /// Routes a call whose body has been parsed.
    pub fn on_parsed(&mut self, now: Time, id: CallId, parsed: ParsedBody, cx: &mut CallCtx<'_>) {
        self.decoding.running.remove(&id);
        self.effects.extend(self.decoding.start_next());

        let Some(call) = self.calls.get_mut(&id) else { return };
        call.is_parsing = false;
        call.keep_parsed(parsed);

        // The calls that wait already get the first choice.
        let wanted = Arc::clone(&call.wanted);
        self.serve_queue(now, &wanted, Pass::First, cx);
        self.route(now, id, cx).ok();
    }
}
