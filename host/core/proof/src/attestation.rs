//! A node's word for what it has found: bound to the task, to all that its owner asked for, and to the lease
//! under which it was found, so that it says nothing of any other.

use quorate_types::finding::Finding;
use quorate_types::{Digest, TaskId};

use crate::council::{Signature, Signer, VoteKey};

const LABEL: &[u8; 18] = b"quorate finding 1\n";

/// A failure is told from a result, or one could be passed off as the other.
fn message(task: TaskId, finding: &Finding, failed: bool) -> Vec<u8> {
    let Finding { witness: _, agent: _, token, spec, result, signature: _ } = finding;
    let (task, token) = (task.0.to_be_bytes(), token.0.to_be_bytes());
    [&LABEL[..], &[u8::from(failed)], &task, &token, &spec.0, &result.0].concat()
}

/// The finding with the signature of the node that it is of; `failed` where there is no result.
pub fn sign(signer: &Signer, task: TaskId, finding: Finding, failed: bool) -> Finding {
    let Signature(bytes) = signer.sign(&message(task, &finding, failed));
    let mut signature = [Digest::default(); 2];
    for (half, bytes) in signature.iter_mut().zip(bytes.as_chunks::<32>().0) {
        *half = Digest(*bytes);
    }
    Finding { signature, ..finding }
}

/// Whether the node that it names has signed it.
pub fn is_signed(task: TaskId, finding: &Finding, failed: bool) -> bool {
    let mut signature = [0; 64];
    for (bytes, half) in signature.as_chunks_mut::<32>().0.iter_mut().zip(finding.signature) {
        *bytes = half.0;
    }
    VoteKey(finding.witness.key.0)
        .has_signed(&message(task, finding, failed), &Signature(signature))
}

#[cfg(test)]
mod tests {
    use quorate_types::finding::Witness;
    use quorate_types::{AgentId, NodeId, Token};

    use super::*;

    #[test]
    fn a_word_is_of_one_node_for_one_result_of_one_lease() {
        let signer = Signer::from_seed([7; 32]);
        let witness = Witness { node: NodeId(1), key: Digest(signer.key().0) };
        let finding = Finding {
            witness,
            agent: AgentId(1),
            token: Token(3),
            spec: Digest::of(b"asked"),
            result: Digest::of(b"found"),
            signature: [Digest::default(); 2],
        };
        let task = TaskId::new(1, 5);
        assert!(!is_signed(task, &finding, false));
        let signed = sign(&signer, task, finding, false);
        assert!(is_signed(task, &signed, false) && !is_signed(task, &signed, true));
        assert!(!is_signed(TaskId::new(1, 6), &signed, false));
        let other = Digest::of(b"other");
        for changed in [
            Finding { token: Token(4), ..signed },
            Finding { spec: other, ..signed },
            Finding { result: other, ..signed },
            Finding { witness: Witness { key: other, ..witness }, ..signed },
        ] {
            assert!(!is_signed(task, &changed, false), "{changed:?}");
        }
    }
}
