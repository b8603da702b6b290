//! The commands that clients propose.

use bytes::Bytes;
use quorate_ledger::{Command, Outcome, ShardCommand};
use quorate_types::kv::{ClientId, KvOperation, KvRequest, Op, RequestId, Value};
use quorate_types::{Submission, TaskSpec, Time};

const VALUE_BYTES: usize = 256;
/// Number of distinct keys, which are overwritten repeatedly.
const KEYS: u64 = 10_000;

/// One kind of command.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "each benchmark uses different variants")]
pub(crate) enum Workload {
    /// Task submissions. Tasks accumulate, and the ledger holds at most 100,000.
    Submit,
    /// Puts of 256 B, with request IDs like those of real clients.
    Put,
}

impl Workload {
    /// The `nth` command of this client.
    pub(crate) fn command(self, client: u32, nth: u64) -> Bytes {
        let command = match self {
            Self::Submit => {
                let nonce = (0, client.into(), nth);
                ShardCommand::submit(vec![Submission::new(TaskSpec::default(), nonce)])
            }
            Self::Put => {
                let key = format!("bench/{:08}", (nth * 31 + u64::from(client) * 977) % KEYS);
                let value = Value(Bytes::from_static(&[b'v'; VALUE_BYTES]));
                let put = Op::Put { key, value, lease: None, expect: None };
                let nonce =
                    RequestId { client: ClientId(client.into()), seq: nth, acked_below: nth };
                ShardCommand::Kv(vec![KvRequest {
                    namespace: "default".to_owned(),
                    request_id: Some(nonce),
                    operations: vec![KvOperation::Op(put)],
                }])
            }
        };
        Command::from(command).encode(Time(nth))
    }

    /// Asserts that the command had the expected outcome.
    pub(crate) fn check(self, outcome: &Outcome) {
        let expected = match (self, outcome) {
            (Self::Submit, Outcome::Submitted(each)) => each.iter().all(Result::is_ok),
            (Self::Put, Outcome::Kv(results)) => results.iter().flatten().all(Result::is_ok),
            (_, _other) => false,
        };
        assert!(expected, "unexpected outcome of {self:?}: {outcome:?}");
    }
}
