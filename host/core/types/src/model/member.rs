//! Who belongs to a cluster and who votes in its groups, as it is asked for and as
//! it is sent over HTTP.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::id::{Digest, GroupId, NodeId};

/// A node that shall belong to the cluster, or have another address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// Its id, above every one that was given before.
    pub id: NodeId,
    /// For people.
    pub name: String,
    /// The peer id of its key, as `quorate node id` prints it.
    pub peer: String,
    /// Where it listens.
    pub address: SocketAddr,
}

/// Which voters a group shall have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewVoters {
    /// The group.
    pub group: GroupId,
    /// All of them, and no others.
    pub voters: BTreeSet<NodeId>,
}

/// Which feature level the cluster shall agree on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewLevel {
    /// The level; none is the highest that every member knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

/// Who shall lead a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewLeader {
    /// The group.
    pub group: GroupId,
    /// A voter; none lets the leader choose the one that has most of its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// What can be asked about members. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Admit a node: from then on it may connect, and follows every group without a vote.
    Add(NewMember),
    /// Remove a node that votes in no group. Its connections are closed and its id is never given
    /// again.
    Remove(NodeId),
    /// Change a group's voters in one joint step.
    Voters(NewVoters),
    /// Hand a group's leadership over.
    Lead(NewLeader),
    /// Raise the feature level. It is never lowered.
    Level(NewLevel),
    /// Nobody of these is removed from the cluster until others are named: a group's leader asks for
    /// it before its voters change, and no door does.
    Reserve(NewVoters),
}

impl MemberRequest {
    /// The group whose leader does it.
    pub const fn group(&self) -> GroupId {
        match self {
            Self::Add(_) | Self::Remove(_) | Self::Level(_) | Self::Reserve(_) => GroupId::SYSTEM,
            Self::Voters(voters) => voters.group,
            Self::Lead(leader) => leader.group,
        }
    }
}

/// What an ed25519 key's peer id begins with: a multihash of no hash, of 36 bytes, which are an
/// ed25519 key of 32.
const HEAD: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];
const PEER_BYTES: usize = HEAD.len() + 32;
const BASE58: &[u8] = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";

/// The ed25519 public key that this text is the peer id of. One that lost a character is refused here
/// and not found out as a peer that never comes.
///
/// # Errors
/// What is wrong with it.
pub fn key_of_peer(text: &str) -> Result<Digest, String> {
    let mut bytes = [0_u8; PEER_BYTES];
    for digit in text.bytes() {
        let Some(value) = BASE58.iter().position(|known| *known == digit) else {
            return Err(format!("`{}` is no digit of a peer id", char::from(digit)));
        };
        let mut carry = u32::try_from(value).unwrap_or(0);
        for byte in bytes.iter_mut().rev() {
            carry += u32::from(*byte) * 58;
            *byte = u8::try_from(carry & 0xff).unwrap_or(0);
            carry >>= 8;
        }
        if carry > 0 {
            return Err("it is longer than a peer id".to_owned());
        }
    }
    match bytes.split_first_chunk() {
        Some((head, key)) if *head == HEAD => Ok(Digest(key.try_into().unwrap_or_default())),
        Some(_) | None => {
            Err("it is not the peer id of an ed25519 key, which begins with 12D3KooW".to_owned())
        }
    }
}

/// The peer id of an ed25519 public key.
pub fn peer_of_key(key: &Digest) -> String {
    let bytes = [&HEAD[..], &key.0].concat();
    let mut digits: Vec<u32> = Vec::new();
    for byte in &bytes {
        let mut carry = u32::from(*byte);
        for digit in &mut digits {
            carry += *digit << 8;
            *digit = carry % 58;
            carry /= 58;
        }
        while carry > 0 {
            digits.push(carry % 58);
            carry /= 58;
        }
    }
    // A zero byte before all others is a digit of its own.
    let zeros = bytes.iter().take_while(|byte| **byte == 0).map(|_zero| 0);
    let digits = zeros.chain(digits.into_iter().rev());
    let text = digits.filter_map(|digit| BASE58.get(usize::try_from(digit).ok()?));
    text.map(|digit| char::from(*digit)).collect()
}

/// Whether this text is the peer id of an ed25519 key.
///
/// # Errors
/// What is wrong with it.
pub fn check_peer_id(text: &str) -> Result<(), String> {
    key_of_peer(text).map(|_key| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_id_is_known_and_one_that_was_cut_or_changed_is_not() {
        let good = "12D3KooWK99VoVxNE7XzyBwXEzW7xhK7Gpv85r9F3V3fyKSUKPH5";
        assert_eq!(key_of_peer(good).map(|key| peer_of_key(&key)), Ok(good.to_owned()));
        for bad in ["", "12D3KooW", &good[..51], &format!("{good}1"), &good.replace('K', "l")] {
            assert!(check_peer_id(bad).is_err(), "{bad}");
        }
        let long = check_peer_id(&format!("{good}11"));
        assert_eq!(long, Err("it is longer than a peer id".to_owned()));
    }
}
