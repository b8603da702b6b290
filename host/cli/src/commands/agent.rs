//! `quorate agent`: lists, upgrades, rolls back and removes agents.

use quorate_types::AgentId;
use quorate_types::http::Agents;
use quorate_types::service::Consistency;
use quorate_types::view::AgentView;
use serde::Serialize;

use super::{Session, consistency, or_dash};
use crate::args::AgentCommand;
use crate::exit::{Exit, fatal};
use crate::output::{Table, notice};
use quorate_client::{PolicyOptions, PolicySource};
use quorate_node::conformance::{agent_name, world_of};
use quorate_types::plugin::agent_slot;

#[derive(Serialize)]
struct AgentRemoved {
    id: AgentId,
    retired: bool,
}

impl Session<'_> {
    pub(super) async fn agent(&self, cmd: &AgentCommand) -> anyhow::Result<()> {
        match cmd {
            AgentCommand::Ls { capabilities, stale } => {
                let agents = self.client.agents(capabilities, consistency(*stale)).await?;
                let response = Agents { agents, stale: *stale };
                self.output.list(&response, &response.agents, rows)
            }
            AgentCommand::Apply { component, plugin, force } => {
                self.apply_agent(component, plugin.as_deref(), *force).await
            }
            AgentCommand::Rollback { plugin } => self.roll_back(&agent_slot(plugin)).await,
            AgentCommand::Rm { id } => self.remove_agent(*id).await,
        }
    }

    async fn apply_agent(
        &self,
        component: &str,
        plugin: Option<&str>,
        force: bool,
    ) -> anyhow::Result<()> {
        let source = self.source_of(component, None).await?;
        if let PolicySource::Component(bytes, _name) = &source
            && world_of(bytes).is_ok_and(|world| world.name() != "agent")
        {
            let message = format!("{component} is a policy, not an agent");
            return Err(fatal(Exit::Usage, message, format!("quorate policy apply {component}")));
        }
        let plugin = match (plugin, &source) {
            (Some(plugin), _) => plugin.to_owned(),
            (None, PolicySource::Component(bytes, _name)) => {
                agent_name(bytes).map_err(|reason| {
                    fatal(Exit::CheckFailed, reason, format!("quorate plugin check {component}"))
                })?
            }
            (None, PolicySource::Blob(_, name)) => name.clone(),
            (None, PolicySource::Builtin(name)) => {
                let message =
                    format!("`{name}` is neither a file nor a plugin stored in the cluster");
                let next = "pass a component file, or a NAME@VERSION from `quorate plugin ls`";
                return Err(fatal(Exit::NotFound, message, next));
            }
        };
        let terms = PolicyOptions { force, allow_slow: true, ..PolicyOptions::default() };
        let slot = agent_slot(&plugin);
        let applied = self.client.apply_policy(&slot, source, terms).await?;
        // The apply has succeeded, so a failure of this optional check is ignored.
        let nodes = self.client.cluster().await.unwrap_or_default();
        if !nodes.is_empty() && !nodes.iter().any(|node| node.policies.contains_key(&slot)) {
            notice(&format!(
                "note: no node hosts an agent of `{plugin}`; add an [[agent]] to a node's \
                 config file, or try it with `quorate dev --plugin DIR`"
            ));
        }
        self.print_policy(&applied).await
    }

    async fn remove_agent(&self, id: AgentId) -> anyhow::Result<()> {
        let agents = self.client.agents(&[], Consistency::Linearizable).await?;
        let Some(agent) = agents.into_iter().find(|agent| agent.id == id) else {
            let message = format!("{id} does not exist");
            return Err(fatal(Exit::NotFound, message, "quorate agent ls"));
        };
        self.client.deregister(id, agent.incarnation).await?;
        self.output.emit(&AgentRemoved { id, retired: true }, |_| format!("{id} removed"))
    }
}

fn rows(agents: &[AgentView]) -> Table {
    let headers =
        ["ID", "NAME", "NODE", "CAPABILITIES", "LEASES", "SLOTS", "IN FLIGHT", "LATENCY US"];
    let mut table = Table::new(&headers);
    for agent in agents {
        table.row([
            agent.id.to_string(),
            agent.spec.name.clone(),
            agent.spec.node.to_string(),
            agent.spec.capabilities.names().join(","),
            agent.leases.to_string(),
            agent.spec.slots.to_string(),
            or_dash(agent.reading.map(|load| load.in_flight)),
            or_dash(agent.reading.map(|load| load.latency_us)),
        ]);
    }
    table
}
