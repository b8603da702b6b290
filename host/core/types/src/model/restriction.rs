//! The limits of a restricted worker node. `Restriction::permits` applies them to a request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::id::NodeId;
use crate::kv::key::check_namespace;
use crate::member::{Labels, check_labels};

/// Every node holds the restrictions of all members, and sends them with the member list.
const NAMESPACES_MAX: usize = 64;
const HOSTS_MAX: usize = 16;
const HOST_BYTES_MAX: usize = 253;

/// The restriction of each member that has one.
pub type Restrictions = BTreeMap<NodeId, Arc<Restriction>>;

/// Limits a worker node to the rights of a `worker` token, and to its duties as a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", default, deny_unknown_fields)]
#[schemars(!remote)]
#[non_exhaustive]
pub struct Restriction {
    /// The namespaces that the node may use. Empty for all.
    #[schemars(length(max = NAMESPACES_MAX), inner(length(min = 1)))]
    pub namespaces: BTreeSet<String>,
    /// The node's labels, which it cannot change.
    pub labels: Labels,
    /// The names that its API certificate may have although they do not resolve to its address.
    /// Each is a host name, an IP address or `*.suffix`.
    #[schemars(length(max = HOSTS_MAX), inner(length(min = 1)))]
    pub hosts: BTreeSet<String>,
}

tolerant_in_responses!(Restriction);

impl Restriction {
    /// Creates a restriction to these namespaces, or with none, to the role alone.
    pub fn new(namespaces: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { namespaces: namespaces.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Whether some namespaces are closed to the node.
    pub fn is_limited(&self) -> bool {
        !self.namespaces.is_empty()
    }

    /// Whether the node may use this namespace.
    pub fn allows(&self, namespace: &str) -> bool {
        !self.is_limited() || self.namespaces.contains(namespace)
    }

    /// Whether the node may use every namespace that `other` allows.
    pub fn includes(&self, other: &Self) -> bool {
        !self.is_limited() || other.is_limited() && self.namespaces.is_superset(&other.namespaces)
    }

    /// Validates the number and the form of the namespaces, labels and hosts.
    pub fn check(&self) -> Result<(), String> {
        if self.namespaces.len() > NAMESPACES_MAX || self.hosts.len() > HOSTS_MAX {
            return Err(format!(
                "a restriction has at most {NAMESPACES_MAX} namespaces and {HOSTS_MAX} hosts"
            ));
        }
        let namespaces = self.namespaces.iter().try_for_each(|name| check_namespace(name));
        namespaces.map_err(|error| error.to_string())?;
        check_labels(&self.labels)?;
        self.hosts.iter().try_for_each(|host| check_host(host))
    }
}

fn check_host(host: &str) -> Result<(), String> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_name = host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label);
    if host.len() <= HOST_BYTES_MAX && (is_name || host.parse::<IpAddr>().is_ok()) {
        return Ok(());
    }
    Err(format!("invalid host {host:?}; give a name, an IP address or `*.suffix`, without a port"))
}

impl fmt::Display for Restriction {
    /// Names the namespaces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.namespaces.iter().map(String::as_str).collect();
        match names.len() {
            0 => f.write_str("all namespaces"),
            1 => write!(f, "namespace {}", names.concat()),
            _ => write!(f, "namespaces {}", names.join(", ")),
        }
    }
}

/// A member or an invitation, with its restriction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}WithRestriction")]
pub struct WithRestriction<T> {
    /// The member or the invitation.
    #[serde(flatten)]
    pub record: T,
    /// Absent unless the worker node is restricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restriction: Option<Restriction>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_namespaces_means_all_of_them() {
        let (all, one) = (Restriction::default(), Restriction::new(["a"]));
        let two = Restriction::new(["a", "b"]);
        assert!(all.allows("x") && one.allows("a") && !one.allows("x"));
        assert!(all.includes(&two) && two.includes(&one) && one.includes(&one));
        assert!(!two.includes(&all) && !one.includes(&two));
    }

    #[test]
    fn hosts_and_namespaces_are_validated() {
        let with = |host: &str| Restriction { hosts: [host.to_owned()].into(), ..<_>::default() };
        for good in ["api.example.com", "*.example.com", "10.0.0.7", "fd00::2"] {
            assert_eq!(with(good).check(), Ok(()));
        }
        for bad in ["", "*", "a..b", "a.*.b", "host:7400", "https://host", &"a".repeat(254)] {
            assert!(with(bad).check().is_err(), "{bad:?}");
        }
        assert!(Restriction::new([""]).check().is_err());
        assert!(Restriction::new((0..65).map(|number| number.to_string())).check().is_err());
    }
}
