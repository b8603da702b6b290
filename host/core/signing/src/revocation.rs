//! A server's signature over the tokens that remain after a revocation. Any node can pass the signed
//! list on, and none can change it.

use quorate_types::access::ValidTokens;
use quorate_types::{Digest, NodeId};
use serde::{Deserialize, Serialize};

use crate::council::{Signature, Signer, VoteKey};

const LABEL: &[u8] = b"quorate revocation 1\n";

/// A list of valid tokens with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRevocation {
    /// The signed list.
    pub tokens: ValidTokens,
    /// The server that signed it.
    pub server: NodeId,
    /// The signature, by the key behind that server's peer id.
    pub signature: Signature,
}

fn message(ValidTokens { revoked_at, hashes }: &ValidTokens) -> Vec<u8> {
    let mut message = [LABEL, &revoked_at.0.to_be_bytes()].concat();
    message.extend(hashes.iter().flat_map(|hash| hash.0));
    message
}

impl SignedRevocation {
    /// Signs a list with the node key of `server`.
    pub fn new(tokens: ValidTokens, server: NodeId, signer: &Signer) -> Self {
        Self { signature: signer.sign(&message(&tokens)), tokens, server }
    }

    /// Verifies the signature with a node's public key.
    pub fn is_signed_by(&self, key: &Digest) -> bool {
        VoteKey(key.0).has_signed(&message(&self.tokens), &self.signature)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Index;

    use super::*;

    #[test]
    fn signature_covers_the_index_and_every_token() {
        let [signer, other] = [7, 8].map(|seed| Signer::from_seed([seed; 32]));
        let tokens = ValidTokens { revoked_at: Index(9), hashes: [Digest::of(b"kept")].into() };
        let signed = SignedRevocation::new(tokens.clone(), NodeId(1), &signer);
        let key = Digest(signer.key().0);
        assert!(signed.is_signed_by(&key) && !signed.is_signed_by(&Digest(other.key().0)));
        for tokens in [
            ValidTokens { revoked_at: Index(10), ..tokens.clone() },
            ValidTokens { hashes: [].into(), ..tokens },
        ] {
            assert!(!SignedRevocation { tokens, ..signed.clone() }.is_signed_by(&key));
        }
    }
}
