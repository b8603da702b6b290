//! `quorate apply` and `quorate export`: a cluster's setup as a file.
//!
//! The file (`file`) and the cluster (`live`) are both read into [`Definitions`], which hold the
//! API's own types. Only these are compared, so a setting for which the file has no key still counts
//! as a difference, and fails an export.

mod apply;
mod builtins;
mod check;
mod components;
mod export;
mod file;
mod live;
mod plan;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::plugin::{Publisher, PublisherKey};
use quorate_types::policy_slot::{AppliedPolicy, PolicySlotName};
use quorate_types::queue::ScopedName;
use quorate_types::quota::Quota;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::{Digest, Payload};

const FILE_NAME: &str = "setup.toml";

type Definitions = BTreeMap<Id, Definition>;
type Blobs = BTreeMap<Digest, Bytes>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Id {
    Publisher(PublisherKey),
    Deployment(DeploymentName),
    Policy(PolicySlotName),
    Quota(ScopedName),
    Schedule(ScopedName),
}

impl Id {
    const fn kind(&self) -> &'static str {
        match self {
            Self::Publisher(_) => "publisher",
            Self::Deployment(_) => "deployment",
            Self::Policy(_) => "policy",
            Self::Quota(_) => "quota",
            Self::Schedule(_) => "schedule",
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Publisher(key) => key.to_string(),
            Self::Deployment(id) => id.name.clone(),
            Self::Policy(slot) => slot.to_string(),
            Self::Quota(id) | Self::Schedule(id) => id.name.clone(),
        }
    }

    /// `None` for an entry that concerns all namespaces.
    fn namespace(&self) -> Option<&str> {
        match self {
            Self::Publisher(_) => None,
            Self::Deployment(id) => Some(&id.namespace),
            Self::Policy(slot) => slot.scope.namespace.as_deref(),
            Self::Quota(id) | Self::Schedule(id) => Some(&id.namespace),
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A slot's name includes its namespace.
        match self.namespace().filter(|_namespace| !matches!(self, Self::Policy(_))) {
            Some(namespace) => write!(f, "{} {namespace}/{}", self.kind(), self.name()),
            None => write!(f, "{} {}", self.kind(), self.name()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Definition {
    Publisher(Publisher),
    Deployment(DeploymentName, Digest, Box<DeploymentSpec>),
    Policy(PolicySlotName, AppliedPolicy),
    Quota(ScopedName, Box<Quota>),
    Schedule(Box<ScheduleSpec>),
}

impl Definition {
    fn id(&self) -> Id {
        match self {
            Self::Publisher(publisher) => Id::Publisher(publisher.key),
            Self::Deployment(id, ..) => Id::Deployment(id.clone()),
            Self::Policy(slot, _policy) => Id::Policy(slot.clone()),
            Self::Quota(id, _quota) => Id::Quota(id.clone()),
            Self::Schedule(spec) => Id::Schedule(spec.id()),
        }
    }

    const fn component(&self) -> Option<Digest> {
        match self {
            Self::Deployment(_id, digest, _spec) => Some(*digest),
            Self::Policy(_slot, policy) => Some(policy.digest),
            Self::Publisher(_) | Self::Quota(..) | Self::Schedule(_) => None,
        }
    }

    const fn component_mut(&mut self) -> Option<&mut Digest> {
        match self {
            Self::Deployment(_id, digest, _spec) => Some(digest),
            Self::Policy(_slot, policy) => Some(&mut policy.digest),
            Self::Publisher(_) | Self::Quota(..) | Self::Schedule(_) => None,
        }
    }

    fn limits_namespace(&self) -> bool {
        matches!(self, Self::Quota(_id, quota) if quota.is_for_namespace())
    }

    /// The blobs that the cluster must hold for the definition.
    fn blobs(&self) -> Vec<Digest> {
        let mut digests = Vec::from_iter(self.component());
        if let Self::Deployment(.., spec) = self {
            digests.extend(spec.mounts.values().map(|mount| mount.digest));
        }
        if let Self::Schedule(spec) = self
            && let Payload::Blob { digest, .. } = spec.task.input
        {
            digests.push(digest);
        }
        digests
    }
}
