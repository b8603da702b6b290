//! Encodes the body of a broadcast without replies once, for all members that poll at this node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::http::HandedCall;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerCall, WorkerCallId};
use quorate_types::{NodeId, TraceId};
use serde::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// As many messages as a member's queue holds. Beyond either limit the oldest body is dropped, and
/// a member that lags has it encoded again.
const MESSAGES_MAX: usize = EXCHANGE_ITEMS_MAX;
/// A few of the largest bodies.
const BYTES_MAX: usize = 4 << 20;

/// The ids of one message have the same random nonce for all members that one node holds.
type MessageKey = (NodeId, u64);

/// The encoded bodies of the latest messages.
#[derive(Default)]
pub(crate) struct Broadcasts(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    bodies: BTreeMap<MessageKey, Arc<RawValue>>,
    by_age: VecDeque<MessageKey>,
    bytes: usize,
}

/// A call in a response. Both variants have the JSON of [`HandedCall`].
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum CallBody {
    Own(HandedCall),
    Shared(SharedCall),
}

#[derive(Serialize)]
pub(crate) struct SharedCall {
    id: WorkerCallId,
    #[serde(serialize_with = "verbatim")]
    input: Arc<RawValue>,
    content_type: String,
    capabilities: Vec<String>,
    deadline_ms: u64,
    attempt: u32,
    trace: TraceId,
    #[serde(skip_serializing_if = "Option::is_none")]
    traceparent: Option<String>,
    reply: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    swarm: Option<String>,
}

fn verbatim<S: Serializer>(json: &Arc<RawValue>, serializer: S) -> Result<S::Ok, S::Error> {
    RawValue::serialize(json, serializer)
}

impl Broadcasts {
    pub(crate) fn body_of(&self, handed: HandedCall) -> CallBody {
        let is_shared = !handed.call.reply && handed.http.is_none();
        let Some(input) = is_shared.then(|| self.0.lock().encode(&handed.call)).flatten() else {
            return CallBody::Own(handed);
        };

        let WorkerCall {
            id,
            input: _,
            content_type,
            capabilities,
            deadline_ms,
            attempt,
            trace,
            traceparent,
            reply,
            swarm,
        } = handed.call;
        CallBody::Shared(SharedCall {
            id,
            input,
            content_type,
            capabilities,
            deadline_ms,
            attempt,
            trace,
            traceparent,
            reply,
            swarm,
        })
    }
}

impl Recent {
    fn encode(&mut self, call: &WorkerCall) -> Option<Arc<RawValue>> {
        let key = (call.id.node, call.id.nonce);
        if let Some(body) = self.bodies.get(&key) {
            return Some(Arc::clone(body));
        }

        let body: Arc<RawValue> = to_raw_value(&call.input).ok()?.into();
        self.bytes += body.get().len();
        while (self.bytes > BYTES_MAX || self.by_age.len() >= MESSAGES_MAX)
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.bytes -= self.bodies.remove(&oldest).map_or(0, |body| body.get().len());
        }

        self.by_age.push_back(key);
        self.bodies.insert(key, Arc::clone(&body));
        Some(body)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{AgentId, Payload};

    use super::*;

    fn message(member: u64, nonce: u64, body: &[u8]) -> HandedCall {
        let call = WorkerCall {
            id: WorkerCallId { node: NodeId(1), agent: AgentId(member), nonce },
            input: Payload::Inline(body.to_vec().into()),
            content_type: "text/plain".to_owned(),
            capabilities: vec![format!("listen-{member}")],
            deadline_ms: member,
            attempt: 1,
            trace: TraceId(7),
            traceparent: (member == 1).then(|| "parent".to_owned()),
            reply: false,
            swarm: Some("all".to_owned()),
        };
        HandedCall::new(call, None)
    }

    #[test]
    fn members_share_one_encoding_and_get_the_usual_json() {
        let broadcasts = Broadcasts::default();
        for (nonce, body) in [(1, &b"two\n\"lines\""[..]), (3, b"\xff\x00")] {
            let inputs = [1, 2, 3].map(|member| {
                let handed = message(member, nonce, body);
                let usual = serde_json::to_string(&handed).expect("JSON");
                let encoded = broadcasts.body_of(handed);
                assert_eq!(serde_json::to_string(&encoded).expect("JSON"), usual);

                let CallBody::Shared(shared) = encoded else { panic!("it is not shared") };
                shared.input
            });
            assert!(inputs.iter().all(|input| Arc::ptr_eq(input, &inputs[0])));
        }
    }

    #[test]
    fn bodies_are_bounded_in_number_and_in_size() {
        let mut recent = Recent::default();
        for nonce in 0..2_000 {
            recent.encode(&message(1, nonce, b"x").call);
        }
        assert_eq!(recent.bodies.len(), MESSAGES_MAX);

        for nonce in 2_000..2_005 {
            recent.encode(&message(1, nonce, &vec![b'x'; BYTES_MAX / 4]).call);
        }
        assert_eq!(recent.bodies.len(), 3);
    }
}
