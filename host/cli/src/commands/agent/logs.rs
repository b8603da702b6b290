//! `quorate agent logs`: the recent log lines of a deployment, a hosted agent or a task.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::agent_log::{AgentLogs, LOG_LINES_MAX, LogLine};
use quorate_types::deployment::{DeploymentName, split_replica_name};
use quorate_types::service::Consistency;
use quorate_types::{AgentId, TaskId, Time};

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
    /// A task, with the name of the only deployment or agent whose lines are wanted.
    Task(TaskId, Option<String>),
}

impl Session<'_> {
    pub(super) async fn logs(&self, args: &LogsArgs) -> anyhow::Result<()> {
        // Following reads all lines at first, in order to know the newest of every node.
        let limit = if args.follow { LOG_LINES_MAX } else { args.limit };
        let (source, mut logs) = match (args.task, args.name.as_deref()) {
            (Some(task), name) => {
                let source = self.task_source(task, name).await?;
                let logs = self.read_logs(&source, Time::ZERO, limit).await?;
                (source, logs)
            }
            (None, Some(name)) => self.first_logs(name, limit).await?,
            (None, None) => unreachable!("the parser requires a name or a task"),
        };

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
            // The newest line is read again, so a deployment's name stays known after an undeploy.
            logs = self.read_logs(&source, after, limit).await?;
        }
    }

    async fn read_logs(
        &self,
        source: &Source,
        after: Time,
        limit: u32,
    ) -> anyhow::Result<AgentLogs> {
        Ok(match source {
            Source::Deployment(id) => self.client.deployment_logs(id, after, limit).await?,
            Source::Agent(id) => self.client.agent_logs(*id, after, limit).await?,
            Source::Task(id, name) => {
                let mut logs = self.client.task_logs(*id, after, limit).await?;
                logs.lines.retain(|line| name.as_ref().is_none_or(|name| is_from(line, name)));
                logs
            }
        })
    }

    async fn task_source(&self, task: TaskId, name: Option<&str>) -> anyhow::Result<Source> {
        let view = self.client.task(task, Consistency::Linearizable).await?;
        self.check_namespace(task, &view.task.spec.namespace)?;

        let name = match name {
            Some(id) if id.parse::<AgentId>().is_ok() => {
                let agent = self.lookup_agent(id, Consistency::Linearizable).await?;
                Some(agent.map_or_else(|| id.to_owned(), |agent| agent.spec.name))
            }
            name => name.map(str::to_owned),
        };
        Ok(Source::Task(task, name))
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

/// Whether the agent with this name, or a replica of the deployment, wrote the line.
fn is_from(line: &LogLine, name: &str) -> bool {
    let replica = split_replica_name(&line.agent);
    line.agent == name || replica.is_some_and(|(deployment, _number)| deployment == name)
}

fn text(LogLine { at, node, agent, task, level, text }: &LogLine) -> String {
    let task = task.map_or(String::new(), |task| format!(" {task}"));
    format!("{} {node} {agent}{task} {level}: {text}", time_text(*at))
}
