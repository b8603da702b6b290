//! Caps on the records that one namespace stores, which quotas on the whole namespace set.
//!
//! Every group has the quotas, and checks its own tables. Shards divide each cap equally, except
//! that on swarms, which are all in the system group.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::RequestError;
use quorate_types::idempotency::KeyOwner;
use quorate_types::queue::ScopedName;
use quorate_types::quota::Stored;
use quorate_types::swarm::SwarmChange;

use crate::command::{Command, SystemCommand};
use crate::ledger::Ledger;
use crate::shard::Shard;

/// Derived from the quotas: this group's part of the lowest cap on each table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caps {
    by_namespace: OrdMap<Arc<str>, Stored>,
    by_owner: OrdMap<KeyOwner, u64>,
}

impl Caps {
    pub(crate) fn of(&self, namespace: &str) -> Stored {
        self.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    pub(crate) fn idempotency_keys(&self, owner: KeyOwner) -> Option<u64> {
        self.by_owner.get(&owner).copied()
    }

    pub(crate) fn set(&mut self, namespace: &str, caps: Stored) {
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
    pub(crate) fn stored(&self, namespace: &str) -> Stored {
        let mut stored = self.shard.kv.stored(namespace);
        stored.schedules = Some(self.shard.schedule_count(namespace));
        stored.swarms = Some(self.system.swarms.names(namespace).count() as u64);
        stored
    }

    /// Checks the swarms that a command would found.
    pub(crate) fn check_swarm_cap(&self, command: &Command) -> Result<(), RequestError> {
        let Command::System(command) = command.inner() else { return Ok(()) };
        let (namespace, mut founded): (_, BTreeSet<&str>) = if let SystemCommand::Register(new) =
            command
        {
            (&new.spec.namespace, new.options.swarms.iter().map(String::as_str).collect())
        } else if let SystemCommand::Swarm(SwarmChange::Join { namespace, swarm, .. }) = command {
            (namespace, [swarm.as_str()].into())
        } else {
            return Ok(());
        };
        let Some(cap) = self.shard.kv.caps.of(namespace).swarms else { return Ok(()) };
        let existing =
            self.system.swarms.names(namespace).inspect(|name| _ = founded.remove(name)).count();
        if founded.is_empty() || (existing + founded.len()) as u64 <= cap {
            return Ok(());
        }
        Err(RequestError::Full {
            what: format!("the quota of namespace `{namespace}` on swarms ({cap} at most)"),
            next: "remove all members of a swarm, or ask an operator to raise it".to_owned(),
        })
    }
}
