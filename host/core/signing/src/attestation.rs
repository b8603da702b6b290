//! Signing and verifying attested task results. A signature covers the task id, the spec and the
//! lease token, so it cannot be reused for another task or attempt.

use quorate_types::attestation::Attestation;
use quorate_types::{Digest, TaskId};

use crate::council::{Signature, Signer, VoteKey};

const LABEL: &[u8; 18] = b"quorate finding 1\n";

/// The signed bytes. They include `failed`, so that a failure cannot be passed off as a result.
fn message(task: TaskId, attestation: &Attestation, failed: bool) -> Vec<u8> {
    let Attestation { witness: _, agent: _, token, spec, result, signature: _ } = attestation;
    let (task, token) = (task.0.to_be_bytes(), token.0.to_be_bytes());
    [&LABEL[..], &[u8::from(failed)], &task, &token, &spec.0, &result.0].concat()
}

/// Signs an attestation with its node's key. `failed` marks an attempt without a result.
pub fn sign(signer: &Signer, task: TaskId, attestation: Attestation, failed: bool) -> Attestation {
    let Signature(bytes) = signer.sign(&message(task, &attestation, failed));
    let mut signature = [Digest::default(); 2];
    for (half, bytes) in signature.iter_mut().zip(bytes.as_chunks::<32>().0) {
        *half = Digest(*bytes);
    }
    Attestation { signature, ..attestation }
}

/// Verifies that the attester signed the attestation.
pub fn is_signed(task: TaskId, attestation: &Attestation, failed: bool) -> bool {
    let mut signature = [0; 64];
    for (bytes, half) in signature.as_chunks_mut::<32>().0.iter_mut().zip(attestation.signature) {
        *bytes = half.0;
    }
    VoteKey(attestation.witness.key.0)
        .has_signed(&message(task, attestation, failed), &Signature(signature))
}

#[cfg(test)]
mod tests {
    use quorate_types::attestation::Attester;
    use quorate_types::{AgentId, NodeId, Token};

    use super::*;

    #[test]
    fn signature_covers_the_node_task_lease_and_result() {
        let signer = Signer::from_seed([7; 32]);
        let witness = Attester { node: NodeId(1), key: Digest(signer.key().0) };
        let attestation = Attestation {
            witness,
            agent: AgentId(1),
            token: Token(3),
            spec: Digest::of(b"asked"),
            result: Digest::of(b"found"),
            signature: [Digest::default(); 2],
        };
        let task = TaskId::new(1, 5);
        assert!(!is_signed(task, &attestation, false));
        let signed = sign(&signer, task, attestation, false);
        assert!(is_signed(task, &signed, false) && !is_signed(task, &signed, true));
        assert!(!is_signed(TaskId::new(1, 6), &signed, false));
        let other = Digest::of(b"other");
        for changed in [
            Attestation { token: Token(4), ..signed },
            Attestation { spec: other, ..signed },
            Attestation { result: other, ..signed },
            Attestation { witness: Attester { key: other, ..witness }, ..signed },
        ] {
            assert!(!is_signed(task, &changed, false), "{changed:?}");
        }
    }
}
