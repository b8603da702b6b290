//! Swarms: named sets of agents, their leaders, and the messages that are addressed to them.

use std::collections::BTreeSet;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::AgentStatus;
use crate::error::{RequestError, check_size};
use crate::id::{AgentId, Incarnation, NodeId, Token, TraceId};
use crate::limits::CALL_BYTES_MAX;
use crate::task::Payload;
use crate::time::Time;

/// Maximum swarms in a cluster, over all namespaces.
pub const SWARMS_MAX: usize = 1024;
/// Maximum members of a swarm. Their ids fit in one frame beside the largest message.
pub const SWARM_MEMBERS_MAX: usize = 10_000;
/// Maximum swarms that one agent belongs to.
pub const SWARMS_PER_AGENT_MAX: usize = 64;
/// Maximum swarm name, bytes.
pub const SWARM_NAME_BYTES_MAX: usize = 128;
/// Maximum agents that one request adds to a swarm or removes from it.
pub const SWARM_CHANGE_AGENTS_MAX: usize = 1024;
/// Maximum size of all replies to one broadcast, bytes. Further replies are reported as errors.
pub const BROADCAST_REPLY_BYTES_MAX: usize = 16 << 20;

/// Maximum media type or capability of a message, bytes.
const LABEL_BYTES_MAX: usize = 256;

/// The response header with the fencing token of the leader that answered a call.
pub const HEADER_FENCING_TOKEN: &str = "quorate-fencing-token";

/// Validates a swarm's name.
pub fn check_swarm_name(name: &str) -> Result<(), RequestError> {
    check_size("a swarm's name", name.len(), SWARM_NAME_BYTES_MAX)?;
    let cause = if name.is_empty() {
        "is empty"
    } else if name.contains(',') {
        "contains a comma; give each swarm separately"
    } else if name.trim() != name || name.contains(char::is_control) {
        "has control characters or surrounding blanks"
    } else {
        return Ok(());
    };
    Err(RequestError::Invalid(format!("the swarm name {name:?} {cause}")))
}

/// Validates the swarms of one agent.
pub fn check_swarms(names: &BTreeSet<String>) -> Result<(), RequestError> {
    if names.len() > SWARMS_PER_AGENT_MAX {
        return Err(RequestError::Invalid(format!(
            "too many swarms for one agent: {}; the limit is {SWARMS_PER_AGENT_MAX}",
            names.len()
        )));
    }
    names.iter().try_for_each(|name| check_swarm_name(name))
}

/// The error for a swarm that has no members.
pub fn swarm_not_found(namespace: &str, swarm: &str) -> RequestError {
    RequestError::NotFound(format!("swarm `{swarm}` in namespace `{namespace}`"))
}

/// A replicated change to a swarm.
///
/// An agent is given by its id or its name. `id:a7` and `name:a7` remove any ambiguity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmChange {
    /// Adds agents, all or none. Those that were no members yet stay when they register again.
    Join {
        /// The namespace of the swarm and the agents.
        namespace: String,
        /// The swarm, which exists from its first member on.
        swarm: String,
        /// The agents.
        agents: Vec<String>,
    },
    /// Removes agents, all or none. An agent that is not a member is skipped.
    Leave {
        /// The namespace of the swarm and the agents.
        namespace: String,
        /// The swarm.
        swarm: String,
        /// The agents.
        agents: Vec<String>,
    },
    /// Moves each leadership that an agent held under this token or an older one to another member.
    StepDown(AgentId, Token),
}

/// The body of `POST /v1/swarms/{name}/join` and `/leave`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwarmAgents {
    /// One agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentRef>,
    /// Several agents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<AgentRef>,
}

/// An agent in a JSON body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected an agent's id as a number, or its id or name as a string")]
pub enum AgentRef {
    /// The id, as responses show it.
    Id(AgentId),
    /// The id or the name.
    Text(String),
}

impl From<AgentRef> for String {
    fn from(agent: AgentRef) -> Self {
        match agent {
            AgentRef::Id(id) => format!("id:{id}"),
            AgentRef::Text(text) => text,
        }
    }
}

/// The leader of a swarm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwarmLeader {
    /// The agent.
    pub agent: AgentId,
    /// The agent's name.
    pub name: String,
    /// The incarnation that leads.
    pub incarnation: Incarnation,
    /// The fencing token, which is greater than that of every earlier leader.
    pub token: Token,
    /// Ledger time of the election.
    pub since: Time,
}

/// The response to `GET /v1/swarms/{name}/leader`, and an event of its watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwarmLeadership {
    /// The swarm.
    pub swarm: String,
    /// The leader, or `None` while no member is up.
    pub leader: Option<SwarmLeader>,
}

/// A swarm in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwarmSummary {
    /// The swarm's namespace.
    pub namespace: String,
    /// The swarm's name.
    pub name: String,
    /// The number of members, including those that are down.
    pub members: u64,
    /// The leader, or `None` while no member is up.
    pub leader: Option<SwarmLeader>,
}

/// The response to `GET /v1/swarms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwarmList {
    /// The swarms, ordered by namespace and name.
    pub swarms: Vec<SwarmSummary>,
}

/// A member of a swarm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwarmMember {
    /// The agent.
    pub id: AgentId,
    /// The agent's name.
    pub name: String,
    /// The node that hosts the agent, or at which the worker registered.
    pub node: NodeId,
    /// Whether the agent runs inside its node's process.
    pub hosted: bool,
    /// Up, suspect, down or standby.
    pub status: AgentStatus,
}

/// The response to `GET /v1/swarms/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwarmDetail {
    /// The swarm's namespace.
    pub namespace: String,
    /// The swarm's name.
    pub name: String,
    /// The leader, or `None` while no member is up.
    pub leader: Option<SwarmLeader>,
    /// The members, ordered by id.
    pub members: Vec<SwarmMember>,
}

/// The replies that a broadcast waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gather {
    /// None: the broadcast ends once the members' nodes have accepted it.
    #[default]
    Nothing,
    /// One from each member, until the deadline.
    All,
    /// This many successful ones, until the deadline.
    First(u32),
}

/// The recipients of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recipients {
    /// Every live member of a swarm. The reply is `SwarmReply::Broadcast`.
    Swarm(String, Gather),
    /// A swarm's leader. The reply is `SwarmReply::Answer`.
    Leader(String),
    /// One agent, by id or name. The reply is `SwarmReply::Answer`.
    Agent(String),
}

/// A call that names its recipients, rather than leaving the choice to the balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The recipients' namespace.
    pub namespace: String,
    /// The recipients.
    pub to: Recipients,
    /// The capability to invoke. Without one, only a recipient with a single capability takes the message.
    pub capability: Option<String>,
    /// Media type of the body.
    pub content_type: String,
    /// At most `CALL_BYTES_MAX`.
    pub body: Bytes,
    /// The trace id.
    pub trace: TraceId,
    /// The span under which the agent's work is recorded. The node that receives the message sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<crate::span::SpanId>,
}

impl Envelope {
    /// Validates the sizes of all parts.
    pub fn check(&self) -> Result<(), RequestError> {
        check_size("the body of a message", self.body.len(), CALL_BYTES_MAX)?;
        check_size("the content type", self.content_type.len(), LABEL_BYTES_MAX)?;
        let capability = self.capability.as_ref().map_or(0, String::len);
        check_size("the capability", capability, LABEL_BYTES_MAX)?;
        match &self.to {
            Recipients::Swarm(_swarm, Gather::First(0)) => Err(RequestError::Invalid(
                "cannot wait for the first 0 replies; set `first` to at least 1".to_owned(),
            )),
            Recipients::Swarm(..) | Recipients::Leader(_) | Recipients::Agent(_) => Ok(()),
        }
    }
}

/// Marks a call that was addressed to a swarm or to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BroadcastInfo {
    /// The swarm.
    pub swarm: String,
    /// Whether the sender waits for a reply.
    pub wants_reply: bool,
}

/// A member that did not get a broadcast, or did not reply to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingMember {
    /// The agent.
    pub agent: AgentId,
    /// The agent's name.
    pub name: String,
    /// The cause.
    pub reason: String,
}

/// A member's reply to a broadcast.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberReply {
    /// The agent.
    pub agent: AgentId,
    /// The agent's name.
    pub name: String,
    /// The reply's body, unless the agent failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Payload>,
    /// The agent's error, if it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The result of a broadcast. Each member either counts as delivered or is listed as missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BroadcastReport {
    /// The number of members whose mailbox accepted the message.
    pub delivered: u64,
    /// The other members.
    pub missing: Vec<MissingMember>,
    /// The replies in the order of their arrival, if the broadcast gathered any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replies: Option<Vec<MemberReply>>,
    /// The members that got the message, but whose reply is not in `replies`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<MissingMember>,
}

/// The reply to a call that was addressed to one agent or to a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentAnswer {
    /// The agent that replied.
    pub agent: AgentId,
    /// The leader's fencing token, if the call was addressed to a leader.
    pub token: Option<Token>,
    /// The reply's body.
    pub body: Bytes,
}

/// A request that the receiving node serves itself. It is never forwarded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmRequest {
    /// Lists the swarms of one namespace, or of all. Returns `SwarmReply::List`.
    List(Option<String>),
    /// Reads a swarm, by namespace and name. Returns `SwarmReply::Detail`.
    Members(String, String),
    /// Reads a swarm's leader, by namespace and name. Returns `SwarmReply::Leader`.
    Leader(String, String),
    /// Returns `SwarmReply::Leader` once the leader's token differs from this one, or at the
    /// deadline. A swarm that does not exist has no leader.
    AwaitLeader(String, String, Option<Token>),
    /// Delivers a message at most once.
    Send(Box<Envelope>),
}

/// The reply to a [`SwarmRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwarmReply {
    /// To `List`.
    List(Vec<SwarmSummary>),
    /// To `Members`.
    Detail(Box<SwarmDetail>),
    /// To `Leader` and `AwaitLeader`.
    Leader(Option<SwarmLeader>),
    /// To a message for a whole swarm.
    Broadcast(Box<BroadcastReport>),
    /// To a message for one agent.
    Answer(AgentAnswer),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_their_number_are_checked() {
        for name in ["reviewers", "team/a b", "größe", &"x".repeat(SWARM_NAME_BYTES_MAX)] {
            assert_eq!(check_swarm_name(name), Ok(()));
        }
        for name in ["", "a,b", " a", "a\n", &"x".repeat(SWARM_NAME_BYTES_MAX + 1)] {
            assert!(check_swarm_name(name).is_err(), "{name:?}");
        }
        let names = |count: usize| (0..count).map(|n| format!("s{n}")).collect();
        assert_eq!(check_swarms(&names(SWARMS_PER_AGENT_MAX)), Ok(()));
        assert!(check_swarms(&names(SWARMS_PER_AGENT_MAX + 1)).is_err());
    }

    #[test]
    fn report_without_replies_has_two_fields() {
        let report = BroadcastReport { delivered: 2, ..BroadcastReport::default() };
        let json = serde_json::to_string(&report).expect("JSON");
        assert_eq!(json, r#"{"delivered":2,"missing":[]}"#);
    }
}
