//! The examples of `docs/guides/writing-agents.md` that use the template's bindings.

use crate::template::exports::quorate::agent::working::{Descriptor, Guest, Payload, Work};
use crate::template::quorate;
use crate::template::quorate::cluster::{registry, swarms};
use crate::template::quorate::common::types::Fault;
use crate::template::quorate::host::log;

struct Plugin;

fn read(payload: Payload) -> Result<Vec<u8>, Fault> {
    Ok(Vec::new())
}

fn shout(text: &str) -> String {
    String::new()
}

impl Guest for Plugin {
    fn describe() -> Descriptor {
        Descriptor { name: "crier".into(), capabilities: vec!["shout".into()] }
    }

    fn handle(work: Work) -> Result<Payload, Fault> {
        let input = read(work.input)?;
        let text = String::from_utf8(input).map_err(|error| Fault::Invalid(error.to_string()))?;
        log::write(log::Level::Info, &format!("shouting {} bytes", text.len()));
        Ok(Payload::Inline(shout(&text).into_bytes()))
    }
}

fn deferring() -> Result<Payload, Fault> {
    return Err(Fault::Unavailable(1_000));
}

#[allow(unused_imports, reason = "the page imports `swarms` for a later example")]
fn writing_a_gossip_key() -> Result<(), Fault> {
    use quorate::cluster::{gossip, registry, swarms};    // with the SDK: quorate_sdk::agent::{…}

    let key = format!("status/{}", registry::own_name());
    gossip::put(&key, b"idle", &gossip::Replace::Everything, Some(60_000))?;
    Ok(())
}

fn finding_agents() -> Result<(), Fault> {
    let mut found = registry::find(&["review".to_owned()], None, 100)?;
    found.retain(|agent| agent.status == registry::Status::Up);
    Ok(())
}

fn asking_a_swarm() -> Result<(), Fault> {
    if swarms::get_leader("indexers")?.is_some_and(|leader| leader.is_caller) {
        let ping = swarms::Message {
            capability: None,
            content_type: "text/plain".into(),
            body: b"ping".to_vec(),
            timeout_ms: 1_000,
        };
        let alive = swarms::gather("indexers", &ping, None)?.replies.len();
    }
    Ok(())
}
