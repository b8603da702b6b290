//! Authentication of frames between two council nodes, with a MAC under a pairwise key.
//!
//! A tag convinces only its receiver, so it cannot serve as a vote. Tags are checked before any
//! signature, at a hundredth of the cost, so that an unknown peer cannot keep a validator busy.
//!
//! The key is derived from both nodes' keys (X25519, RFC 7748; HKDF-SHA256, RFC 5869) for one
//! council, direction and connection. The tag (HMAC-SHA256, RFC 2104) covers the frame's number, so
//! a replay fails on the same connection, on another, after a restart and in another cluster. The
//! epoch is not covered: a vote key never changes owner, and a follower belongs to no epoch.

use hkdf::Hkdf;
use hmac::{Hmac, KeyInit as _, Mac as _};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use crate::council::{Signature, Signer, VoteKey};

/// The domain separator of key derivation. A new format needs a new label.
const LABEL: &[u8; 15] = b"quorate link 1\n";
/// The domain separator of greetings.
const GREETING_LABEL: &[u8; 19] = b"quorate greeting 1\n";

/// A node's X25519 secret key, zeroed on drop.
pub struct ExchangeSecret(StaticSecret);

/// A node's X25519 public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ExchangeKey(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// A frame's authentication tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tag(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl std::fmt::Debug for ExchangeSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ExchangeSecret of {:?}", self.key())
    }
}

impl ExchangeSecret {
    /// Derives the key from a seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(StaticSecret::from(seed))
    }

    /// The public key.
    pub fn key(&self) -> ExchangeKey {
        ExchangeKey(PublicKey::from(&self.0).to_bytes())
    }
}

/// A signed handshake message that binds a vote key to an exchange key, one node and one council.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Greeting {
    /// The sender's vote key.
    pub key: VoteKey,
    /// The sender's exchange key.
    #[serde(rename = "link")]
    pub exchange_key: ExchangeKey,
    signature: Signature,
}

impl Greeting {
    /// Signs a greeting for the sender at network node `node`.
    pub fn new(signer: &Signer, exchange_key: ExchangeKey, council: &Digest, node: u64) -> Self {
        let signature = signer.sign(&greeting(&exchange_key, council, node));
        Self { key: signer.key(), exchange_key, signature }
    }

    /// Verifies that the vote key signed the greeting for this council and node.
    pub fn verify(&self, council: &Digest, node: u64) -> bool {
        self.key.has_signed(&greeting(&self.exchange_key, council, node), &self.signature)
    }
}

fn greeting(exchange_key: &ExchangeKey, council: &Digest, node: u64) -> Vec<u8> {
    [&GREETING_LABEL[..], &council.0, &exchange_key.0, &node.to_be_bytes()].concat()
}

/// The parameters that a session's keys are bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionContext {
    /// The council.
    pub council: Digest,
    /// The lane. Each lane numbers its frames separately.
    pub lane: u8,
    /// This side's vote key and its random nonce for the connection.
    pub own: (VoteKey, [u8; 16]),
    /// The peer's vote key and nonce.
    pub other: (VoteKey, [u8; 16]),
}

/// An error from authenticating a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameAuthError {
    /// The frame is from another sender or connection, or was modified.
    #[error("frame authentication failed: invalid tag")]
    Forged,
    /// The frame's number is not above the last accepted one.
    #[error("frame authentication failed: replayed frame")]
    Replayed,
}

/// One side of an authenticated connection.
#[derive(Debug)]
pub struct Session {
    send_key: Hmac<Sha256>,
    sent: u64,
    receive_key: Hmac<Sha256>,
    received: u64,
}

impl Session {
    /// Derives this side's keys. Returns `None` if the peer's key has a small order.
    pub fn new(own: &ExchangeSecret, other: ExchangeKey, context: &SessionContext) -> Option<Self> {
        let shared = own.0.diffie_hellman(&PublicKey::from(other.0));
        if !shared.was_contributory() {
            return None;
        }
        let keys = Hkdf::<Sha256>::new(Some(&context.council.0), shared.as_bytes());
        let key = |from: &(VoteKey, [u8; 16]), to: &(VoteKey, [u8; 16])| {
            let purpose = [&LABEL[..], &[context.lane], &from.0.0, &from.1, &to.0.0, &to.1];
            let mut key = Zeroizing::new([0; 32]);
            keys.expand_multi_info(&purpose, &mut *key).ok()?;
            Hmac::new_from_slice(&*key).ok()
        };
        let (send_key, receive_key) =
            (key(&context.own, &context.other)?, key(&context.other, &context.own)?);
        Some(Self { send_key, sent: 0, receive_key, received: 0 })
    }

    /// Numbers and tags the next outgoing frame.
    pub fn tag(&mut self, frame: &[u8]) -> (u64, Tag) {
        self.sent += 1;
        let tag = mac(&self.send_key, self.sent, frame).finalize();
        (self.sent, Tag(tag.into_bytes().into()))
    }

    /// Verifies that the peer sent this frame in this session. Frames may be lost, not reordered.
    pub fn check(&mut self, number: u64, tag: &Tag, frame: &[u8]) -> Result<(), FrameAuthError> {
        let verified = mac(&self.receive_key, number, frame).verify_slice(&tag.0);
        verified.map_err(|_mismatch| FrameAuthError::Forged)?;
        if number <= self.received {
            return Err(FrameAuthError::Replayed);
        }
        self.received = number;
        Ok(())
    }
}

fn mac(key: &Hmac<Sha256>, number: u64, frame: &[u8]) -> Hmac<Sha256> {
    key.clone().chain_update(number.to_be_bytes()).chain_update(frame)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    const CONTEXT: SessionContext = SessionContext {
        council: Digest([1; 32]),
        lane: 1,
        own: (VoteKey([2; 32]), [4; 16]),
        other: (VoteKey([3; 32]), [5; 16]),
    };

    fn secret(seed: u8) -> ExchangeSecret {
        ExchangeSecret::from_seed([seed; 32])
    }

    fn sessions(context: SessionContext) -> [Session; 2] {
        let back = SessionContext { own: context.other, other: context.own, ..context };
        [
            Session::new(&secret(7), secret(8).key(), &context).unwrap(),
            Session::new(&secret(8), secret(7).key(), &back).unwrap(),
        ]
    }

    #[test]
    fn frame_is_accepted_once_and_only_unmodified() {
        let [mut one, mut other] = sessions(CONTEXT);
        let (first, tag) = one.tag(b"vote");
        assert_eq!(other.check(first, &tag, b"veto"), Err(FrameAuthError::Forged));
        assert_eq!(other.check(first + 1, &tag, b"vote"), Err(FrameAuthError::Forged));
        assert_eq!(
            one.check(first, &tag, b"vote"),
            Err(FrameAuthError::Forged),
            "reflected to its sender"
        );
        assert_eq!(other.check(first, &tag, b"vote"), Ok(()));
        assert_eq!(other.check(first, &tag, b"vote"), Err(FrameAuthError::Replayed));
        let _lost = one.tag(b"lost");
        let (third, tag) = one.tag(b"more");
        assert_eq!(other.check(third, &tag, b"more"), Ok(()));
    }

    #[test]
    fn frame_is_rejected_in_another_context() {
        let (number, tag) = sessions(CONTEXT)[0].tag(b"vote");
        for context in [
            SessionContext { council: Digest([2; 32]), ..CONTEXT },
            SessionContext { lane: 2, ..CONTEXT },
            SessionContext { own: (CONTEXT.own.0, [6; 16]), ..CONTEXT },
            SessionContext { other: (VoteKey([4; 32]), CONTEXT.other.1), ..CONTEXT },
            SessionContext { other: (CONTEXT.other.0, [6; 16]), ..CONTEXT },
        ] {
            let [_one, mut other] = sessions(context);
            assert_eq!(
                other.check(number, &tag, b"vote"),
                Err(FrameAuthError::Forged),
                "{context:?}"
            );
        }
    }

    #[test]
    fn greeting_is_bound_to_its_keys_node_and_council() {
        let (signer, council) = (Signer::from_seed([9; 32]), Digest([1; 32]));
        let greeting = Greeting::new(&signer, secret(7).key(), &council, 3);
        assert!(greeting.verify(&council, 3));
        assert!(!greeting.verify(&council, 4), "relayed by another node");
        assert!(!greeting.verify(&Digest([2; 32]), 3));
        let other = Greeting { exchange_key: secret(8).key(), ..greeting };
        assert!(!other.verify(&council, 3), "substituted exchange key");
        let impostor = Greeting { key: Signer::from_seed([8; 32]).key(), ..greeting };
        assert!(!impostor.verify(&council, 3));
    }

    #[test]
    fn debug_hides_the_secret() {
        let secret = secret(7);
        assert_eq!(format!("{secret:?}"), format!("ExchangeSecret of {:?}", secret.key()));
    }

    #[test]
    fn small_order_key_yields_no_session() {
        assert!(Session::new(&secret(7), ExchangeKey([0; 32]), &CONTEXT).is_none());
    }
}
