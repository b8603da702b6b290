//! An agent for tests, which calls the function of `quorate:cluster` that its input names, and
//! replies with the result as text. Any other input is echoed after the agent's name.

use quorate_sdk::agent::{Agent, Payload, Work, gossip, registry, swarms};
use quorate_sdk::{Fault, invalid};

const TIMEOUT_MS: u32 = 20_000;
/// Small, so that tests need few agents and keys to get several pages.
const PAGE: u32 = 2;

struct ClusterProbe;

impl Agent for ClusterProbe {
    const NAME: &'static str = "cluster-probe";
    const CAPABILITIES: &'static [&'static str] = &["cluster-probe"];

    fn start() -> Self {
        Self
    }

    /// Each line is one command, and gets one line of the reply.
    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(input) = work.input else { return Err(invalid("send text inline")) };
        let lines: Result<Vec<_>, _> = text(&input).lines().map(run).collect();
        Ok(Payload::Inline(lines?.join("\n").into_bytes()))
    }
}

fn run(line: &str) -> Result<String, Fault> {
    let words: Vec<&str> = line.split(' ').collect();
    let put = |key, value: &str, replace, ttl_ms| {
        let clock = gossip::put(key, value.as_bytes(), &replace, ttl_ms)?;
        Ok(clock.map_or("siblings", |_| "written").to_owned())
    };
    match words[..] {
        ["broadcast", swarm, ref body @ ..] => swarms::broadcast(swarm, &message(body)).map(report),
        ["gather", swarm, body] => swarms::gather(swarm, &message(&[body]), None).map(report),
        ["first", swarm, body] => swarms::gather(swarm, &message(&[body]), Some(1)).map(report),
        ["members", swarm] => Ok(list(swarms::members(swarm)?.into_iter().map(|one| one.name))),
        ["leader", swarm] => Ok(swarms::get_leader(swarm)?.map_or("none".to_owned(), |leader| {
            format!("{} {} {}", leader.member.name, leader.token, leader.is_caller)
        })),
        ["call-leader", swarm, ref body @ ..] => {
            Ok(text(&swarms::call_leader(swarm, &message(body))?))
        }
        ["call", agent, ref body @ ..] => Ok(text(&swarms::call_agent(agent, &message(body))?)),
        ["find", ref capabilities @ ..] => find(capabilities),
        ["get", key] => Ok(gossip::get(key)?.map_or("none".to_owned(), values)),
        ["add", key, value] => put(key, value, gossip::Replace::Nothing, None),
        ["put", key, value] => put(key, value, gossip::Replace::Everything, None),
        ["flash", key, value] => put(key, value, gossip::Replace::Everything, Some(1)),
        ["replace", key, value, clock] => {
            put(key, value, gossip::Replace::Seen(clock.into()), None)
        }
        ["resolve", key, value] => {
            let read = gossip::get(key)?.ok_or_else(|| invalid("the key has no value"))?;
            put(key, value, gossip::Replace::Seen(read.clock), None)
        }
        ["delete", key] => gossip::delete(key, None).map(|()| "deleted".to_owned()),
        ["keys", prefix] => keys(prefix),
        _ => Ok(format!("{}:{line}", registry::own_name())),
    }
}

fn find(capabilities: &[&str]) -> Result<String, Fault> {
    let capabilities: Vec<String> = capabilities.iter().map(|name| (*name).to_owned()).collect();
    let mut found: Vec<registry::Entry> = Vec::new();
    loop {
        let page = registry::find(&capabilities, found.last().map(|last| &*last.id), PAGE)?;
        if page.is_empty() {
            let up = found.into_iter().filter(|agent| agent.status == registry::Status::Up);
            return Ok(list(up.map(|agent| format!("{}@{}", agent.name, agent.node))));
        }
        found.extend(page);
    }
}

fn keys(prefix: &str) -> Result<String, Fault> {
    let (mut keys, mut cursor) = (Vec::new(), None::<String>);
    loop {
        let page = gossip::find(prefix, cursor.as_deref(), PAGE)?;
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(list(keys.into_iter()));
        }
    }
}

fn message(words: &[&str]) -> swarms::Message {
    swarms::Message {
        capability: None,
        content_type: "text/plain".to_owned(),
        body: words.join(" ").into_bytes(),
        timeout_ms: TIMEOUT_MS,
    }
}

fn report(report: swarms::Report) -> String {
    let names =
        |failures: Vec<swarms::Failure>| list(failures.into_iter().map(|one| one.member.name));
    format!(
        "delivered={} missing={} replies={} unanswered={}",
        report.delivered,
        names(report.missing),
        list(report.replies.iter().map(|reply| text(&reply.body))),
        names(report.unanswered)
    )
}

fn values(entry: gossip::Entry) -> String {
    list(entry.values.iter().map(|value| text(value)))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sorts the items and joins them with commas.
fn list(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.collect();
    items.sort();
    items.join(",")
}

quorate_sdk::export_agent!(ClusterProbe);
