//! The `[[agent]]` and `[[supervisor]]` tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use quorate_kernel::{CRASH_WINDOW, CRASHES_MAX, RestartRule, Supervisor};
use quorate_types::CapabilitySet;
use quorate_types::deployment::is_public_rule;
use quorate_types::http::capability_warning;
use quorate_types::plugin::Version;
use quorate_types::routing::check_agent_labels;
use quorate_types::secret::check_variables;
use quorate_types::swarm::check_swarms;
use quorate_wasm::{Grant, Grants};
use serde::Deserialize;

use super::{NodeConfig, values};

/// `[[agent]]`
#[derive(Clone, Debug, Deserialize)]
pub struct AgentSection {
    /// The agent's name, unique in the cluster.
    pub name: String,
    /// A built-in agent (`dev-echo`, `code-indexer`, `code-searcher`), the `NAME@VERSION` of a
    /// [stored plugin](docs/guides/agents.md), or the path of a component. A relative path is
    /// looked up in the node's working directory, and then in the directory of the config file.
    pub plugin: String,
    /// The number of calls and tasks that the agent handles at once, each in its own instance. It
    /// is at least 1.
    #[serde(default = "one")]
    pub slots: u32,
    /// The agent's share of the work under policies that use weights, 0 to 1,000,000. With `0`,
    /// such a policy picks the agent only if no other has a weight.
    #[serde(default = "one")]
    pub weight: u32,
    /// The namespace whose calls and tasks the agent serves.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Replaces the component's own list of capabilities. Default: the component's.
    #[serde(default)]
    pub capabilities: Option<CapabilitySet>,
    /// The [host interfaces](docs/guides/writing-agents.md#host-interfaces) that the component may
    /// import: `log`, `clock`, `random`, `blobs`, `keys`, `calls`, `output`, `http`, `swarms`,
    /// `registry`, `gossip`, `tasks`, `locks`, `membership`, `messages`, `council`, `journal`,
    /// `files`, `api`. Default: all, but calls to `council` fail unless it is named.
    #[serde(default)]
    pub grants: Option<Vec<String>>,
    /// The hosts to which the agent may send HTTP requests, written as in a URL, with the port if
    /// the URL has one. `*.example.org` matches every subdomain. `https://example.org` allows only
    /// HTTPS, for which the machine needs CA certificates. `public` allows every host that has a
    /// [public address](docs/guides/agents.md#any-public-host).
    #[serde(default)]
    pub http: Vec<String>,
    /// The hosts to which the agent may open [TCP connections](docs/guides/agents.md#tcp-connections),
    /// each as `HOST:PORT`. `*.example.org:5432` matches every subdomain.
    #[serde(default, deserialize_with = "values::tcp_rules")]
    pub tcp: Vec<String>,
    /// Whether every call and task gets a new instance, so that no memory carries over.
    #[serde(default)]
    pub fresh: bool,
    /// The name of an agent in the same namespace, on any node. This agent gets no work until it is
    /// [promoted](docs/guides/failure-handling.md) in that agent's place. A cycle is an error.
    #[serde(default)]
    pub standby_for: Option<String>,
    /// The [swarms](docs/guides/swarms.md) that the agent joins.
    #[serde(default)]
    pub swarms: BTreeSet<String>,
    /// The agent's environment variables, such as `{ MODEL = "small" }`.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The agent's labels, which balancing policies see, such as `{ tier = "cheap" }`. See their
    /// [limits](docs/reference/limits.md#policy-inputs).
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Whether the agent also takes the [requests](docs/guides/programs.md) to
    /// `/v1/http/CAPABILITY`. The component must be a `wasi:http` handler.
    #[serde(default)]
    pub passthrough: bool,
}

pub(crate) fn parse_grants<'a>(
    names: impl IntoIterator<Item = &'a String>,
) -> Result<Grants, String> {
    let grants = names.into_iter().map(|name| name.trim().to_lowercase().parse::<Grant>());
    grants.map(|grant| grant.map_err(|error| error.to_string())).collect()
}

impl AgentSection {
    pub(crate) fn grants(&self) -> Result<Grants, String> {
        self.grants.as_ref().map_or(Ok(Grants::ALL), parse_grants)
    }

    /// The name and version of the plugin, if the cluster stores it. A file of that name wins.
    pub(crate) fn release(&self) -> Option<(&str, Version)> {
        let (name, version) = self.plugin.rsplit_once('@')?;
        let is_file = name.contains('/') || Path::new(&self.plugin).is_file();
        Some((name, version.parse().ok().filter(|_version| !is_file && !name.is_empty())?))
    }

    fn warn(&self) {
        let capabilities = self.capabilities.iter().flat_map(CapabilitySet::names);
        let capabilities = capabilities.filter_map(|name| capability_warning(name));
        let hosts = self.http.iter().filter_map(|rule| quorate_http_egress::rule_warning(rule));
        for warning in capabilities.chain(hosts) {
            tracing::warn!(agent = self.name, "{warning}");
        }
    }
}

/// `[[supervisor]]`
///
/// An agent belongs to at most one group. An agent in no group is
/// [supervised](docs/guides/writing-agents.md) alone, with the defaults.
#[derive(Clone, Debug, Deserialize)]
pub struct SupervisorSection {
    /// The names of agents in this file, in the order in which they start.
    pub agents: Vec<String>,
    /// Which agents restart: the one that crashed, the whole group, or that agent and those listed
    /// after it.
    #[serde(default)]
    pub restart: RestartName,
    /// The number of consecutive crashes that triggers a restart.
    #[serde(default = "crashes")]
    pub crashes: u32,
    /// The window in which those crashes must occur. Default: `"10s"`.
    #[serde(rename = "within_s", default = "within_ms")]
    #[serde(deserialize_with = "values::seconds_as_millis")]
    pub within_ms: u64,
}

/// The agents that a supervisor restarts after a crash.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestartName {
    /// The crashed agent.
    #[default]
    One,
    /// All of the supervisor's agents.
    All,
    /// The crashed agent and those that start after it.
    Rest,
}

impl From<RestartName> for RestartRule {
    fn from(name: RestartName) -> Self {
        match name {
            RestartName::One => Self::One,
            RestartName::All => Self::All,
            RestartName::Rest => Self::Rest,
        }
    }
}

const fn crashes() -> u32 {
    CRASHES_MAX
}

const fn within_ms() -> u64 {
    CRASH_WINDOW.as_secs() * 1000
}

fn one() -> u32 {
    1
}

fn default_namespace() -> String {
    quorate_types::task::NAMESPACE_DEFAULT.to_owned()
}

impl NodeConfig {
    /// Warns of values that are valid, but will never match what their author meant.
    pub(super) fn warn_of_agents(&self) {
        self.agents.iter().for_each(AgentSection::warn);
        let rules = self.plugins.http.iter();
        for warning in rules.filter_map(|rule| quorate_http_egress::rule_warning(rule)) {
            tracing::warn!(table = "plugins", "{warning}");
        }

        // Release 0.1.0 read this entry as the name of a host.
        let mut rules = self.agents.iter().flat_map(|agent| &agent.http).chain(&self.plugins.http);
        if rules.any(|rule| is_public_rule(rule)) {
            tracing::info!(
                "`public` in `http` allows every public host; for one host of that name, write \
                 `http://public`"
            );
        }
    }

    pub(super) fn check_agent_settings(&self) -> Result<(), String> {
        self.agents.iter().try_for_each(|AgentSection { name, swarms, env, labels, .. }| {
            let checked = check_swarms(swarms)
                .and_then(|()| check_variables(env, &BTreeSet::new()))
                .and_then(|()| check_agent_labels(labels));
            checked.map_err(|error| format!("agent `{name}`: {error}"))
        })
    }

    /// Refuses cycles among this file's agents. The cluster refuses those that span nodes.
    pub(super) fn check_standbys(&self) -> Result<(), String> {
        let primary = |standby: &&AgentSection| {
            self.agents.iter().find(|agent| standby.standby_for.as_ref() == Some(&agent.name))
        };
        for agent in &self.agents {
            let chain = std::iter::successors(Some(agent), primary).take(self.agents.len() + 1);
            let names: Vec<&str> = chain.map(|agent| agent.name.as_str()).collect();
            if let Some(end) = (1..names.len()).find(|at| names[*at] == agent.name) {
                let cycle = names[..=end].join("` -> `");
                return Err(format!("`standby_for` forms a cycle: `{cycle}`"));
            }
        }
        Ok(())
    }

    pub(super) fn check_supervisors(&self) -> Result<(), String> {
        let mut supervised = BTreeSet::new();
        for name in self.supervisors.iter().flat_map(|one| &one.agents) {
            if !self.agents.iter().any(|agent| agent.name == *name) {
                return Err(format!(
                    "a [[supervisor]] lists agent `{name}`, but no [[agent]] has that name"
                ));
            }
            if !supervised.insert(name) {
                return Err(format!("agent `{name}` is supervised twice"));
            }
        }
        Ok(())
    }

    pub(crate) fn supervisors(&self) -> Vec<Supervisor> {
        let index_of = |name: &String| self.agents.iter().position(|agent| agent.name == *name);
        let one = |section: &SupervisorSection| Supervisor {
            agents: section.agents.iter().filter_map(index_of).collect(),
            rule: section.restart.into(),
            crashes_max: section.crashes.max(1),
            window: Duration::from_millis(section.within_ms),
        };
        self.supervisors.iter().map(one).collect()
    }
}
