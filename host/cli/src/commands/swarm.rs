//! `quorate swarm`, and the calls of `quorate call` that name their recipient.

use quorate_client::Message;
use quorate_types::service::Consistency;
use quorate_types::swarm::{
    AgentAnswer, BroadcastReport, Gather, SwarmDetail, SwarmLeadership, SwarmList, SwarmMember,
    SwarmSummary,
};
use quorate_types::{AgentId, Payload, Token};
use serde::Serialize;
use serde_json::json;

use super::{Session, consistency, content, or_dash, prior_state, timeout};
use crate::args::CallArgs;
use crate::args::strings::Name;
use crate::args::swarm::{BroadcastArgs, MembersArgs, SwarmCommand};
use crate::exit::{Exit, fatal};
use crate::output::{self, Table, comma_list, notice, raw, warn};

#[derive(Serialize)]
struct Reply {
    reply: Payload,
    agent: AgentId,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<Token>,
}

impl Session<'_> {
    pub(super) async fn swarm(&self, cmd: &SwarmCommand) -> anyhow::Result<()> {
        let (client, namespace) = (&self.client, self.global.namespace());
        match cmd {
            SwarmCommand::Ls { stale } => {
                let swarms = client.swarms(self.global.given_namespace(), consistency(*stale));
                let all = SwarmList { swarms: swarms.await? };
                self.output.list(&all, &all.swarms, swarm_rows)
            }
            SwarmCommand::Members { swarm, stale } => {
                let swarm = client.swarm(namespace, swarm, consistency(*stale)).await?;
                self.output.list(&swarm, &swarm.members, |_members| member_rows(&swarm))
            }
            SwarmCommand::Join(args) => self.change_swarm(args, true).await,
            SwarmCommand::Leave(args) => self.change_swarm(args, false).await,
            SwarmCommand::Broadcast(args) => self.broadcast(args).await,
            SwarmCommand::Leader { swarm, watch: false, stale } => {
                let leader = client.swarm_leader(namespace, swarm, consistency(*stale)).await?;
                self.output.emit(&SwarmLeadership { swarm: swarm.to_string(), leader }, leader_line)
            }
            SwarmCommand::Leader { swarm, watch: true, .. } => {
                let mut leaders = client.watch_swarm_leader(namespace, swarm).await?;
                while let Some(now) = leaders.next().await {
                    self.output.follow(&now?, leader_line)?;
                }
                Ok(())
            }
        }
    }

    /// Adds agents to a swarm, or with `false` removes them.
    async fn change_swarm(&self, args: &MembersArgs, joins: bool) -> anyhow::Result<()> {
        let (MembersArgs { swarm, agents }, namespace) = (args, self.global.namespace());
        let before = self.client.swarm(namespace, swarm, Consistency::Linearizable).await;
        let members = match prior_state(before)? {
            Ok(detail) => Some(detail.members),
            Err(exit) => (exit == Exit::NotFound).then(Vec::new),
        };
        let (verb, state) = if joins {
            self.client.join_swarm(namespace, swarm, agents).await?;
            ("joined", "was already")
        } else {
            self.client.leave_swarm(namespace, swarm, agents).await?;
            ("left", "was not")
        };
        let (unchanged, changed): (Vec<&Name>, Vec<&Name>) = agents.iter().partition(|agent| {
            members.as_ref().is_some_and(|all| all.iter().any(|one| is_named(one, agent)) == joins)
        });
        unchanged.iter().for_each(|agent| warn(format!("{agent} {state} a member of {swarm}")));
        self.output.emit(&json!({ "swarm": swarm, verb: agents }), |_| {
            if changed.is_empty() {
                format!("{swarm} is unchanged")
            } else {
                format!("{} {verb} {swarm}", comma_list(&changed))
            }
        })
    }

    async fn broadcast(&self, args: &BroadcastArgs) -> anyhow::Result<()> {
        let text = args.message.as_deref().or(args.input.as_deref());
        let mut message = Message::new(content(text, args.file.as_deref())?);
        message.namespace = self.global.namespace().to_owned();
        message.capability = args.capability.as_deref().map(str::to_owned);
        message.content_type = args.content_type.to_string();
        message.consistency = consistency(args.stale);
        // The report comes at the deadline, so --timeout must not end the command before it.
        let within_timeout = self.global.timeout.map(|_limit| timeout(self.global) * 4 / 5);
        message.deadline = args.deadline_ms.or(within_timeout).unwrap_or(message.deadline);
        let gather = match (args.first, args.replies) {
            (Some(count), _) => Gather::First(count),
            (None, true) => Gather::All,
            (None, false) => Gather::Nothing,
        };
        let report = self.client.broadcast(&args.swarm, &message, gather).await?;
        self.output.emit_lines(&report, report_lines)
    }

    /// Serves `quorate call` with --agent or --leader.
    pub(super) async fn call_one(&self, args: &CallArgs) -> anyhow::Result<()> {
        if args.capabilities.len() > 1 {
            let message = "a call with --agent or --leader invokes one capability";
            return Err(fatal(Exit::Usage, message, "name only one"));
        }
        let mut message = Message::new(content(args.input.as_deref(), args.file.as_deref())?);
        message.namespace = self.global.namespace().to_owned();
        message.capability = args.capabilities.first().map(String::from);
        message.content_type = args.content_type.to_string();
        message.deadline = args.deadline_ms.unwrap_or(timeout(self.global));
        let AgentAnswer { agent, token, body } = match (&args.agent, &args.leader) {
            (Some(agent), _) => self.client.call_agent(agent, &message).await?,
            (None, Some(swarm)) => self.client.call_leader(swarm, &message).await?,
            (None, None) => unreachable!("the call names a recipient"),
        };
        if self.output.is_json() {
            let reply = Reply { reply: Payload::Inline(body), agent, token };
            return self.output.item(&reply, |_| Table::fields());
        }
        raw(&body)?;
        if !body.ends_with(b"\n") {
            output::end_line()?;
        }
        let fenced = token.map(|token| format!(" with fencing token {token}"));
        notice(&format!("answered by agent {agent}{}", fenced.unwrap_or_default()));
        Ok(())
    }
}

/// Whether `agent` is a member's id or name, with or without the prefix `id:` or `name:`.
fn is_named(member: &SwarmMember, agent: &str) -> bool {
    let id = agent.strip_prefix("id:").unwrap_or(agent).parse::<AgentId>();
    id.is_ok_and(|id| id == member.id)
        || agent == member.name
        || agent.strip_prefix("name:") == Some(member.name.as_str())
}

fn swarm_rows(swarms: &[SwarmSummary]) -> Table {
    let mut table = Table::new(&["NAME", "NAMESPACE", "MEMBERS", "LEADER", "TOKEN", "ELECTED"]);
    for SwarmSummary { namespace, name, members, leader } in swarms {
        table.row([
            name.clone(),
            namespace.clone(),
            members.to_string(),
            or_dash(leader.as_ref().map(|leader| &leader.name)),
            or_dash(leader.as_ref().map(|leader| leader.token)),
            or_dash(leader.as_ref().map(|leader| super::time_text(leader.since))),
        ]);
    }
    table
}

fn member_rows(swarm: &SwarmDetail) -> Table {
    let mut table = Table::new(&["ID", "NAME", "NODE", "KIND", "STATUS", "ROLE"]);
    for member in &swarm.members {
        let leads = swarm.leader.as_ref().is_some_and(|leader| leader.agent == member.id);
        table.row([
            member.id.to_string(),
            member.name.clone(),
            member.node.to_string(),
            if member.hosted { "hosted" } else { "external" }.to_owned(),
            member.status.to_string(),
            if leads { "leader" } else { "member" }.to_owned(),
        ]);
    }
    table
}

fn leader_line(SwarmLeadership { swarm, leader }: &SwarmLeadership) -> String {
    match leader {
        Some(leader) => format!(
            "{} ({}) leads {swarm} with fencing token {}",
            leader.name, leader.agent, leader.token
        ),
        None => format!("{swarm} has no leader, because no member is up"),
    }
}

fn report_lines(report: &BroadcastReport) -> Vec<String> {
    let BroadcastReport { delivered, missing, replies, unanswered } = report;
    let members = delivered.saturating_add(u64::try_from(missing.len()).unwrap_or(u64::MAX));
    let mut lines = vec![format!("delivered to {delivered} of {members} members")];
    for reply in replies.iter().flatten() {
        let text = match (&reply.result, &reply.error) {
            (Some(Payload::Inline(body)), _) => match str::from_utf8(body) {
                Ok(text) => format!("replied: {text}"),
                Err(_binary) => format!("replied with {} bytes; use -o json for them", body.len()),
            },
            (_, error) => format!("failed: {}", or_dash(error.as_ref())),
        };
        lines.push(format!("{} ({}) {text}", reply.name, reply.agent));
    }
    for (members, state) in [(unanswered, "did not reply"), (missing, "is missing")] {
        let each = members.iter();
        lines.extend(
            each.map(|one| format!("{} ({}) {state}: {}", one.name, one.agent, one.reason)),
        );
    }
    lines
}
