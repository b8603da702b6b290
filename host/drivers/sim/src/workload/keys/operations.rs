//! Converts the checker's model operations into KV requests.

use quorate_types::kv::{self, Compare, Expect, Op, Txn, Value};

use crate::checkers::keys::{Action, Condition, KEYS, KeyOp};

pub(super) const NAMES: [&str; KEYS] = ["a", "b", "c"];

pub(super) fn path(segment: &str, key: usize) -> String {
    format!("{segment}/{}", NAMES[key])
}

pub(super) fn prefix(segment: &str) -> String {
    format!("{segment}/")
}

pub(super) fn to_request(segment: &str, action: &Action) -> kv::KvOperation {
    let ops = |ops: &[KeyOp]| ops.iter().map(|op| to_op(segment, *op)).collect();
    match action {
        Action::One(op) => kv::KvOperation::Op(to_op(segment, *op)),
        Action::Txn { compare, then, otherwise } => {
            let compare = compare.iter().map(|(key, condition)| Compare {
                key: path(segment, *key),
                is: to_expect(*condition),
            });
            let (then, otherwise) = (ops(then), ops(otherwise));
            kv::KvOperation::Txn(Txn { compare: compare.collect(), then, otherwise })
        }
        Action::Range => unreachable!("a range is a read, not a log command"),
    }
}

fn to_op(segment: &str, op: KeyOp) -> Op {
    match op {
        KeyOp::Get(key) => Op::Get { key: path(segment, key) },
        KeyOp::Put(key, value, condition) => Op::Put {
            key: path(segment, key),
            value: Value::from(value.to_string().as_str()),
            lease: None,
            expect: condition.map(to_expect),
        },
        KeyOp::Delete(key, condition) => {
            Op::Delete { key: path(segment, key), expect: condition.map(to_expect) }
        }
        KeyOp::DeleteAll => Op::DeleteRange { prefix: prefix(segment) },
    }
}

fn to_expect(condition: Condition) -> Expect {
    match condition {
        Condition::Absent => Expect::Absent,
        Condition::Present => Expect::Present,
        Condition::Version(version) => Expect::Version(version),
        Condition::Value(value) => Expect::Value(Value::from(value.to_string().as_str())),
    }
}
