//! Caps on the records that one namespace stores, which quotas on the whole namespace set.
//!
//! Every group has the quotas, and checks its own tables. Shards divide each cap equally, except
//! that on swarms, which are all in the system group.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::RequestError;
use quorate_types::idempotency::KeyOwner;
use quorate_types::queue::ScopedName;
use quorate_types::quota::StoredAmounts;
use quorate_types::swarm::SwarmChange;

use crate::command::{Command, SystemCommand};
use crate::ledger::Ledger;
use crate::shard::Shard;

/// Derived from the quotas: this group's part of the lowest cap on each table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caps {
    by_namespace: OrdMap<Arc<str>, StoredAmounts>,
    by_owner: OrdMap<KeyOwner, u64>,
}

impl Caps {
    pub(crate) fn of(&self, namespace: &str) -> StoredAmounts {
        self.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    pub(crate) fn idempotency_keys(&self, owner: KeyOwner) -> Option<u64> {
        self.by_owner.get(&owner).copied()
    }

    pub(crate) fn set(&mut self, namespace: &str, caps: StoredAmounts) {
        let owner = KeyOwner::of(namespace);
        self.by_namespace.remove(namespace);
        self.by_owner.remove(&owner);
        self.by_namespace.extend((!caps.is_empty()).then(|| (Arc::<str>::from(namespace), caps)));
        self.by_owner.extend(caps.idempotency_keys.map(|cap| (owner, cap)));
    }
}

/// Checks that a namespace may have this many records.
pub(crate) fn check_cap(
    namespace: &str,
    what: &str,
    cap: Option<u64>,
    wanted: u64,
) -> Result<(), RequestError> {
    let Some(cap) = cap.filter(|cap| wanted > *cap) else { return Ok(()) };
    let next = "remove some, or ask an operator to raise it; see `quorate quota ls`".to_owned();
    let what = format!("the quota of namespace `{namespace}` on {what} ({cap} at most in a shard)");
    Err(RequestError::Full { what, next })
}

impl Shard {
    pub(crate) fn schedule_count(&self, namespace: &str) -> u64 {
        let later = self.schedules.records.range(ScopedName::new(namespace, "")..);
        later.take_while(|(id, _record)| id.namespace == namespace).count() as u64
    }
}

impl Ledger {
    /// A namespace's records in this group. Idempotency keys count only while they have a cap.
    pub(crate) fn stored(&self, namespace: &str) -> StoredAmounts {
        let mut stored = self.shard.kv.stored(namespace);
        stored.schedules = Some(self.shard.schedule_count(namespace));
        stored.swarms = Some(self.system.swarms.names(namespace).count() as u64);
        stored
    }

    /// Checks the swarms that a command would found.
    pub(crate) fn check_swarm_cap(&self, command: &Command) -> Result<(), RequestError> {
        let Command::System(command) = command.inner() else { return Ok(()) };
        // A registration also returns an agent to the swarms that it had joined.
        let (namespace, agent, named) = if let SystemCommand::Register(new) = command {
            (&new.spec.namespace, Some(&new.spec.name), Vec::from_iter(&new.options.swarms))
        } else if let SystemCommand::RegisterAgent(spec) = command {
            (&spec.namespace, Some(&spec.name), Vec::new())
        } else if let SystemCommand::Swarm(SwarmChange::Join { namespace, swarm, .. }) = command {
            (namespace, None, vec![swarm])
        } else {
            return Ok(());
        };
        let Some(cap) = self.shard.kv.caps.of(namespace).swarms else { return Ok(()) };
        let agent = agent.and_then(|name| self.agent_named(namespace, name));
        let mut founded = agent.map(|agent| self.system.joined(agent.id)).unwrap_or_default();
        founded.extend(named.into_iter().cloned());
        let existing =
            self.system.swarms.names(namespace).inspect(|name| _ = founded.remove(*name)).count();
        if founded.is_empty() || (existing + founded.len()) as u64 <= cap {
            return Ok(());
        }
        Err(RequestError::Full {
            what: format!("the quota of namespace `{namespace}` on swarms ({cap} at most)"),
            next: "remove all members of a swarm, or ask an operator to raise it".to_owned(),
        })
    }
}
