//! Rotation of the cluster secret. The log records the phase and the ids of the secrets, and each
//! node follows that record. The secrets themselves never enter the log.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::member::NodeRole;
use crate::time::Time;

/// Identifies a cluster secret without revealing it. It is the `key_id` of the agents' secrets that
/// are encrypted under that secret.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String", extend("pattern" = "^[0-9a-fA-F]{16}$"))]
pub struct SecretId(pub u64);

impl fmt::Display for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for SecretId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = u64::from_str_radix(text, 16).ok().filter(|_id| is_hex);
        id.map(Self).ok_or("the id of a cluster secret has 16 hexadecimal digits")
    }
}

impl TryFrom<String> for SecretId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<SecretId> for String {
    fn from(id: SecretId) -> Self {
        id.to_string()
    }
}

/// The phases of a rotation, in their order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Nodes accept both secrets, and issue certificates from the old one.
    Trust,
    /// Nodes accept both secrets, and issue certificates from the new one.
    Issue,
    /// Nodes accept only the new secret. The rotation is finished.
    Retire,
    /// Nodes accept only the old secret. The rotation was given up.
    Abort,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Trust => "trust",
            Self::Issue => "issue",
            Self::Retire => "retire",
            Self::Abort => "abort",
        })
    }
}

/// The log's record of the latest rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Rotation {
    /// The phase that every node should be in.
    pub phase: Phase,
    /// The secret that is replaced.
    pub old: SecretId,
    /// The secret that replaces it.
    pub new: SecretId,
    /// The time at which the phase began.
    pub updated: Time,
    /// The secrets that no node may accept again, oldest first.
    pub retired: Vec<SecretId>,
}

impl Rotation {
    /// Creates a record in the first phase.
    pub const fn new(old: SecretId, new: SecretId, updated: Time) -> Self {
        Self { phase: Phase::Trust, old, new, updated, retired: Vec::new() }
    }

    /// Whether both secrets are valid.
    pub fn is_open(&self) -> bool {
        self.phase < Phase::Retire
    }

    /// The secrets that the phase prescribes.
    pub const fn secrets(&self) -> SecretsInUse {
        match self.phase {
            Phase::Trust => SecretsInUse { current: self.old, other: Some(self.new) },
            Phase::Issue => SecretsInUse { current: self.new, other: Some(self.old) },
            Phase::Retire => SecretsInUse::only(self.new),
            Phase::Abort => SecretsInUse::only(self.old),
        }
    }
}

/// The secrets whose admin tokens, root certificates and join secrets a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsInUse {
    /// The secret from which certificates are issued, and under which agents' secrets are encrypted.
    pub current: SecretId,
    /// The second secret of an open rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<SecretId>,
}

impl SecretsInUse {
    /// One secret, as outside a rotation.
    pub const fn only(current: SecretId) -> Self {
        Self { current, other: None }
    }

    /// The current secret, and then the other.
    pub fn iter(self) -> impl Iterator<Item = SecretId> {
        std::iter::once(self.current).chain(self.other)
    }

    /// The secrets that a node with these should use, given the log's record. Outside a rotation,
    /// a secret that was never retired stays, because an operator may have replaced it by hand.
    #[must_use]
    pub fn wanted(self, rotation: Option<&Rotation>) -> Self {
        let applies = |it: &&Rotation| it.is_open() || it.retired.contains(&self.current);
        rotation.filter(applies).map_or(Self::only(self.current), Rotation::secrets)
    }
}

/// A change to the log's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationStep {
    /// Starts a rotation, unless another is open.
    Start {
        /// The secret that is replaced.
        old: SecretId,
        /// The secret that replaces it.
        new: SecretId,
    },
    /// Moves the rotation to this new secret on to its next phase, or aborts it.
    Enter(SecretId, Phase),
}

/// The state of a server's `cluster.secret_file`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SecretFile {
    /// The file is in the node's directory, and the node updates it.
    Managed,
    /// The file is elsewhere or read-only, so the operator updates it.
    External,
    /// The file does not hold a secret that is in use.
    Outdated,
}

/// One node's account of its secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct SecretReport {
    /// The secrets behind the credentials that the node's API uses. Absent on a server without
    /// `cluster.secret_file`, and on a worker without credentials from a server that has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<SecretsInUse>,
    /// The state of a server's secret file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<SecretFile>,
    /// Whether the node's admin token comes from its own `api.token_file`, and is not rotated.
    pub has_token_file: bool,
    /// The reason why the node cannot follow the rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A node's progress in a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeProgress {
    /// The node uses the secrets that it should.
    Current,
    /// The node is running but has not reached the phase, so the next phase waits for it.
    Behind,
    /// The node is down, and catches up when it returns.
    Offline,
}

/// A member in a [`SecretStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeSecrets {
    /// The node.
    pub node: NodeId,
    /// The node's role.
    pub role: NodeRole,
    /// The node's progress.
    pub progress: NodeProgress,
    /// The node's own account, which is empty if it did not answer.
    pub report: SecretReport,
}

impl NodeSecrets {
    /// Creates a row.
    pub const fn new(
        node: NodeId,
        role: NodeRole,
        progress: NodeProgress,
        report: SecretReport,
    ) -> Self {
        Self { node, role, progress, report }
    }
}

/// The response to `GET /v1/cluster/secret`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SecretStatus {
    /// The node that answered.
    pub node: NodeId,
    /// The latest rotation, unless the cluster has had none since its creation or last restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
    /// The root certificates that clients should trust, in PEM. Only a server that uses the
    /// cluster's CA gives them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_pem: Option<String>,
    /// The number of agents' secrets that are still encrypted under the rotation's old secret.
    pub secrets_to_reencrypt: usize,
    /// Every member.
    pub nodes: Vec<NodeSecrets>,
}

impl SecretStatus {
    /// The reason why the rotation cannot enter its next phase yet, if there is one.
    pub fn waiting_for(&self) -> Option<String> {
        if let Some(it) = self.nodes.iter().find(|it| it.progress == NodeProgress::Behind) {
            let problem = it.report.problem.as_ref().map(|problem| format!(": {problem}"));
            return Some(format!("{} is behind{}", it.node, problem.unwrap_or_default()));
        }
        let servers = || self.nodes.iter().filter(|it| it.role.is_server());
        let offline = servers().filter(|it| it.progress == NodeProgress::Offline).count();
        // Otherwise the loss of one machine could take the only copy of the new secret.
        if 2 * offline >= servers().count() {
            return Some(format!("{offline} of {} servers are offline", servers().count()));
        }
        let count = self.secrets_to_reencrypt;
        (count > 0).then(|| format!("{count} of the agents' secrets still use the old key"))
    }
}

/// The body of `POST /v1/cluster/secret`, which starts a rotation. `Debug` omits the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewClusterSecret {
    /// The new secret: 32 to 1,024 random characters.
    #[schemars(length(min = 32, max = 1024))]
    pub secret: String,
}

impl fmt::Debug for NewClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NewClusterSecret(..)")
    }
}

/// The body of `PUT /v1/cluster/secret/phase`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPhase {
    /// The rotation's new secret, so that a late request cannot affect another rotation.
    pub new: SecretId,
    /// The next phase, or `abort`.
    pub phase: Phase,
}

/// The response to a change of phase. `Debug` omits the token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PhaseEntered {
    /// The record after the change. The nodes follow it within seconds.
    pub rotation: Rotation,
    /// The admin token that replaces the caller's: the new one at the start, and the old one if the
    /// new one has aborted the rotation. Absent if the server has an `api.token_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_token: Option<String>,
}

impl PhaseEntered {
    /// Creates a response.
    pub const fn new(rotation: Rotation, admin_token: Option<String>) -> Self {
        Self { rotation, admin_token }
    }
}

impl fmt::Debug for PhaseEntered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PhaseEntered").field("rotation", &self.rotation).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLDEST: SecretId = SecretId(1);
    const OLD: SecretId = SecretId(2);
    const NEW: SecretId = SecretId(3);
    const BY_HAND: SecretId = SecretId(4);

    #[test]
    fn node_follows_an_open_rotation_and_otherwise_leaves_only_a_retired_secret() {
        let wanted = |current, phase, retired: &[SecretId]| {
            let rotation =
                Rotation { phase, retired: retired.into(), ..Rotation::new(OLD, NEW, Time(1)) };
            let wanted = SecretsInUse { current, other: Some(NEW) }.wanted(Some(&rotation));
            wanted.iter().collect::<Vec<_>>()
        };
        for current in [OLDEST, OLD, BY_HAND] {
            assert_eq!(wanted(current, Phase::Trust, &[OLDEST]), [OLD, NEW]);
            assert_eq!(wanted(current, Phase::Issue, &[OLDEST]), [NEW, OLD]);
        }
        assert_eq!(wanted(OLDEST, Phase::Retire, &[OLDEST, OLD]), [NEW]);
        assert_eq!(wanted(NEW, Phase::Abort, &[NEW]), [OLD]);
        assert_eq!(wanted(BY_HAND, Phase::Retire, &[OLD]), [BY_HAND]);
        let restored = SecretsInUse { current: OLD, other: Some(NEW) };
        assert_eq!(restored.wanted(None), SecretsInUse::only(OLD));
    }

    #[test]
    fn next_phase_waits_for_running_nodes_and_a_majority_of_servers() {
        use NodeProgress::{Behind, Current, Offline};
        let waiting_for = |servers: &[NodeProgress], worker| {
            let all = servers.iter().map(|it| (NodeRole::Server, *it));
            let nodes = all.chain([(NodeRole::Worker, worker)]).zip(1..).map(|((role, it), id)| {
                NodeSecrets::new(NodeId(id), role, it, SecretReport::default())
            });
            SecretStatus { nodes: nodes.collect(), ..SecretStatus::default() }.waiting_for()
        };
        assert_eq!(waiting_for(&[Current, Current, Offline], Offline), None);
        assert_eq!(waiting_for(&[Current], Behind).as_deref(), Some("n2 is behind"));
        assert!(waiting_for(&[Current, Offline], Current).is_some());
    }

    #[test]
    fn id_has_one_text_form() {
        assert_eq!("00000000000000ab".parse(), Ok(SecretId(0xab)));
        assert_eq!(SecretId(0xab).to_string(), "00000000000000ab");
        for bad in ["", "ab", "+0000000000000ab", "00000000000000abc"] {
            assert!(bad.parse::<SecretId>().is_err(), "{bad}");
        }
    }
}
