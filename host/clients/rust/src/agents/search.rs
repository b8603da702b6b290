//! Searches of the agent registry, page by page.

use quorate_types::agent::{AgentPage, AgentQuery};
use quorate_types::http::AgentInfoPage;
use quorate_types::query::Consistency;

use crate::agents::list_request;
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// Lists one page of the agents that match a query, ordered by id. Without a limit, the first
    /// page has all of them.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::agent::AgentQuery;
    /// let capabilities = vec!["index".to_owned(), "rust".to_owned()].into();
    /// let mut query = AgentQuery { capabilities, limit: Some(100), ..AgentQuery::default() };
    /// loop {
    ///     let page = client.find_agents(&query, Default::default()).await?;
    ///     page.agents.iter().for_each(|found| println!("{}", found.agent.spec.name));
    ///     let Some(cursor) = page.cursor else { return Ok(()) };
    ///     query.after = Some(cursor);
    /// }
    /// # }
    /// ```
    pub async fn find_agents(
        &self,
        query: &AgentQuery,
        consistency: Consistency,
    ) -> Result<AgentPage, ClientError> {
        let page = self.find_agent_infos(query, consistency).await?;
        let agents: Vec<_> = page.agents.into_iter().map(|info| info.detail).collect();
        // The cursor is the id of the page's last agent.
        let cursor = page.cursor.and(agents.last()).map(|last| last.agent.id);
        Ok(AgentPage { agents, cursor })
    }

    /// Like [`Self::find_agents`], with each agent's labels, weight and metrics. If the page has a
    /// cursor, continue after the id of its last agent.
    pub async fn find_agent_infos(
        &self,
        query: &AgentQuery,
        consistency: Consistency,
    ) -> Result<AgentInfoPage, ClientError> {
        let AgentQuery { namespace, capabilities, callable, after, limit } = query;
        let request = list_request(capabilities.names(), consistency)
            .query_if("namespace", namespace.as_ref())
            .query_if("callable", callable.then_some(true))
            .query_if("cursor", *after)
            .query_if("limit", *limit);
        self.send(request).await
    }
}
