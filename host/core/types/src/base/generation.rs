//! Cluster generations. Restoring a backup or recovering from quorum loss starts a new generation
//! under the same cluster name. Votes and acknowledgements do not carry over, so nodes of different
//! generations never share a log.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::ParseIdError;

/// A cluster generation. The text form is the number, then a colon and the nonce: `0`, `1:3f…`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation {
    /// 0 at bootstrap, incremented by each restore or recovery.
    pub number: u32,
    /// A random value that tells apart two restores of the same state. 0 in the first generation.
    pub nonce: u128,
}

impl Generation {
    /// The generation of a newly bootstrapped cluster.
    pub const FIRST: Self = Self { number: 0, nonce: 0 };

    /// The generation after this one.
    pub const fn next(self, nonce: u128) -> Self {
        Self { number: self.number.saturating_add(1), nonce }
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { number, nonce: 0 } => write!(f, "{number}"),
            Self { number, nonce } => write!(f, "{number}:{nonce:032x}"),
        }
    }
}

impl FromStr for Generation {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let bad = || ParseIdError { kind: "cluster generation", text: text.to_owned() };
        let (number, nonce) = match text.split_once(':') {
            None => (text, 0),
            Some((number, nonce)) => {
                let well_formed = nonce.len() == 32 && !nonce.starts_with('+');
                let nonce = well_formed.then(|| u128::from_str_radix(nonce, 16).ok()).flatten();
                (number, nonce.filter(|nonce| *nonce > 0).ok_or_else(bad)?)
            }
        };
        Ok(Self { number: number.parse().map_err(|_source| bad())?, nonce })
    }
}

impl Serialize for Generation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Generation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_round_trips_and_increases() {
        let second = Generation::FIRST.next(0xab);
        for generation in [Generation::FIRST, second, second.next(u128::MAX)] {
            assert_eq!(generation.to_string().parse::<Generation>().ok(), Some(generation));
        }
        assert!(second > Generation::FIRST && second.next(1) > second);
        assert_eq!(Generation::FIRST.to_string(), "0");
        let zero_nonce = format!("1:{:032x}", 0);
        let plus = "1:+0000000000000000000000000000001";
        for other in ["", "x", "1:", "1:ab", plus, "-1", &zero_nonce] {
            assert!(other.parse::<Generation>().is_err(), "{other}");
        }
        let sent = crate::cbor::encode(&second);
        assert_eq!(crate::cbor::decode::<Generation>(&sent, 64).ok(), Some(second));
    }
}
