//! Who sent a frame: tags between two members of a council, on a key that only they share.
//!
//! A tag convinces the one who checks it, and nobody else: it is no vote. It is checked before any
//! signature, at a hundredth of the price, so that a stranger cannot keep a member busy.
//!
//! The key follows from both members' own (X25519, RFC 7748; HKDF-SHA256, RFC 5869), for one council,
//! direction and connection. The frame's number is in its tag (HMAC-SHA256, RFC 2104), so that what was said
//! once is refused later, on another connection, after a restart and in another cluster. An epoch is not in
//! it: a vote key is one member's for good, and whoever only follows the council has no seat in any.

use hkdf::Hkdf;
use hmac::{Hmac, KeyInit as _, Mac as _};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use crate::council::{Signature, Signer, VoteKey};

/// Before everything that a key is made for: a new format is a new label.
const LABEL: &[u8; 15] = b"quorate link 1\n";
/// Before everything that a member signs of its links.
const GREETING_LABEL: &[u8; 19] = b"quorate greeting 1\n";

/// The secret half of a member's link key. Wiped from memory when it is dropped.
pub struct LinkSecret(StaticSecret);

/// The half that others know, 32 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LinkKey(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// The tag of a frame, 32 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tag(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl std::fmt::Debug for LinkSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LinkSecret of {:?}", self.key())
    }
}

impl LinkSecret {
    /// The secret of this seed, 32 bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(StaticSecret::from(seed))
    }

    /// What others know of it.
    pub fn key(&self) -> LinkKey {
        LinkKey(PublicKey::from(&self.0).to_bytes())
    }
}

/// Who a member is on its links, in its own word: nobody else can say it, and it says so of one node in one
/// council.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Greeting {
    /// What its votes are checked with.
    pub key: VoteKey,
    /// What its links are made with.
    pub link: LinkKey,
    signature: Signature,
}

impl Greeting {
    /// The word of this member, which is reached at this node of the network.
    pub fn new(signer: &Signer, link: LinkKey, council: &Digest, node: u64) -> Self {
        let signature = signer.sign(&greeting(&link, council, node));
        Self { key: signer.key(), link, signature }
    }

    /// Whether the member that it names has said so of this node.
    pub fn is_true(&self, council: &Digest, node: u64) -> bool {
        self.key.has_signed(&greeting(&self.link, council, node), &self.signature)
    }
}

fn greeting(link: &LinkKey, council: &Digest, node: u64) -> Vec<u8> {
    [&GREETING_LABEL[..], &council.0, &link.0, &node.to_be_bytes()].concat()
}

/// What two members speak in: between whom, and which of their connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line {
    /// The council.
    pub council: Digest,
    /// Which of several streams of frames: each has its own order.
    pub lane: u8,
    /// Who computes, and what it drew for this connection.
    pub own: (VoteKey, [u8; 16]),
    /// The member at the other end, and what that drew.
    pub other: (VoteKey, [u8; 16]),
}

/// Why a frame is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// It is of somebody else, of another connection, or was changed.
    #[error("its tag is not that of this member and frame")]
    Forged,
    /// It came before.
    #[error("it was said before")]
    Repeated,
}

/// One end of a connection between two members.
#[derive(Debug)]
pub struct Session {
    sends: Hmac<Sha256>,
    sent: u64,
    hears: Hmac<Sha256>,
    heard: u64,
}

impl Session {
    /// The end of `own`. None where the other's key is one that makes no secret.
    pub fn new(own: &LinkSecret, other: LinkKey, line: &Line) -> Option<Self> {
        let shared = own.0.diffie_hellman(&PublicKey::from(other.0));
        if !shared.was_contributory() {
            return None;
        }
        let keys = Hkdf::<Sha256>::new(Some(&line.council.0), shared.as_bytes());
        let key = |from: &(VoteKey, [u8; 16]), to: &(VoteKey, [u8; 16])| {
            let purpose = [&LABEL[..], &[line.lane], &from.0.0, &from.1, &to.0.0, &to.1];
            let mut key = Zeroizing::new([0; 32]);
            keys.expand_multi_info(&purpose, &mut *key).ok()?;
            Hmac::new_from_slice(&*key).ok()
        };
        let (sends, hears) = (key(&line.own, &line.other)?, key(&line.other, &line.own)?);
        Some(Self { sends, sent: 0, hears, heard: 0 })
    }

    /// The number and the tag of the next frame.
    pub fn tag(&mut self, frame: &[u8]) -> (u64, Tag) {
        self.sent += 1;
        let tag = tagged(&self.sends, self.sent, frame).finalize();
        (self.sent, Tag(tag.into_bytes().into()))
    }

    /// Whether the other member has sent this frame, now and here. Frames may be lost, never swapped.
    ///
    /// # Errors
    /// It has not.
    pub fn check(&mut self, number: u64, tag: &Tag, frame: &[u8]) -> Result<(), BadFrame> {
        let told = tagged(&self.hears, number, frame).verify_slice(&tag.0);
        told.map_err(|_differs| BadFrame::Forged)?;
        if number <= self.heard {
            return Err(BadFrame::Repeated);
        }
        self.heard = number;
        Ok(())
    }
}

fn tagged(key: &Hmac<Sha256>, number: u64, frame: &[u8]) -> Hmac<Sha256> {
    key.clone().chain_update(number.to_be_bytes()).chain_update(frame)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed step is a failed test")]

    use super::*;

    const LINE: Line = Line {
        council: Digest([1; 32]),
        lane: 1,
        own: (VoteKey([2; 32]), [4; 16]),
        other: (VoteKey([3; 32]), [5; 16]),
    };

    fn secret(seed: u8) -> LinkSecret {
        LinkSecret::from_seed([seed; 32])
    }

    /// Both ends of a connection.
    fn ends(line: Line) -> [Session; 2] {
        let back = Line { own: line.other, other: line.own, ..line };
        [
            Session::new(&secret(7), secret(8).key(), &line).unwrap(),
            Session::new(&secret(8), secret(7).key(), &back).unwrap(),
        ]
    }

    #[test]
    fn a_frame_is_taken_once_from_whom_it_is_and_as_it_was() {
        let [mut one, mut other] = ends(LINE);
        let (first, tag) = one.tag(b"vote");
        assert_eq!(other.check(first, &tag, b"veto"), Err(BadFrame::Forged));
        assert_eq!(other.check(first + 1, &tag, b"vote"), Err(BadFrame::Forged));
        assert_eq!(one.check(first, &tag, b"vote"), Err(BadFrame::Forged), "sent back");
        assert_eq!(other.check(first, &tag, b"vote"), Ok(()));
        assert_eq!(other.check(first, &tag, b"vote"), Err(BadFrame::Repeated));
        let _lost = one.tag(b"lost");
        let (third, tag) = one.tag(b"more");
        assert_eq!(other.check(third, &tag, b"more"), Ok(()));
    }

    #[test]
    fn a_frame_counts_on_no_other_line() {
        let (number, tag) = ends(LINE)[0].tag(b"vote");
        for line in [
            Line { council: Digest([2; 32]), ..LINE },
            Line { lane: 2, ..LINE },
            Line { own: (LINE.own.0, [6; 16]), ..LINE },
            Line { other: (VoteKey([4; 32]), LINE.other.1), ..LINE },
            Line { other: (LINE.other.0, [6; 16]), ..LINE },
        ] {
            let [_one, mut other] = ends(line);
            assert_eq!(other.check(number, &tag, b"vote"), Err(BadFrame::Forged), "{line:?}");
        }
    }

    #[test]
    fn a_greeting_is_of_one_member_one_node_and_one_council() {
        let (signer, council) = (Signer::from_seed([9; 32]), Digest([1; 32]));
        let greeting = Greeting::new(&signer, secret(7).key(), &council, 3);
        assert!(greeting.is_true(&council, 3));
        assert!(!greeting.is_true(&council, 4), "passed on by another node");
        assert!(!greeting.is_true(&Digest([2; 32]), 3));
        let other = Greeting { link: secret(8).key(), ..greeting };
        assert!(!other.is_true(&council, 3), "another link key under its name");
        let thief = Greeting { key: Signer::from_seed([8; 32]).key(), ..greeting };
        assert!(!thief.is_true(&council, 3));
    }

    #[test]
    fn a_secret_shows_its_key_alone() {
        let secret = secret(7);
        assert_eq!(format!("{secret:?}"), format!("LinkSecret of {:?}", secret.key()));
    }

    #[test]
    fn a_key_that_anybody_can_guess_the_secret_of_makes_no_session() {
        assert!(Session::new(&secret(7), LinkKey([0; 32]), &LINE).is_none());
    }
}
