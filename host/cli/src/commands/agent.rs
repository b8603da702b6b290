//! `quorate agent`: lists, inspects, deploys, proxies, promotes, upgrades, rolls back and removes agents.

pub(super) mod deploy;
pub(super) mod instance;
mod logs;
mod proxy;
pub(super) mod redeploy;
mod rollback;
mod runner;
mod source;
mod upgrade;

use std::time::Duration;

use quorate_types::agent::{AgentDetail, AgentStatus, Promoted};
use quorate_types::http::{AgentInfo, AgentInfoPage};
use quorate_types::routing::{AgentRouting, METRICS_TTL};
use quorate_types::service::Consistency;
use quorate_types::view::AgentView;
use quorate_types::{AgentId, Time};
use serde::Serialize;

use super::{Session, consistency, or_dash, time_text};
use crate::args::AgentCommand;
use crate::args::strings::to_strings;
use crate::exit::{Exit, fatal};
use crate::output::{Table, comma_list, notice, quote};
use quorate_node::conformance::{agent_name, exported_world, world_of};
use quorate_node::program_name;

#[derive(Serialize)]
struct AgentRemoved {
    id: AgentId,
    retired: bool,
}

#[derive(Serialize)]
struct OneAgent {
    #[serde(flatten)]
    info: AgentInfo,
    stale: bool,
}

impl Session<'_> {
    pub(super) async fn agent(&self, cmd: &AgentCommand) -> anyhow::Result<()> {
        match cmd {
            AgentCommand::Ls { capabilities, stale, limit, cursor }
                if limit.is_some() || cursor.is_some() =>
            {
                let query = quorate_types::agent::AgentQuery {
                    namespace: self.global.given_namespace().map(str::to_owned),
                    capabilities: to_strings(capabilities).into(),
                    callable: false,
                    after: *cursor,
                    limit: *limit,
                };
                let response = self.client.find_agent_infos(&query, consistency(*stale)).await?;
                self.output.list(&response, &response.agents, rows)?;
                self.output.more(response.cursor.as_deref());
                Ok(())
            }
            AgentCommand::Ls { capabilities, stale, .. } => {
                let capabilities = to_strings(capabilities);
                let mut agents =
                    self.client.agent_infos(&capabilities, consistency(*stale)).await?;
                if let Some(namespace) = self.global.given_namespace() {
                    agents.retain(|info| info.detail.agent.spec.namespace == namespace);
                }
                let response = AgentInfoPage { agents, cursor: None, stale: *stale };
                self.output.list(&response, &response.agents, rows)
            }
            AgentCommand::Get { agent, stale } => {
                let id = match agent.parse() {
                    Ok(id) => id,
                    Err(_name) => self.find_agent(agent, consistency(*stale)).await?.id,
                };
                let info = self.client.agent_info(id, consistency(*stale)).await?;
                self.check_namespace(id, &info.detail.agent.spec.namespace)?;
                self.output.item(&OneAgent { info, stale: *stale }, |one| fields(&one.info))
            }
            AgentCommand::Promote { agent } => {
                let standby = self.find_agent(agent, Consistency::Linearizable).await?;
                self.output.emit(&self.client.promote(standby.id).await?, promoted_line)
            }
            AgentCommand::Apply(args) => self.apply_agent(args).await,
            AgentCommand::Rollback(args) => self.roll_back_agent(args).await,
            AgentCommand::Deployment(cmd) => self.deployment(cmd).await,
            AgentCommand::InstallRunner(args) => self.install_runners(args).await,
            AgentCommand::Proxy(args) => self.proxy(args).await,
            AgentCommand::Rm { agent } => self.remove_agent(agent).await,
        }
    }

    async fn remove_agent(&self, agent: &str) -> anyhow::Result<()> {
        let AgentView { id, incarnation, .. } =
            self.find_agent(agent, Consistency::Linearizable).await?;
        // The note is optional, so a failed read must not prevent the removal.
        let detail = self.client.agent(id, Consistency::Stale).await.ok();
        if let Some(name) = detail.and_then(|response| response.agent.options.deployment) {
            let (name, flag) = (quote(name), self.namespace_flag());
            notice(&format!(
                "note: {id} is a replica and will return; to stop it for good: quorate agent \
                 undeploy {name}{flag}"
            ));
        }
        self.client.deregister(id, incarnation).await?;
        self.output.emit(&AgentRemoved { id, retired: true }, |_| format!("{id} removed"))
    }

    /// Looks up an agent by its id, or else by its name in the namespace.
    async fn lookup_agent(
        &self,
        wanted: &str,
        consistency: Consistency,
    ) -> anyhow::Result<Option<AgentView>> {
        let (id, namespace) = (wanted.parse::<AgentId>().ok(), self.global.namespace());
        let is_wanted = |agent: &AgentView| match id {
            Some(id) => agent.id == id,
            None => agent.spec.name == wanted && agent.spec.namespace == namespace,
        };
        Ok(self.client.agents(&[], consistency).await?.into_iter().find(is_wanted))
    }

    pub(super) async fn find_agent(
        &self,
        wanted: &str,
        consistency: Consistency,
    ) -> anyhow::Result<AgentView> {
        let Some(agent) = self.lookup_agent(wanted, consistency).await? else {
            let namespace = self.global.namespace();
            let message = match wanted.parse::<AgentId>() {
                Ok(id) => format!("{id} does not exist"),
                Err(_name) => format!("no agent in namespace `{namespace}` is named `{wanted}`"),
            };
            return Err(fatal(Exit::NotFound, message, "quorate agent ls"));
        };
        self.check_namespace(agent.id, &agent.spec.namespace)?;
        Ok(agent)
    }
}

pub(super) fn check_is_agent(component: &str, bytes: &[u8]) -> anyhow::Result<()> {
    if !world_of(bytes).is_ok_and(|world| world.name() != "agent") {
        return Ok(());
    }
    exported_world(bytes)
        .map_err(|error| fatal(Exit::Usage, format!("{component}: {error}"), ""))?;
    let next = format!("quorate policy apply {}", quote(component));
    Err(fatal(Exit::Usage, format!("{component} is a policy, not an agent"), next))
}

fn declared_name(component: &str, bytes: &[u8]) -> anyhow::Result<String> {
    let next = format!("quorate plugin check {}", quote(component));
    let name = agent_name(bytes).map_err(|reason| fatal(Exit::CheckFailed, reason, next))?;
    let file = crate::plugin::project::try_component_of(component.into())?;
    Ok(name.unwrap_or_else(|| program_name(bytes, &file)))
}

fn not_a_component(name: &str) -> anyhow::Error {
    let message = format!("`{name}` is neither a file nor a plugin stored in the cluster");
    fatal(
        Exit::NotFound,
        message,
        "pass a component file, or a NAME@VERSION from `quorate plugin ls`",
    )
}

fn promoted_line(Promoted { agent, name, previous, .. }: &Promoted) -> String {
    let replaced = previous.map_or(String::new(), |previous| format!(" in place of {previous}"));
    format!("{agent} `{name}` is the primary{replaced}")
}

fn rows(agents: &[AgentInfo]) -> Table {
    let mut headers = vec![
        "ID",
        "NAME",
        "NODE",
        "CAPABILITIES",
        "LEASES",
        "SLOTS",
        "IN FLIGHT",
        "LATENCY US",
        "STATUS",
        "LAST SEEN",
    ];

    // The table is wide already, so a column that no agent fills is left out.
    let mut columns = ROUTING_COLUMNS.to_vec();
    columns.retain(|(_header, cell)| agents.iter().any(|info| cell(&info.routing).is_some()));
    headers.extend(columns.iter().map(|(header, _cell)| header));

    let mut table = Table::new(&headers);
    for AgentInfo { detail, routing, .. } in agents {
        let AgentDetail { agent, last_seen, .. } = detail;
        let cells = [
            agent.id.to_string(),
            agent.spec.name.clone(),
            agent.spec.node.to_string(),
            agent.spec.capabilities.names().join(","),
            agent.leases.to_string(),
            agent.spec.slots.to_string(),
            or_dash(agent.reading.map(|load| load.in_flight)),
            or_dash(agent.reading.map(|load| load.latency_us)),
            status_text(detail, routing),
            or_dash(last_seen.map(ago)),
        ];
        let routing_cells = columns.iter().map(|(_header, cell)| or_dash(cell(routing)));
        table.row(cells.into_iter().chain(routing_cells));
    }
    table
}

/// An agent that is alive but asks for no work is not shown as `up`.
fn status_text(detail: &AgentDetail, routing: &AgentRouting) -> String {
    if detail.status == AgentStatus::Up && routing.paused {
        "paused".to_owned()
    } else {
        detail.status.to_string()
    }
}

/// The text of one input of routing, if the agent has it.
type RoutingCell = fn(&AgentRouting) -> Option<String>;

const ROUTING_COLUMNS: [(&str, RoutingCell); 5] = [
    ("VERSION", version_cell),
    ("VERSION RUNS", version_runs_cell),
    ("WEIGHT", weight_cell),
    ("LABELS", labels_cell),
    ("METRICS", metrics_cell),
];

fn version_cell(routing: &AgentRouting) -> Option<String> {
    routing.version.clone()
}

fn version_runs_cell(routing: &AgentRouting) -> Option<String> {
    routing.version_runs.map(|runs| runs.to_string())
}

fn weight_cell(routing: &AgentRouting) -> Option<String> {
    routing.weight.map(|weight| weight.to_string())
}

fn labels_cell(routing: &AgentRouting) -> Option<String> {
    let pairs = routing.labels.iter().map(|(name, value)| format!("{name}={value}"));
    (!routing.labels.is_empty()).then(|| pairs.collect::<Vec<_>>().join(","))
}

fn metrics_cell(routing: &AgentRouting) -> Option<String> {
    if routing.metrics.is_empty() {
        return None;
    }

    let pairs = routing.metrics.iter().map(|(name, value)| match value.get() {
        Some(value) => format!("{name}={value}"),
        None => format!("{name}=non-finite"),
    });
    let text = pairs.collect::<Vec<_>>().join(",");

    let age = Duration::from_millis(routing.metrics_age_ms.unwrap_or_default());
    Some(if age < METRICS_TTL { text } else { format!("{text} (stale, {}s old)", age.as_secs()) })
}

fn fields(AgentInfo { detail, routing, .. }: &AgentInfo) -> Table {
    let AgentDetail { agent, last_seen, .. } = detail;
    let mut table = Table::fields();
    table.field("id", agent.id);
    table.field("name", &agent.spec.name);
    table.field("status", status_text(detail, routing));
    let seen = last_seen.map(|time| format!("{} ({})", time_text(time), ago(time)));
    table.field("last seen", or_dash(seen));
    table.field("namespace", &agent.spec.namespace);
    table.field("kind", if agent.spec.hosted { "hosted" } else { "external" });
    table.field("node", agent.spec.node);
    table.field("incarnation", agent.incarnation);
    table.field("capabilities", agent.spec.capabilities.names().join(", "));
    table.field("leases", agent.leases);
    table.field("slots", agent.spec.slots);
    if !agent.spec.hosted {
        table.field("takes calls", if detail.options.calls { "yes" } else { "no" });
    }
    if routing.passthrough {
        table.field("takes HTTP requests", "yes");
    }
    for (header, cell) in ROUTING_COLUMNS {
        cell(routing).iter().for_each(|text| table.field(&header.to_lowercase(), text));
    }
    for (name, values) in [("swarms", &detail.options.swarms), ("queues", &detail.options.queues)] {
        if !values.is_empty() {
            table.field(name, comma_list(values));
        }
    }
    let optional = [
        ("standby for", &detail.standby_for),
        ("deployment", &detail.options.deployment),
        ("role", &detail.role),
        ("keys", &detail.keys),
        ("reason", &detail.reason),
    ];
    for (name, value) in optional {
        value.iter().for_each(|value| table.field(name, value));
    }
    table
}

/// The age of a time on this machine's clock, such as `12s ago`.
fn ago(time: Time) -> String {
    match super::now().since(time).as_secs() {
        seconds @ ..120 => format!("{seconds}s ago"),
        seconds @ ..7_200 => format!("{}m ago", seconds / 60),
        seconds => format!("{}h ago", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_and_non_finite_metrics_are_marked() {
        let mut routing = AgentRouting::default();
        assert_eq!(metrics_cell(&routing), None);

        routing.metrics = [("a".into(), 0.0.into()), ("b".into(), f64::NAN.into())].into();
        routing.metrics_age_ms = Some(900);
        assert_eq!(metrics_cell(&routing).as_deref(), Some("a=0,b=non-finite"));

        routing.metrics_age_ms = Some(12_000);
        assert_eq!(metrics_cell(&routing).as_deref(), Some("a=0,b=non-finite (stale, 12s old)"));
    }
}
