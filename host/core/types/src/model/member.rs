//! Requests that change a cluster's members, voters and leaders, and the encoding of peer ids.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::id::{Digest, GroupId, NodeId};

/// A node to add to the cluster, or a member's new address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The node's id, greater than every id used before.
    pub id: NodeId,
    /// The node's display name.
    pub name: String,
    /// The node's peer id, as printed by `quorate node id`.
    pub peer: String,
    /// The address on which the node listens for peers.
    pub address: SocketAddr,
}

/// A group's new voter set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewVoters {
    /// The group.
    pub group: GroupId,
    /// The complete set of voters.
    pub voters: BTreeSet<NodeId>,
}

/// A request to raise the cluster's feature level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewLevel {
    /// The new level. `None` selects the highest level that every member supports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

/// A request to transfer a group's leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewLeader {
    /// The group.
    pub group: GroupId,
    /// The target voter. With `None`, the leader picks the most up-to-date voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// A membership change. Every change is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Admits a node, which may then connect and replicates every group as a learner.
    Add(NewMember),
    /// Removes a node that votes in no group. Its connections close, and its id is never reused.
    Remove(NodeId),
    /// Changes a group's voters by joint consensus.
    Voters(NewVoters),
    /// Transfers a group's leadership.
    Lead(NewLeader),
    /// Raises the feature level, which can never be lowered.
    Level(NewLevel),
    /// Protects these nodes from removal until the group's next reservation. A group's leader sends
    /// this before changing its voters; the API never does.
    Reserve(NewVoters),
}

impl MemberRequest {
    /// The group whose leader executes the request.
    pub const fn group(&self) -> GroupId {
        match self {
            Self::Add(_) | Self::Remove(_) | Self::Level(_) | Self::Reserve(_) => GroupId::SYSTEM,
            Self::Voters(voters) => voters.group,
            Self::Lead(leader) => leader.group,
        }
    }
}

/// The prefix of an ed25519 peer id: an identity multihash of 36 bytes, which wrap a 32-byte key.
const PEER_ID_PREFIX: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];
const PEER_BYTES: usize = PEER_ID_PREFIX.len() + 32;
const BASE58: &[u8] = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";

/// Extracts the ed25519 public key from a peer id. A truncated id is rejected here, instead of
/// showing up later as a peer that never connects.
pub fn key_of_peer(text: &str) -> Result<Digest, String> {
    let mut bytes = [0_u8; PEER_BYTES];
    for digit in text.bytes() {
        let Some(value) = BASE58.iter().position(|known| *known == digit) else {
            return Err(format!("invalid character `{}` in the peer id", char::from(digit)));
        };
        let mut carry = u32::try_from(value).unwrap_or(0);
        for byte in bytes.iter_mut().rev() {
            carry += u32::from(*byte) * 58;
            *byte = u8::try_from(carry & 0xff).unwrap_or(0);
            carry >>= 8;
        }
        if carry > 0 {
            return Err("the peer id is too long".to_owned());
        }
    }
    match bytes.split_first_chunk() {
        Some((prefix, key)) if *prefix == PEER_ID_PREFIX => {
            Ok(Digest(key.try_into().unwrap_or_default()))
        }
        Some(_) | None => Err("not an ed25519 peer id, which starts with 12D3KooW".to_owned()),
    }
}

/// The peer id of an ed25519 public key.
pub fn peer_of_key(key: &Digest) -> String {
    let bytes = [&PEER_ID_PREFIX[..], &key.0].concat();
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
    // Base58 encodes each leading zero byte as its own digit.
    let zeros = bytes.iter().take_while(|byte| **byte == 0).map(|_zero| 0);
    let digits = zeros.chain(digits.into_iter().rev());
    let text = digits.filter_map(|digit| BASE58.get(usize::try_from(digit).ok()?));
    text.map(|digit| char::from(*digit)).collect()
}

/// Validates an ed25519 peer id.
pub fn check_peer_id(text: &str) -> Result<(), String> {
    key_of_peer(text).map(|_key| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_id_round_trips_and_rejects_corruption() {
        let good = "12D3KooWK99VoVxNE7XzyBwXEzW7xhK7Gpv85r9F3V3fyKSUKPH5";
        assert_eq!(key_of_peer(good).map(|key| peer_of_key(&key)), Ok(good.to_owned()));
        for bad in ["", "12D3KooW", &good[..51], &format!("{good}1"), &good.replace('K', "l")] {
            assert!(check_peer_id(bad).is_err(), "{bad}");
        }
        let long = check_peer_id(&format!("{good}11"));
        assert_eq!(long, Err("the peer id is too long".to_owned()));
    }
}
