//! `/v1/events` and `/v1/cluster/events`, as server-sent events.
//!
//! The first stream follows the log. Each event's id is an opaque revision, and a client that
//! reconnects to any node with the last id misses nothing. The second reports this node's own
//! observations, and needs no quorum. On both, a position that is no longer stored yields 410 if
//! that is detected at once, and a `problem` event otherwise.

use std::collections::BTreeMap;
use std::num::ParseIntError;
use std::str::FromStr;
use std::sync::Arc;

use quorate_types::agent::AgentQuery;
use quorate_types::health::ClusterEvent;
use quorate_types::service::{Consistency, op};
use quorate_types::{AgentId, Event, EventKind, EventRevision};

use crate::server::access::Access;
use crate::server::sse::{EventData, Events, Item, SseSource, sse};
use crate::server::{ApiError, ApiResult, DEADLINE_MS_DEFAULT, Input, Shared};

type Step<E, S> = Option<(Item<E>, Option<S>)>;

pub(crate) async fn logged(input: &Input) -> ApiResult<Events<EventKind>> {
    let after = input.after::<EventRevision>()?;
    let is_filtered = input.named_namespace().is_some() || input.access.is_limited();
    let mut filter = is_filtered.then(|| Filter {
        api: Arc::clone(&input.api),
        access: input.access.clone(),
        namespace: input.named_namespace().map(str::to_owned),
        agents: BTreeMap::new(),
    });
    if let Some(namespace) = input.named_namespace() {
        // A restricted node refuses this if it would never get the events of the namespace.
        let (namespace, limit) = (Some(namespace.to_owned()), Some(1));
        let query = AgentQuery { namespace, limit, ..AgentQuery::default() };
        input.api.request(op::find_agents(query, Consistency::Stale), DEADLINE_MS_DEFAULT).await?;
    }
    let feed = SseSource::open(&input.api, after.is_some(), |node| node.events(after)).await?;
    if let Some(filter) = &mut filter {
        filter.list_agents().await?;
    }
    Ok(sse(futures::stream::unfold(Some((feed, filter)), next_logged)))
}

type Reader = (SseSource<Event>, Option<Filter>);

async fn next_logged(reader: Option<Reader>) -> Step<EventKind, Reader> {
    let (mut feed, mut filter) = reader?;
    loop {
        let Event { revision, kind } = match feed.next().await? {
            Ok(event) => event,
            Err(error) => return Some((Err(error.into()), None)),
        };
        if let Some(filter) = &mut filter {
            match filter.passes(&kind).await {
                Ok(true) => {}
                Ok(false) => continue,
                Err(error) => return Some((Err(error), None)),
            }
        }
        return Some((Ok((Some(revision.to_string()), kind)), Some((feed, filter))));
    }
}

impl EventData for EventKind {
    const NAMES: &'static [&'static str] = &["task", "agent-up", "agent-down", "policy"];

    fn name(&self) -> &'static str {
        match self {
            Self::Task { .. } => "task",
            Self::AgentUp { .. } => "agent-up",
            Self::AgentDown { .. } => "agent-down",
            Self::Policy { .. } => "policy",
        }
    }
}

/// Drops the events of namespaces that the caller has not asked for, or may not see.
struct Filter {
    api: Shared,
    access: Access,
    namespace: Option<String>,
    /// Whether each registered agent is in a shown namespace. Agent events do not say.
    agents: BTreeMap<AgentId, bool>,
}

impl Filter {
    fn shows(&self, namespace: &str) -> bool {
        self.access.allows(namespace) && self.namespace.as_ref().is_none_or(|own| own == namespace)
    }

    async fn passes(&mut self, event: &EventKind) -> Result<bool, ApiError> {
        let shown = match event {
            EventKind::Task { namespace, .. } => Some(self.shows(namespace)),
            EventKind::AgentUp { agent, .. } => {
                if !self.agents.contains_key(agent) {
                    self.look_up(*agent).await?;
                }
                self.agents.get(agent).copied()
            }
            EventKind::AgentDown { agent, .. } => self.agents.remove(agent),
            EventKind::Policy { .. } => None,
        };
        // A policy has no namespace, and that of an agent that was gone before it was listed is not
        // known. Only a caller who may see everything gets their events.
        Ok(shown.unwrap_or(!self.access.is_limited()))
    }

    async fn list_agents(&mut self) -> Result<(), ApiError> {
        let mut next = Some(AgentId(0));
        while next.is_some() {
            next = self.note_page(next, 1000).await?;
        }
        Ok(())
    }

    async fn look_up(&mut self, agent: AgentId) -> Result<(), ApiError> {
        self.note_page(Some(AgentId(agent.0.saturating_sub(1))), 1).await.map(drop)
    }

    /// Notes the namespaces of one page of agents, and returns its cursor.
    async fn note_page(
        &mut self,
        after: Option<AgentId>,
        limit: u32,
    ) -> Result<Option<AgentId>, ApiError> {
        let query = AgentQuery { after, limit: Some(limit), ..AgentQuery::default() };
        let request = op::find_agents(query, Consistency::Stale);
        let page = self.api.request(request, DEADLINE_MS_DEFAULT).await?;
        for found in page.agents {
            let shown = self.shows(&found.agent.spec.namespace);
            self.agents.insert(found.agent.id, shown);
        }
        Ok(page.cursor)
    }
}

/// The id of a cluster event, or `now`.
struct Position(u64);

impl FromStr for Position {
    type Err = ParseIntError;
    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        if text.eq_ignore_ascii_case("now") { Ok(Self(u64::MAX)) } else { text.parse().map(Self) }
    }
}

pub(crate) async fn cluster(input: &Input) -> ApiResult<Events<ClusterEvent>> {
    let after = input.after()?.map(|Position(id)| id);
    let feed =
        SseSource::open(&input.api, after.is_some(), |node| node.cluster_events(after)).await?;
    Ok(sse(futures::stream::unfold(Some(feed), next_observed)))
}

impl EventData for ClusterEvent {
    const NAMES: &'static [&'static str] = &[];

    fn name(&self) -> &'static str {
        self.kind.name()
    }
}

async fn next_observed(
    feed: Option<SseSource<ClusterEvent>>,
) -> Step<ClusterEvent, SseSource<ClusterEvent>> {
    let mut feed = feed?;
    match feed.next().await? {
        Ok(event) => Some((Ok((Some(event.id.to_string()), event)), Some(feed))),
        Err(error) => Some((Err(error.into()), None)),
    }
}
