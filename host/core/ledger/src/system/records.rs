//! The records that several parts of the system state machine share.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::agent::{AgentOptions, Promoted};
use quorate_types::deployment::{DeploymentName, DeploymentSpec, NodeReport};
use quorate_types::error::stored;
use quorate_types::plugin::{PublisherKey, Version};
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::{OnError, PolicyKind, is_scoped};
use quorate_types::recovery::Loss;
use quorate_types::routing::AgentProfile;
use quorate_types::secret::EncryptedSecret;
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, Incarnation, Index, NodeId, PolicyEpoch, Time,
};

use crate::command::{SLOT_BALANCER, SLOT_FAILURE};
use crate::feature_level::FEATURE_LEVEL_FAILURE_HANDLING;
use crate::set_hash::{Canonical, HashWriter, canonical};

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The node's incarnation, from 1.
    pub incarnation: Incarnation,
    /// The node's name in the config file.
    pub name: String,
    /// The node's API address, if it is advertised.
    pub api: Option<String>,
    /// The random id that the node chose at startup.
    pub boot: u64,
    /// The reason that this incarnation ended, if it has.
    pub down: Option<String>,
}

/// The end of an agent's incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retired {
    /// The ledger time of retirement.
    pub at: Time,
    /// The reason for retirement.
    pub reason: String,
}

/// A registered agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Agent {
    /// The agent's id.
    pub id: AgentId,
    /// The agent's incarnation, from 1.
    pub incarnation: Incarnation,
    /// The specification from the registration.
    pub spec: AgentSpec,
    /// Set once this incarnation has ended.
    pub retired: Option<Retired>,
    /// The time at which the agent was last seen, while it is marked as down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down: Option<Time>,
    /// The role that the agent shares with its standbys or its primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The name of a hosted agent's plugin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<String>,
    /// The cause that ended the latest incarnation that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Loss>,
    /// The optional parts of the registration.
    #[serde(default, skip_serializing_if = "AgentOptions::is_default")]
    pub options: AgentOptions,
    /// The routing inputs from the registration. A replica has those of its deployment instead.
    #[serde(default, skip_serializing_if = "AgentProfile::is_default")]
    pub profile: AgentProfile,
    /// The civil time of the registration, if the profile has a version or a capability that pauses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registered: Option<Time>,
}

canonical!(AgentOptions { calls, queues, deployment, swarms });

impl Canonical for Agent {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            id,
            incarnation,
            spec,
            retired,
            down,
            role,
            plugin,
            ended,
            options,
            profile,
            registered,
        } = self;
        (*id, *incarnation).write(out);
        spec.write(out);
        retired.write(out);
        // These fields are absent below feature level 11, and then add nothing to the digest.
        if down.is_some() || role.is_some() || plugin.is_some() || ended.is_some() {
            (*down, *ended).write(out);
            role.write(out);
            plugin.write(out);
        }
        // The same holds for the options below feature level 13.
        if !options.is_default() {
            "options".write(out);
            options.write(out);
        }
        // And for the profile below feature level 26.
        if !profile.is_default() {
            "profile".write(out);
            profile.labels.write(out);
            (profile.weight, profile.passthrough).write(out);
        }
        // And for these below feature level 27.
        if profile.describes_runs() {
            "runs".write(out);
            profile.version.write(out);
            profile.pausing.write(out);
            registered.write(out);
        }
        if let Some(failing) = &profile.failing {
            "failing".write(out);
            failing.write(out);
        }
        if profile.streamed_bodies {
            "streamed bodies".write(out);
        }
        if !profile.sources.is_empty() {
            Digest::of(&quorate_types::cbor::encode(&profile.sources)).write(out);
        }
    }
}

/// An agent's place in a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// The name of the role's first primary.
    pub name: String,
    /// Whether the agent is a standby rather than the primary.
    pub standby: bool,
    /// The agent that this one named in `standby_for`.
    pub declared: Option<String>,
    /// The name under which the role's durable keys are stored.
    pub keys: String,
    /// The capabilities that the agent took over when it was promoted.
    pub inherited: CapabilitySet,
    /// The agent's latest promotion.
    pub promoted: Option<Promoted>,
}

canonical!(Role { name, standby, declared, keys, inherited, promoted });

impl Agent {
    /// Whether calls may be routed to the agent.
    pub const fn takes_calls(&self) -> bool {
        self.spec.hosted || self.options.calls
    }

    /// Whether the agent's own node has the progress of its tasks. A worker from source is hosted,
    /// but sends its reports to the shard's leader, as an external one does.
    pub const fn reports_to_its_node(&self) -> bool {
        self.spec.hosted && self.profile.sources.is_empty()
    }

    /// Whether the agent takes the tasks of this queue.
    pub fn serves(&self, queue: &str) -> bool {
        self.options.queues.is_empty() || self.options.queues.contains(queue)
    }

    /// Whether the agent may be given work: it is neither retired, down nor a standby.
    pub fn is_active(&self) -> bool {
        self.is_present() && !self.is_standby()
    }

    /// Whether the agent gets no work until it is promoted.
    pub fn is_standby(&self) -> bool {
        self.role.as_ref().is_some_and(|role| role.standby)
    }

    /// The name under which the agent's durable keys are stored: that of its role's first plugin,
    /// its own plugin, or itself.
    pub fn key_owner(&self) -> &str {
        self.role.as_ref().map_or_else(|| self.own_keys(), |role| &role.keys)
    }

    /// Whether a promotion ended the agent's incarnation, and the agent has not returned or left.
    pub(crate) fn is_fenced(&self) -> bool {
        self.retired.as_ref().is_some_and(|retired| stored::is_fenced(&retired.reason))
    }

    pub(crate) fn promotion(&self) -> Option<&Promoted> {
        self.role.as_ref()?.promoted.as_ref()
    }

    pub(super) fn own_keys(&self) -> &str {
        self.plugin.as_deref().unwrap_or(&self.spec.name)
    }

    pub(crate) const fn is_present(&self) -> bool {
        self.retired.is_none() && self.down.is_none()
    }

    pub(super) fn role_key(&self) -> Option<(String, String)> {
        Some((self.spec.namespace.clone(), self.role.as_ref()?.name.clone()))
    }

    /// Adds the capabilities that the agent has taken over to its own.
    pub(super) fn with_inherited(mut self) -> Self {
        if let Some(role) = &self.role {
            let all = self.spec.capabilities.names().iter().chain(role.inherited.names());
            self.spec.capabilities = all.cloned().collect();
        }
        self
    }
}

/// A policy version in a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The slot.
    pub slot: String,
    /// The policy's name.
    pub name: String,
    /// The digest of the component's blob.
    pub digest: Digest,
    /// The WIT world that the component targets.
    pub world: String,
    /// The configuration passed to the policy.
    pub config: Bytes,
    /// The version's epoch, from 1. Epoch 0 is the native default, before any activation.
    pub epoch: PolicyEpoch,
    /// The log index that activated the version.
    pub index: Index,
    /// A balancer's rules.
    #[serde(default, skip_serializing_if = "PolicyRules::is_default")]
    pub rules: PolicyRules,
    /// The version's signer, or its withdrawal. Requires feature level 28.
    #[serde(default, skip_serializing_if = "Standing::is_unreviewed")]
    pub standing: Standing,
}

/// The trust on which a version of a balancer or a failure policy runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The version was stored below feature level 28, or is an agent or a native default.
    #[default]
    Unreviewed,
    /// The cluster has accepted the version without a signature.
    Unsigned,
    /// The version runs for as long as this publisher is trusted.
    Signed(PublisherKey),
    /// The version must not run. It stays in its slot, so that its requests fail.
    Withdrawn,
}

impl Standing {
    fn is_unreviewed(&self) -> bool {
        *self == Self::Unreviewed
    }
}

impl Policy {
    /// Whether no other policy may pick in this version's place.
    pub fn fails_closed(&self) -> bool {
        self.rules.on_error == OnError::Reject
    }

    /// Whether the version is withdrawn, and only keeps other policies out of its slot.
    pub fn is_withdrawn(&self) -> bool {
        self.standing == Standing::Withdrawn
    }

    /// The policy of an empty slot: the native default, which has no component. In a scoped slot,
    /// it stands for the policy of the enclosing scope.
    pub(crate) fn native(slot: &str) -> Self {
        let name = match slot {
            SLOT_FAILURE => "standard",
            scoped if is_scoped(scoped) => "inherited",
            _other => "default",
        };
        Self {
            slot: slot.to_owned(),
            name: name.to_owned(),
            digest: Digest::default(),
            world: String::new(),
            config: Bytes::new(),
            epoch: PolicyEpoch(0),
            index: Index(0),
            rules: PolicyRules::default(),
            standing: Standing::Unreviewed,
        }
    }
}

pub(super) fn is_failure_slot(slot: &str, level: u32) -> bool {
    PolicyKind::of_slot(slot) == Some(PolicyKind::Failure)
        && level >= FEATURE_LEVEL_FAILURE_HANDLING
}

/// Whether every binary has a native default for the slot. An agent's slot has none.
pub(super) fn has_default(slot: &str, level: u32) -> bool {
    slot == SLOT_BALANCER || is_scoped(slot) || is_failure_slot(slot, level)
}

canonical!(Node { id, incarnation, name, api, boot, down });
canonical!(Retired { at, reason });

impl Canonical for Policy {
    fn write(&self, out: &mut HashWriter) {
        let Self { slot, name, digest, world, config, epoch, index, rules, standing } = self;
        slot.write(out);
        name.write(out);
        digest.write(out);
        world.write(out);
        config.write(out);
        epoch.write(out);
        index.write(out);
        // The default rules add nothing, so the digest matches that of older feature levels.
        if !rules.is_default() {
            Digest::of(&quorate_types::cbor::encode(rules)).write(out);
        }
        if !standing.is_unreviewed() {
            Digest::of(&quorate_types::cbor::encode(standing)).write(out);
        }
    }
}

/// A component, and the replicas that run it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deployment {
    /// The namespace and the name.
    pub id: DeploymentName,
    /// The log index of creation, which no other deployment has.
    pub created: Index,
    /// The log index of the latest change that nodes must load.
    pub revision: Index,
    /// The log index of the latest change. It fences placements that were planned earlier.
    pub changed: Index,
    /// The name that the component declares.
    pub plugin: String,
    /// The component's blob.
    pub digest: Digest,
    /// The component's version, if a trusted publisher signed it.
    pub version: Option<Version>,
    /// The component that a rollback restores.
    pub previous: Option<(Digest, Option<Version>)>,
    /// The placement and the settings.
    pub spec: DeploymentSpec,
    /// Whether the record is removed with its last replica.
    pub undeployed: bool,
    /// The replicas by number, from 1.
    pub replicas: BTreeMap<u32, Replica>,
    /// The latest report of each node that has replicas, or has refused them.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// Whether the component holds a worker's source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_source: bool,
    /// The earlier components of a deployment from source that runs may stay with, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Digest>,
}

/// The placement of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// The log index of the placement.
    pub placed: Index,
    /// The ledger time since which the replica gets no new work.
    pub stopping: Option<Time>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Secret {
    pub(crate) value: EncryptedSecret,
    /// The civil time at which the value was set.
    pub(crate) updated: Time,
}

impl Secret {
    pub(super) const fn without_ciphertext(&self) -> Self {
        Self { value: self.value.without_ciphertext(), updated: self.updated }
    }
}
