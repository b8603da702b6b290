//! Swarms: their members and leaders, broadcasts, and calls to a leader or to one agent.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::Token;
use quorate_types::http::HEADER_AGENT;
use quorate_types::query::Consistency;
use quorate_types::swarm::{
    AgentAnswer, AgentRef, BroadcastReport, Gather, HEADER_FENCING_TOKEN, SwarmAgents, SwarmDetail,
    SwarmLeader, SwarmLeadership, SwarmList, SwarmSummary,
};
use quorate_types::task::NAMESPACE_DEFAULT;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::reconnect::ReconnectingReader;
use crate::http::retry::{HttpRequest, RetryMode};
use crate::tasks::consistency_name;

/// A message for a swarm, its leader or one agent. It is delivered at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The recipients' namespace.
    pub namespace: String,
    /// The capability to invoke. It may be left out only if each recipient has just one.
    pub capability: Option<String>,
    /// Media type of the body.
    pub content_type: String,
    /// At most `CALL_BYTES_MAX`.
    pub body: Bytes,
    /// The time for which the message may wait and run, and for which replies are gathered.
    pub deadline: Duration,
    /// With `Stale`, the node does not first check that it knows the latest members and leader.
    pub consistency: Consistency,
}

impl Message {
    /// Creates a message for the default namespace, with a deadline of 10 s.
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self {
            namespace: NAMESPACE_DEFAULT.to_owned(),
            capability: None,
            content_type: "application/octet-stream".to_owned(),
            body: body.into(),
            deadline: Duration::from_secs(10),
            consistency: Consistency::Linearizable,
        }
    }

    fn request(&self, path: &[&str]) -> HttpRequest {
        HttpRequest::post(path)
            .query("namespace", &self.namespace)
            .query("consistency", consistency_name(self.consistency))
            .query_if("capability", self.capability.as_ref())
            .body(&self.content_type, self.body.clone())
            .timeout(self.deadline)
            .retry(RetryMode::IfNotAccepted)
    }
}

/// The leaders of a swarm. After a lost connection, the stream resumes on any node.
#[derive(Debug)]
pub struct LeaderStream {
    reader: ReconnectingReader,
    request: HttpRequest,
    /// The token of the latest item, once there is one.
    known: Option<Option<Token>>,
    ended: bool,
}

impl LeaderStream {
    /// The current leader, and then the latest one after each change. An error is the last item.
    pub async fn next(&mut self) -> Option<Result<SwarmLeadership, ClientError>> {
        while !self.ended {
            let frame = self.reader.next(|| Some(self.request.clone())).await;
            let now = frame.and_then(|frame| self.reader.json::<SwarmLeadership>(&frame));
            self.ended = now.is_err();
            let token = now.as_ref().ok().map(|now| now.leader.as_ref().map(|it| it.token));
            // Each connection starts with the current leader.
            if self.ended || std::mem::replace(&mut self.known, token) != token {
                return Some(now);
            }
        }
        None
    }
}

impl Client {
    /// Lists the swarms of one namespace, or of all that the token may see.
    pub async fn swarms(
        &self,
        namespace: Option<&str>,
        consistency: Consistency,
    ) -> Result<Vec<SwarmSummary>, ClientError> {
        let request = HttpRequest::get(&["v1", "swarms"]).query_if("namespace", namespace);
        let list: SwarmList =
            self.send(request.query("consistency", consistency_name(consistency))).await?;
        Ok(list.swarms)
    }

    /// Reads a swarm's members and leader.
    pub async fn swarm(
        &self,
        namespace: &str,
        swarm: &str,
        consistency: Consistency,
    ) -> Result<SwarmDetail, ClientError> {
        let request = HttpRequest::get(&["v1", "swarms", swarm]).query("namespace", namespace);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Adds agents, given by id or name, to a swarm. The first member creates the swarm.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// client.join_swarm("default", "reviewers", &["echo-1", "echo-2"]).await?;
    /// client.leave_swarm("default", "reviewers", &["echo-2"]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn join_swarm(
        &self,
        namespace: &str,
        swarm: &str,
        agents: &[impl AsRef<str>],
    ) -> Result<(), ClientError> {
        let request = change_request(namespace, [swarm, "join"], agents)?;
        self.send_discarding(self.once(request)).await
    }

    /// Removes agents, given by id or name, from a swarm.
    pub async fn leave_swarm(
        &self,
        namespace: &str,
        swarm: &str,
        agents: &[impl AsRef<str>],
    ) -> Result<(), ClientError> {
        let request = change_request(namespace, [swarm, "leave"], agents)?;
        self.send_discarding(self.once(request)).await
    }

    /// Reads a swarm's leader. `None` while no member is up.
    pub async fn swarm_leader(
        &self,
        namespace: &str,
        swarm: &str,
        consistency: Consistency,
    ) -> Result<Option<SwarmLeader>, ClientError> {
        let request = leader_request(namespace, swarm);
        let now: SwarmLeadership =
            self.send(request.query("consistency", consistency_name(consistency))).await?;
        Ok(now.leader)
    }

    /// Watches a swarm's leader. A swarm that has no member yet has no leader, and the watch waits.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let mut leaders = client.watch_swarm_leader("default", "reviewers").await?;
    /// while let Some(now) = leaders.next().await {
    ///     println!("{:?}", now?.leader);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn watch_swarm_leader(
        &self,
        namespace: &str,
        swarm: &str,
    ) -> Result<LeaderStream, ClientError> {
        let request = leader_request(namespace, swarm).query("watch", true).streaming();
        let reader = ReconnectingReader::open(self, request.clone()).await?;
        Ok(LeaderStream { reader, request, known: None, ended: false })
    }

    /// Delivers a message to every live member of a swarm.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::swarm::Gather;
    /// let message = quorate_client::Message::new("status?");
    /// let report = client.broadcast("reviewers", &message, Gather::First(2)).await?;
    /// println!("delivered to {}: {:?}", report.delivered, report.replies);
    /// # Ok(()) }
    /// ```
    pub async fn broadcast(
        &self,
        swarm: &str,
        message: &Message,
        gather: Gather,
    ) -> Result<BroadcastReport, ClientError> {
        let request = message.request(&["v1", "swarms", swarm, "broadcast"]);
        self.send(match gather {
            Gather::Nothing => request,
            Gather::All => request.query("replies", true),
            Gather::First(count) => request.query("replies", true).query("first", count),
        })
        .await
    }

    /// Calls a swarm's leader. The answer carries the leader's fencing token.
    pub async fn call_leader(
        &self,
        swarm: &str,
        message: &Message,
    ) -> Result<AgentAnswer, ClientError> {
        self.call_one(message.request(&["v1", "swarms", swarm, "call"])).await
    }

    /// Calls one agent, given by id or name.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let answer = client.call_agent("echo-1", &quorate_client::Message::new("hello")).await?;
    /// println!("{} replied {:?}", answer.agent, answer.body);
    /// # Ok(()) }
    /// ```
    pub async fn call_agent(
        &self,
        agent: &str,
        message: &Message,
    ) -> Result<AgentAnswer, ClientError> {
        self.call_one(message.request(&["v1", "agents", agent, "call"])).await
    }

    async fn call_one(&self, request: HttpRequest) -> Result<AgentAnswer, ClientError> {
        let (headers, body, url) = self.send_for_parts(request).await?;
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let token = text(HEADER_FENCING_TOKEN).and_then(|token| token.parse().ok());
        match text(HEADER_AGENT).and_then(|agent| agent.parse().ok()) {
            Some(agent) => Ok(AgentAnswer { agent, token, body }),
            None => {
                let what = "the reply has no agent header".to_owned();
                Err(ClientError::Garbled { url: url.to_string(), what })
            }
        }
    }
}

fn leader_request(namespace: &str, swarm: &str) -> HttpRequest {
    HttpRequest::get(&["v1", "swarms", swarm, "leader"]).query("namespace", namespace)
}

fn change_request(
    namespace: &str,
    [swarm, action]: [&str; 2],
    agents: &[impl AsRef<str>],
) -> Result<HttpRequest, ClientError> {
    let agents = agents.iter().map(|agent| AgentRef::Text(agent.as_ref().to_owned())).collect();
    HttpRequest::post(&["v1", "swarms", swarm, action])
        .query("namespace", namespace)
        .json(&SwarmAgents { agent: None, agents })
}
