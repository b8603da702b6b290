//! The deletions in a request that writes keys, as the audit trail describes them.

use quorate_types::kv::{KvOperation, KvResponse, Op, OpResult, OperationResult};

use super::AuditLine;

/// The keys and prefixes that the operations may delete, each with the name of its detail.
fn deletions(operations: &[KvOperation]) -> impl Iterator<Item = (&'static str, &str)> {
    let branches = operations.iter().flat_map(|operation| -> [&[Op]; 2] {
        match operation {
            KvOperation::Op(op) => [std::slice::from_ref(op), &[]],
            KvOperation::Txn(txn) => [&txn.then, &txn.otherwise],
            // A lease's keys are temporary, and would expire without any request.
            KvOperation::Revoke(_) | KvOperation::Grant { .. } | KvOperation::Seat { .. } => {
                [&[], &[]]
            }
        }
    });
    branches.flatten().filter_map(|op| match op {
        Op::Delete { key, .. } => Some(("key", key.as_str())),
        Op::DeleteRange { prefix } => Some(("prefix", prefix.as_str())),
        Op::Get { .. } | Op::Put { .. } => None,
    })
}

pub(crate) fn deletes_keys(operations: &[KvOperation]) -> bool {
    deletions(operations).next().is_some()
}

fn deleted_by(result: &OpResult) -> u64 {
    if let OpResult::Deleted { count, .. } = result { *count } else { 0 }
}

impl AuditLine {
    pub(crate) fn note_deletion(&self, name: &str, target: &str) {
        self.fields.lock().deletes_keys = true;
        self.note(name, target);
    }

    pub(crate) fn note_deletions(&self, operations: &[KvOperation]) {
        deletions(operations).for_each(|(name, target)| self.note_deletion(name, target));
    }

    /// Records the number of deleted keys. The request has failed if any of its operations has.
    pub(crate) fn note_results(&self, response: &KvResponse) {
        let mut deleted = 0;
        for result in response {
            match result {
                Ok(OperationResult::Op(result)) => deleted += deleted_by(result),
                Ok(OperationResult::Txn { results, .. }) => {
                    deleted += results.iter().map(deleted_by).sum::<u64>();
                }
                Ok(_lease_or_lock) => {}
                Err(error) => self.fail(error.clone()),
            }
        }

        // The count stays even if the keys have filled the details.
        self.fields.lock().details.push(format!("deleted={deleted}"));
        self.succeed();
    }
}
