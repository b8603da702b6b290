//! The manual's complete flow as one work item. It needs three further probes as reviewers, and a
//! test that freezes and thaws the node that the gossip keys `flow/freeze` and `flow/thaw` name.

use quorate_sdk::agent::{
    clock, council, gossip, keys, locks, membership, registry, swarms, tasks,
};
use quorate_sdk::{Fault, invalid};

use crate::{CAPABILITY, TIMEOUT_MS, decisions, send, summary, text};

const SWARM: &str = "reviewers";
const LEASE_MS: u32 = 5_000;

/// Returns one line for each step, with what the agent observed.
pub(crate) fn run() -> Result<String, Fault> {
    let mut report = vec![format!("registered: {}", registry::own_name())];
    let reviewers = until("three reviewers", || Ok(Some(up()?).filter(|up| up.len() == 3)))?;
    report.push(format!("found: {}", reviewers.len()));

    let mut spec = tasks::Spec::new(CAPABILITY, "stall");
    spec.heartbeat_timeout_ms = Some(LEASE_MS.into());
    let task = tasks::submit(&spec)?;
    let holder = until("a lease", || Ok(tasks::get(&task)?.agent))?;
    let first = reviewers.iter().find(|reviewer| reviewer.id == holder);
    let first = first.ok_or_else(|| invalid("the task went to no reviewer"))?;
    report.push(format!("assigned: {}", first.name));
    report.push(format!("renewed: {}", summary(tasks::wait(&task, LEASE_MS + 1_000)?)));

    let join = format!("join {SWARM}");
    swarms::call_agent(&first.id, &message(&join))?;
    membership::join(SWARM)?;
    reviewers.iter().try_for_each(|reviewer| send(&reviewer.id, &join))?;
    until("four members", || Ok((swarms::members(SWARM)?.len() == 4).then_some(())))?;
    let leader = until("a leader", || swarms::get_leader(SWARM))?;
    report.push(format!("elected: {}", text(&swarms::call_leader(SWARM, &message("hello"))?)));

    let lock = locks::acquire("flow/release", 0)?.ok_or_else(|| invalid("the lock is taken"))?;
    council::propose("release", b"approved", Some(&task), TIMEOUT_MS)?;
    lock.release()?;
    report.push(format!("decided: {}", decisions("release", 0)?));

    announce("flow/freeze", &first.node)?;
    let next = until("another leader", || {
        Ok(swarms::get_leader(SWARM)?.filter(|next| next.token > leader.token))
    })?;
    report.push(format!("re-elected: {}", next.member.name));
    let ended = until("the task's end", || tasks::wait(&task, TIMEOUT_MS).map(Some))?;
    report.push(format!("requeued: {}", summary(ended)));
    report.push(format!("partitioned: {} up", until("the registry", || up().map(Some))?.len()));
    until("a write", || keys::put("state", b"majority", &keys::Expected::Anything))?;

    announce("flow/thaw", &first.node)?;
    let healed = until("a broadcast to all", || {
        Ok(Some(swarms::broadcast(SWARM, &message("hello"))?).filter(|it| it.missing.is_empty()))
    })?;
    report.push(format!("healed: {} reached", healed.delivered));
    Ok(report.join("\n"))
}

fn up() -> Result<Vec<registry::Entry>, Fault> {
    let mut found = registry::find(&[CAPABILITY.to_owned()], None, 100)?;
    found.retain(|agent| agent.status == registry::Status::Up);
    Ok(found)
}

fn announce(key: &str, value: &str) -> Result<(), Fault> {
    gossip::put(key, value.as_bytes(), &gossip::Replace::Everything, None).map(drop)
}

fn message(body: &str) -> swarms::Message {
    swarms::Message {
        capability: None,
        content_type: "text/plain".to_owned(),
        body: body.into(),
        timeout_ms: TIMEOUT_MS,
    }
}

/// Polls until there is a value. Requests can fail while the cluster replaces a frozen Raft leader.
fn until<T>(what: &str, poll: impl Fn() -> Result<Option<T>, Fault>) -> Result<T, Fault> {
    let deadline = clock::now_ms() + u64::from(TIMEOUT_MS);
    loop {
        match poll() {
            Ok(Some(value)) => return Ok(value),
            last if clock::now_ms() > deadline => {
                return Err(Fault::Invalid(format!("timed out on {what}: {:?}", last.err())));
            }
            _ => clock::sleep_ms(50),
        }
    }
}
