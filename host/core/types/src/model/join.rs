//! The join token, with which a new node finds a cluster and each side authenticates the other.
//!
//! The text is `qjoin1-` and then unpadded URL-safe base64 of two parts: the CBOR array
//! `[cluster id, secret, [[public key, address], ...]]`, and the first four bytes of its SHA-256.
//! The checksum tells a truncated token from one that the cluster rejects.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::address::Address;
use crate::cbor;
use crate::id::Digest;
use crate::member::key_of_peer;
use crate::view::MemberView;

const PREFIX: &str = "qjoin1-";
const CHECKSUM_BYTES: usize = 4;
/// Enough for the longest cluster id and [`SEEDS_MAX`] of the longest names.
const BODY_BYTES_MAX: usize = 4_096;

/// The members that a token names. More would only make it longer.
pub const SEEDS_MAX: usize = 5;

/// A member that a new node may ask to admit it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The member's public key.
    pub key: Digest,
    /// The member's peer address.
    pub address: Address,
}

/// An invitation to join a cluster. `Debug` omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The cluster id.
    pub cluster: String,
    /// Random bytes that prove the invitation. The cluster stores only their hash.
    pub secret: Digest,
    /// The members to ask. The secret is sent only to a node that has one of their keys.
    pub seeds: Vec<Seed>,
}

/// The reason why a text is not a [`JoinToken`]. No message contains the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text lacks the prefix.
    #[error(
        "this is not a join token, which starts with `{PREFIX}`; create one with `quorate cluster invite`"
    )]
    NotAToken,
    /// The checksum does not match.
    #[error("the join token is truncated or damaged; copy all of it again")]
    Damaged,
}

type Body = (String, Digest, Vec<(Digest, Address)>);

impl JoinToken {
    /// Creates a token that names some of these members, preferring those that are alive.
    pub fn new(cluster: impl Into<String>, secret: Digest, members: &[MemberView]) -> Self {
        let mut members: Vec<&MemberView> = members.iter().collect();
        members.sort_by_key(|member| member.status != "alive");
        let seeds = members.into_iter().filter_map(|member| {
            Some(Seed {
                key: key_of_peer(&member.peer).ok()?,
                address: member.address.parse().ok()?,
            })
        });
        Self { cluster: cluster.into(), secret, seeds: seeds.take(SEEDS_MAX).collect() }
    }

    /// The token's text, which contains the secret.
    pub fn encode(&self) -> String {
        let seeds = self.seeds.iter().take(SEEDS_MAX).map(|seed| (seed.key, seed.address.clone()));
        let body: Body = (self.cluster.clone(), self.secret, seeds.collect());
        let mut bytes = cbor::encode(&body);
        let checksum = Digest::of(&bytes);
        bytes.extend(&checksum.0[..CHECKSUM_BYTES]);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    /// Ignores white space, including the line breaks of a wrapped copy.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text: String = crate::parse::trim(text).split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).ok_or(TokenError::NotAToken)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_error| TokenError::Damaged)?;
        let (body, checksum) =
            bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TokenError::Damaged)?;
        if !Digest::of(body).0.starts_with(checksum) {
            return Err(TokenError::Damaged);
        }
        let (cluster, secret, seeds): Body =
            cbor::decode(body, BODY_BYTES_MAX).map_err(|_error| TokenError::Damaged)?;
        let seeds = seeds.into_iter().take(SEEDS_MAX).map(|(key, address)| Seed { key, address });
        Ok(Self { cluster, secret, seeds: seeds.collect() })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("cluster", &self.cluster)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        let seed = |address: &str| Seed {
            key: Digest::of(address.as_bytes()),
            address: address.parse().unwrap(),
        };
        let seeds = vec![seed("node-1:7401"), seed("[fd00::2]:7401")];
        JoinToken { cluster: "prod".to_owned(), secret: Digest::of(b"secret"), seeds }
    }

    #[test]
    fn token_survives_copying_and_hides_its_secret() {
        let text = token().encode();
        let wrapped = format!("\u{feff}{}\r\n  {}\n", &text[..40], &text[40..]);
        assert_eq!(wrapped.parse(), Ok(token()));
        assert!(!format!("{:?}", token()).contains(&token().secret.short()));
    }

    #[test]
    fn every_truncation_and_changed_character_is_detected() {
        let text = token().encode();
        for at in PREFIX.len()..text.len() {
            assert_eq!(text[..at].parse::<JoinToken>(), Err(TokenError::Damaged));
            let other = if &text[at..=at] == "A" { "Q" } else { "A" };
            let changed = [&text[..at], other, &text[at + 1..]].concat();
            assert_eq!(changed.parse::<JoinToken>(), Err(TokenError::Damaged));
        }
        assert_eq!("an-api-token".parse::<JoinToken>(), Err(TokenError::NotAToken));
    }
}
