//! The names of the slots that hold policies.
//!
//! `balancer` and `failure` serve the whole cluster. A *scoped* slot, such as
//! `balancer/capability=llm` or `failure/namespace=shop/capability=mail`, serves only some work.

use std::cmp::Ordering;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::Requirements;
use crate::error::{RequestError, check_size};
use crate::id::Digest;
use crate::limits::NAMESPACE_BYTES_MAX;
use crate::policy_rules::PolicyRules;

/// The most scoped slots in a cluster. Each failure policy among them has an instance on each node.
pub const SCOPES_MAX: usize = 128;
/// The most scoped slots that name one namespace, so that no tenant uses up all of them.
pub const NAMESPACE_SCOPES_MAX: usize = 16;

const NAMESPACE: &str = "/namespace=";
const CAPABILITY: &str = "/capability=";

/// The two kinds of policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyKind {
    /// Chooses the agent for each attempt.
    Balancer,
    /// Decides what follows a failed attempt.
    Failure,
}

impl PolicyKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Balancer, Self::Failure];

    /// The name of the slot that serves the whole cluster.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Balancer => "balancer",
            Self::Failure => "failure",
        }
    }

    /// The kind of a slot, with or without a scope. `None` for any other slot, such as an agent's.
    pub fn of_slot(slot: &str) -> Option<Self> {
        let name = slot.split_once('/').map_or(slot, |(name, _scope)| name);
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// The handling of a request on which a balancer fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum OnError {
    /// The native fallback picks until a new instance is ready.
    #[default]
    Fallback,
    /// The request fails, and the others wait for a new instance.
    Reject,
}

/// A policy as it was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AppliedPolicy {
    /// The policy's name.
    pub name: String,
    /// The component's blob.
    pub digest: Digest,
    /// The configuration, which may be empty.
    pub config: String,
    /// A balancer's rules. Absent if they are the default.
    #[serde(default, skip_serializing_if = "PolicyRules::is_default")]
    pub rules: PolicyRules,
}

impl AppliedPolicy {
    /// Describes a policy.
    pub const fn new(name: String, digest: Digest, config: String) -> Self {
        Self { name, digest, config, rules: PolicyRules::new(OnError::Fallback, None) }
    }
}

/// The policies in a slot, with their configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SlotPolicies {
    /// The active policy. There is none while the slot uses the default or inherits its policy, or
    /// if its policy was withdrawn.
    pub active: Option<AppliedPolicy>,
    /// The policy in a shadow or canary stage.
    pub candidate: Option<AppliedPolicy>,
}

/// Whether a slot holds a policy for only some work.
pub fn is_scoped(slot: &str) -> bool {
    PolicyKind::of_slot(slot).is_some_and(|kind| kind.name() != slot)
}

/// The work that a policy serves. The default is all work.
///
/// Scopes are ordered by precedence: a namespace with a capability, a capability, a namespace, and
/// the cluster. Among equals, the capability that sorts first wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyScope {
    /// Only work in this namespace.
    pub namespace: Option<String>,
    /// Only work that requires this capability.
    pub capability: Option<String>,
}

impl PolicyScope {
    /// Whether the scope includes work with these requirements.
    pub fn covers(&self, wanted: &Requirements) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| *namespace == wanted.namespace)
            && self.capability.as_ref().is_none_or(|it| wanted.capabilities.names().contains(it))
    }

    /// Whether the scope includes all work of another, which is narrower.
    pub fn encloses(&self, other: &Self) -> bool {
        let admits = |own: &Option<String>, other: &Option<String>| own.is_none() || own == other;
        self != other
            && admits(&self.namespace, &other.namespace)
            && admits(&self.capability, &other.capability)
    }

    fn precedence(&self) -> impl Ord + '_ {
        (self.capability.is_none(), self.namespace.is_none(), &self.capability, &self.namespace)
    }
}

impl Ord for PolicyScope {
    fn cmp(&self, other: &Self) -> Ordering {
        self.precedence().cmp(&other.precedence())
    }
}

impl PartialOrd for PolicyScope {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A slot that holds a policy. Its text is the slot's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicySlotName {
    /// The kind of policy.
    pub kind: PolicyKind,
    /// The work that the policy serves.
    pub scope: PolicyScope,
}

impl PolicySlotName {
    /// Parses a slot's name. Returns `None` if it is not that of a policy.
    pub fn parse(slot: &str) -> Option<Self> {
        let kind = PolicyKind::of_slot(slot)?;
        let rest = slot.strip_prefix(kind.name())?;
        let (rest, capability) = match rest.split_once(CAPABILITY) {
            Some((rest, capability)) => (rest, Some(capability.to_owned())),
            None => (rest, None),
        };
        let namespace = match rest {
            "" => None,
            rest => Some(rest.strip_prefix(NAMESPACE)?.to_owned()),
        };
        Some(Self { kind, scope: PolicyScope { namespace, capability } })
    }

    /// Validates the names in the scope. Fails with `Invalid` or `TooLarge`.
    pub fn check(&self) -> Result<(), RequestError> {
        let PolicyScope { namespace, capability } = &self.scope;
        for (what, name) in [("namespace", namespace), ("capability", capability)] {
            let Some(name) = name else { continue };
            if name.is_empty() {
                return Err(RequestError::Invalid(format!("the {what} of the scope is empty")));
            }
            check_size(&format!("the {what} of the scope"), name.len(), NAMESPACE_BYTES_MAX)?;
        }

        if namespace.as_ref().is_some_and(|namespace| namespace.contains(CAPABILITY)) {
            let reason = format!("a namespace that contains `{CAPABILITY}` cannot have a policy");
            return Err(RequestError::Invalid(reason));
        }
        Ok(())
    }

    /// The flags that select this slot in a `quorate policy` command, each after a space.
    pub fn flags(&self) -> String {
        let PolicyScope { namespace, capability } = &self.scope;
        let kind = (self.kind == PolicyKind::Failure).then(|| " --slot failure".to_owned());
        let namespace = namespace.as_ref().map(|name| format!(" --for-namespace {name}"));
        let capability = capability.as_ref().map(|name| format!(" --capability {name}"));
        [kind, namespace, capability].into_iter().flatten().collect()
    }
}

impl From<PolicyKind> for PolicySlotName {
    fn from(kind: PolicyKind) -> Self {
        Self { kind, scope: PolicyScope::default() }
    }
}

impl fmt::Display for PolicySlotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.name())?;
        if let Some(namespace) = &self.scope.namespace {
            write!(f, "{NAMESPACE}{namespace}")?;
        }
        if let Some(capability) = &self.scope.capability {
            write!(f, "{CAPABILITY}{capability}")?;
        }
        Ok(())
    }
}

/// A request about one policy slot, which is named first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotRequest {
    /// Reads this node's statistics per version. The leader sends this to each member.
    Stats(String),
    /// Reads those statistics as the leader has aggregated them over all nodes.
    CanaryStats(String),
    /// Lists up to this many of the slot's latest decisions on this node, oldest first. Answered by
    /// `Reply::DetailedDecisions` or `Reply::FailureDecisions`.
    Decisions(String, u32),
    /// Removes a scoped slot with its history.
    Remove(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(slot: &str) -> PolicyScope {
        PolicySlotName::parse(slot).expect("a policy slot").scope
    }

    #[test]
    fn name_survives_parsing() {
        for slot in [
            "balancer",
            "failure/namespace=a/b",
            "balancer/capability=x/capability=y",
            "balancer/namespace=a/capability=/namespace=b",
        ] {
            let name = PolicySlotName::parse(slot).expect("a policy slot");
            assert_eq!((name.to_string().as_str(), name.check()), (slot, Ok(())));
        }
        for slot in ["agent/x", "balancer/", "balancer/llm", "balancers"] {
            assert_eq!(PolicySlotName::parse(slot), None, "{slot}");
        }
        assert!(
            PolicySlotName::parse("balancer/capability=").is_some_and(|it| it.check().is_err())
        );
    }

    #[test]
    fn narrower_scope_comes_first() {
        let ordered = [
            "balancer/namespace=a/capability=z",
            "balancer/capability=gpu",
            "balancer/capability=llm",
            "balancer/namespace=a",
            "balancer",
        ];
        assert!(ordered.map(scope).is_sorted());
        let enclosing = ordered.map(|slot| scope(slot).encloses(&scope(ordered[0])));
        assert_eq!(enclosing, [false, false, false, true, true]);
    }
}
