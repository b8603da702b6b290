//! The roles and labels of members, requests that change members, voters and leaders, and the
//! encoding of peer ids.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Joiner;
use crate::id::{Digest, GroupId, NodeId};
use crate::restriction::{Restriction, WithRestriction};
use crate::view::MemberView;

const LABELS_MAX: usize = 32;
const LABEL_KEY_BYTES_MAX: usize = 63;
pub(crate) const LABEL_VALUE_BYTES_MAX: usize = 128;

/// A member's part in the cluster, which is fixed when the member is admitted.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// Replicates every Raft group, and may vote.
    #[default]
    Server,
    /// Hosts agents and serves the API, but is in no Raft group.
    Worker,
}

impl NodeRole {
    /// Whether this is [`Self::Server`].
    pub const fn is_server(&self) -> bool {
        matches!(self, Self::Server)
    }

    /// Whether this is [`Self::Worker`].
    pub const fn is_worker(&self) -> bool {
        matches!(self, Self::Worker)
    }
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if self.is_worker() { "worker" } else { "server" })
    }
}

impl FromStr for NodeRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut roles = [Self::Server, Self::Worker].into_iter();
        let found = roles.find(|role| text.eq_ignore_ascii_case(&role.to_string()));
        found.ok_or_else(|| format!("unknown node role `{text}`; choose server or worker"))
    }
}

/// A node's labels, by which deployments select it.
pub type Labels = BTreeMap<String, String>;

/// Validates the number and the form of a node's labels.
pub fn check_labels(labels: &Labels) -> Result<(), String> {
    if labels.len() > LABELS_MAX {
        return Err(format!("a node has at most {LABELS_MAX} labels, not {}", labels.len()));
    }
    labels.iter().try_for_each(|(key, value)| check_label(key, value))
}

/// Parses and validates `KEY=VALUE`.
pub fn parse_label(text: &str) -> Result<(String, String), String> {
    let invalid = || format!("invalid label {text:?}; write KEY=VALUE, such as zone=a");
    let (key, value) = text.split_once('=').ok_or_else(invalid)?;
    check_label(key, value).map(|()| (key.to_owned(), value.to_owned()))
}

fn check_label(key: &str, value: &str) -> Result<(), String> {
    check_label_within(key, value, LABEL_VALUE_BYTES_MAX)
}

pub(crate) fn check_label_within(
    key: &str,
    value: &str,
    value_bytes_max: usize,
) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._/-".contains(&byte);
    if !(1..=LABEL_KEY_BYTES_MAX).contains(&key.len()) || !key.bytes().all(is_allowed) {
        return Err(format!(
            "invalid label key {key:?}; use 1 to {LABEL_KEY_BYTES_MAX} letters, digits, `.`, `_`, \
             `/` and `-`"
        ));
    }
    if value.len() > value_bytes_max || value.chars().any(char::is_control) {
        return Err(format!(
            "invalid value of label `{key}`; use at most {value_bytes_max} bytes, and no \
             control characters"
        ));
    }
    Ok(())
}

/// A member with its role and labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberDetail {
    /// The member's identity and status.
    #[serde(flatten)]
    pub member: MemberView,
    /// The member's role.
    #[serde(default)]
    pub role: NodeRole,
    /// The member's labels.
    #[serde(default)]
    pub labels: Labels,
}

/// The response to `GET /v1/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberDetails {
    /// The members, ordered by id.
    pub members: Vec<WithRestriction<MemberDetail>>,
}

/// A request about worker nodes or labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Lists the members as this node sees them, with their roles and labels.
    List,
    /// Like `Request::Join`, but admits a worker.
    Join(Option<Digest>, Joiner),
    /// Admits a worker under a chosen id.
    Admit(NodeId, Joiner),
    /// Replaces a member's labels. The member sends this.
    SetLabels(NodeId, Labels),
    /// Waits until every reachable worker has the writes that were acknowledged so far.
    Sync,
    /// Restricts a worker, or replaces its restriction by one with no further namespace.
    Restrict(NodeId, Restriction),
    /// Like `Admit`, and gives a new member the default restriction. Needs feature level 28.
    AdmitRestricted(NodeId, Joiner),
}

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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewVoters {
    /// The group.
    pub group: GroupId,
    /// The complete set of voters.
    pub voters: BTreeSet<NodeId>,
}

/// A request to raise the cluster's feature level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewLevel {
    /// The new level. `None` selects the highest level that every member supports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

/// A request to transfer a group's leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// Like `Remove`, even if the node may have the only copy of a blob.
    ForceRemove(NodeId),
}

impl MemberRequest {
    /// The group whose leader executes the request.
    pub const fn group(&self) -> GroupId {
        match self {
            Self::Add(_)
            | Self::Remove(_)
            | Self::ForceRemove(_)
            | Self::Level(_)
            | Self::Reserve(_) => GroupId::SYSTEM,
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
    fn labels_are_validated() {
        assert_eq!(parse_label("zone=a=b"), Ok(("zone".to_owned(), "a=b".to_owned())));
        for bad in ["zone", "=a", "zo ne=a", "zone=a\n", &format!("k={}", "v".repeat(129))] {
            assert!(parse_label(bad).is_err(), "{bad:?}");
        }
        let labels = |count| (0..count).map(|n| (format!("k{n}"), String::new())).collect();
        assert!(check_labels(&labels(32)).is_ok() && check_labels(&labels(33)).is_err());
    }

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
