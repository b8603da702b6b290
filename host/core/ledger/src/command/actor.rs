//! The origin of a command, as the audit log records it.

use quorate_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::feature_level::{FEATURE_LEVEL_ACCESS, FEATURE_LEVEL_RESTRICTIONS};

/// The token behind a command, and the node that received its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Actor {
    /// The token's name, as that node gave it.
    pub token: Option<String>,
    /// The node. Requires feature level 23.
    pub node: Option<NodeId>,
}

/// Below feature level 23, the encoding is only the token's name.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Token(String),
    WithNode(Option<String>, Option<u64>),
}

impl Actor {
    pub(crate) const fn level(&self) -> u32 {
        match (&self.token, self.node) {
            (Some(_token), None) => FEATURE_LEVEL_ACCESS,
            (None, _) | (_, Some(_)) => FEATURE_LEVEL_RESTRICTIONS,
        }
    }
}

impl From<&str> for Actor {
    fn from(token: &str) -> Self {
        Self { token: Some(token.to_owned()), node: None }
    }
}

impl From<Stored> for Actor {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Token(token) => Self { token: Some(token), node: None },
            Stored::WithNode(token, node) => Self { token, node: node.map(NodeId) },
        }
    }
}

impl From<Actor> for Stored {
    fn from(actor: Actor) -> Self {
        match actor {
            Actor { token: Some(token), node: None } => Self::Token(token),
            Actor { token, node } => Self::WithNode(token, node.map(|node| node.0)),
        }
    }
}
