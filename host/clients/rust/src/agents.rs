//! Client methods for the status of agents, and for standbys.

pub(crate) mod calls;
mod deployments;
mod search;
mod secrets;
pub(crate) mod swarms;

use quorate_types::AgentId;
use quorate_types::agent::{AgentDetail, Promoted};
use quorate_types::http::{AgentInfo, AgentResponse, Register, Registered};
use quorate_types::query::Consistency;
use serde::Deserialize;
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;

#[derive(Deserialize)]
struct Listing {
    agents: Vec<AgentInfo>,
}

impl Client {
    /// Like [`Self::agents`], with each agent's status and the time at which it was last seen.
    pub async fn agent_details(
        &self,
        capabilities: &[String],
        consistency: Consistency,
    ) -> Result<Vec<AgentDetail>, ClientError> {
        let agents = self.agent_infos(capabilities, consistency).await?;
        Ok(agents.into_iter().map(|info| info.detail).collect())
    }

    /// Like [`Self::agent_details`], with each agent's labels, weight and metrics.
    pub async fn agent_infos(
        &self,
        capabilities: &[String],
        consistency: Consistency,
    ) -> Result<Vec<AgentInfo>, ClientError> {
        let listing: Listing = self.send(list_request(capabilities, consistency)).await?;
        Ok(listing.agents)
    }

    /// Reads one agent and its status.
    pub async fn agent(
        &self,
        id: AgentId,
        consistency: Consistency,
    ) -> Result<AgentResponse, ClientError> {
        let request = HttpRequest::get(&["v1", "agents", &id.to_string()]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Like [`Self::agent`], with the agent's labels, weight and metrics.
    pub async fn agent_info(
        &self,
        id: AgentId,
        consistency: Consistency,
    ) -> Result<AgentInfo, ClientError> {
        let request = HttpRequest::get(&["v1", "agents", &id.to_string()]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Registers a standby for the agent named `primary` in the same namespace. A standby polls like
    /// any worker, but gets no work until it is promoted.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::http::Register;
    /// let (namespace, capabilities) = ("default".to_owned(), vec!["echo".to_owned()]);
    /// let worker = Register { namespace, name: "echo-2".to_owned(), capabilities, slots: 1 };
    /// let standby = client.register_standby(&worker, "echo-1").await?;
    /// client.promote(standby.id).await?;
    /// # Ok(()) }
    /// ```
    pub async fn register_standby(
        &self,
        agent: &Register,
        primary: &str,
    ) -> Result<Registered, ClientError> {
        let mut body = json!(agent);
        body["standby_for"] = primary.into();
        self.send(self.once(HttpRequest::post(&["v1", "agents"]).json(&body)?)).await
    }

    /// Makes a standby the primary. The previous primary is fenced, and returns as the standby.
    pub async fn promote(&self, standby: AgentId) -> Result<Promoted, ClientError> {
        let request = HttpRequest::post(&["v1", "agents", &standby.to_string(), "promote"]);
        self.send(self.once(request)).await
    }
}

pub(crate) fn list_request(capabilities: &[String], consistency: Consistency) -> HttpRequest {
    let request =
        HttpRequest::get(&["v1", "agents"]).query("consistency", consistency_name(consistency));
    capabilities.iter().fold(request, |request, name| request.query("capability", name))
}
