//! Histories of key-value operations, recorded by a workload for a linearizability checker (Herlihy
//! and Wing, TOPLAS 1990). All times come from the recorder's clock. An operation takes effect
//! between its call and its return. An operation with an unknown outcome may take effect at any
//! time after its call, or never.

use serde::{Deserialize, Serialize};

use crate::time::Time;

/// A request on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Invocation {
    /// Reads the key.
    Get,
    /// Writes this value.
    Put(String),
    /// Writes a value if the key has the expected version.
    PutIf {
        /// The expected version; 0 if the key must be absent.
        version: u64,
        /// The value.
        value: String,
    },
    /// Deletes the key.
    Delete,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Completion {
    /// To `Get`: the value and version, if the key existed.
    Found(Option<(String, u64)>),
    /// To `Put` and `PutIf`: the key's new version.
    Put(u64),
    /// To `PutIf`: the version did not match, and nothing changed.
    Mismatch,
    /// To `Delete`: whether the key existed.
    Deleted(bool),
    /// The operation definitely had no effect.
    Failed,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client. A client runs one operation at a time.
    pub client: u32,
    /// The key.
    pub key: String,
    /// The request.
    #[serde(rename = "asked")]
    pub invocation: Invocation,
    /// The time of the call.
    pub called: Time,
    /// The time of the return; `None` while the outcome is `Unknown`.
    pub returned: Option<Time>,
    /// The outcome.
    #[serde(rename = "end")]
    pub completion: Completion,
}

/// Operations in the order of their calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The operations.
    pub operations: Vec<Operation>,
}

impl History {
    /// Records a call and returns its index for `complete`.
    pub fn invoke(&mut self, client: u32, key: &str, invocation: Invocation, now: Time) -> usize {
        let key = key.to_owned();
        let (called, returned, completion) = (now, None, Completion::Unknown);
        self.operations.push(Operation { client, key, invocation, called, returned, completion });
        self.operations.len() - 1
    }

    /// Records the outcome of the call at `index`.
    pub fn complete(&mut self, index: usize, end: Completion, now: Time) {
        let Some(operation) = self.operations.get_mut(index) else {
            unreachable!("operation {index} was never called")
        };
        assert!(operation.returned.is_none(), "operation {index} completed twice");
        operation.returned = (end != Completion::Unknown).then_some(now);
        operation.completion = end;
    }

    /// Groups the operations by key. A history is linearizable if each key's history is (locality).
    pub fn by_key(&self) -> std::collections::BTreeMap<&str, Vec<&Operation>> {
        let mut keys = std::collections::BTreeMap::<&str, Vec<&Operation>>::new();
        for operation in &self.operations {
            keys.entry(&operation.key).or_default().push(operation);
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_stays_open_and_keys_are_separate() {
        let mut history = History::default();
        let put = history.invoke(1, "a", Invocation::Put("x".to_owned()), Time(1));
        let get = history.invoke(2, "b", Invocation::Get, Time(2));
        let lost = history.invoke(3, "a", Invocation::Delete, Time(3));
        history.complete(get, Completion::Found(None), Time(4));
        history.complete(put, Completion::Put(1), Time(5));
        history.complete(lost, Completion::Unknown, Time(6));
        assert_eq!(history.operations[lost].returned, None, "it may still take effect");
        assert_eq!(history.operations[put].returned, Some(Time(5)));
        let keys = history.by_key();
        assert_eq!((keys["a"].len(), keys["b"].len()), (2, 1));
    }
}
