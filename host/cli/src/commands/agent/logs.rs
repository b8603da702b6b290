//! `quorate agent logs`: the recent log lines of a deployment or a hosted agent.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::agent_log::{AgentLogs, LOG_LINES_MAX, LogLine};
use quorate_types::deployment::DeploymentName;
use quorate_types::service::Consistency;
use quorate_types::{AgentId, Time};

use super::deploy::is_not_found;
use crate::args::deploy::LogsArgs;
use crate::commands::{Session, time_text};
use crate::exit::{Exit, fatal};
use crate::output::{comma_list, warn};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// A poll reaches back this far before the newest line, because the nodes' clocks differ.
const CLOCK_SKEW: Duration = Duration::from_secs(10);

enum Source {
    Deployment(DeploymentName),
    Agent(AgentId),
}

impl Session<'_> {
    pub(super) async fn logs(&self, args: &LogsArgs) -> anyhow::Result<()> {
        // Following reads all lines at first, in order to know the newest of every node.
        let limit = if args.follow { LOG_LINES_MAX } else { args.limit };
        let (source, mut logs) = self.first_logs(&args.name, limit).await?;
        if !logs.missing.is_empty() {
            let nodes = comma_list(&logs.missing);
            warn(format!("the lines of nodes that did not answer are missing: {nodes}"));
        }
        if !args.follow && self.output.is_json() {
            return self.output.list(&logs, &logs.lines, |_lines| Default::default());
        }
        let (mut skipped, mut printed) =
            (logs.lines.len().saturating_sub(args.limit as usize), BTreeMap::new());
        loop {
            for line in &logs.lines {
                let last = printed.entry(line.node).or_insert(Time::ZERO);
                if line.at > *last && skipped == 0 {
                    self.output.follow(line, text)?;
                }
                (*last, skipped) = (line.at.max(*last), skipped.saturating_sub(1));
            }
            if !args.follow {
                return Ok(());
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
            let after = printed.values().max().map_or(Time::ZERO, |newest| *newest - CLOCK_SKEW);
            logs = match &source {
                // The newest line is read again, so the name stays known after an undeploy.
                Source::Deployment(id) => self.client.deployment_logs(id, after, limit).await?,
                Source::Agent(id) => self.client.agent_logs(*id, after, limit).await?,
            };
        }
    }

    /// Reads the logs of the deployment with this name, or else of the agent with this name or id.
    async fn first_logs(&self, name: &str, limit: u32) -> anyhow::Result<(Source, AgentLogs)> {
        let id = DeploymentName::new(self.global.namespace(), name);
        match self.client.deployment_logs(&id, Time::ZERO, limit).await {
            Err(error) if is_not_found(&error) => {}
            result => return Ok((Source::Deployment(id), result?)),
        }
        let Some(agent) = self.lookup_agent(name, Consistency::Linearizable).await? else {
            let message =
                format!("no deployment or agent in namespace `{}` is named `{name}`", id.namespace);
            return Err(fatal(Exit::NotFound, message, "quorate agent deployments"));
        };
        self.check_namespace(agent.id, &agent.spec.namespace)?;
        Ok((Source::Agent(agent.id), self.client.agent_logs(agent.id, Time::ZERO, limit).await?))
    }
}

fn text(LogLine { at, node, agent, level, text }: &LogLine) -> String {
    format!("{} {node} {agent} {level}: {text}", time_text(*at))
}
