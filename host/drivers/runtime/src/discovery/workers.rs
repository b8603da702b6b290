//! The workers and their restrictions, according to the member list by which peers are admitted.
//!
//! That list may be newer than the log. Taking a peer's rights from it leaves no moment in which a
//! worker is connected and passes for a server.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use quorate_types::NodeId;
use quorate_types::restriction::Restrictions;

/// Removed workers that are remembered, because their frames may still be queued.
const FORMER_MAX: usize = 1024;

type OnChange = Box<dyn Fn(Arc<Restrictions>) + Send + Sync>;

/// The rights of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rights {
    Server,
    Worker,
    Restricted,
}

#[derive(Default)]
pub(crate) struct WorkerRights {
    listed: RwLock<(BTreeSet<NodeId>, Arc<Restrictions>)>,
    on_change: OnceLock<OnChange>,
}

impl WorkerRights {
    pub(crate) fn of(&self, peer: NodeId) -> Rights {
        let (workers, restrictions) = &*self.listed.read();
        match (workers.contains(&peer), restrictions.contains_key(&peer)) {
            (_, true) => Rights::Restricted,
            (true, false) => Rights::Worker,
            (false, false) => Rights::Server,
        }
    }

    /// Registers the callback that receives changed restrictions, before their nodes can connect.
    pub(crate) fn on_change(&self, callback: OnChange) {
        assert!(self.on_change.set(callback).is_ok(), "the callback is registered only once");
    }

    pub(crate) fn update(
        &self,
        is_member: impl Fn(&NodeId) -> bool,
        workers: &BTreeSet<NodeId>,
        restrictions: &Restrictions,
    ) {
        let (known, restricted) = &mut *self.listed.write();
        let former = known.iter().rev().filter(|node| !is_member(node)).take(FORMER_MAX);
        let former: Vec<NodeId> = former.copied().collect();
        let mut restrictions = restrictions.clone();
        restrictions
            .extend(former.iter().filter_map(|it| Some((*it, Arc::clone(restricted.get(it)?)))));
        *known = workers.iter().copied().chain(former).collect();
        if restrictions != **restricted {
            *restricted = Arc::new(restrictions);
            self.on_change.get().into_iter().for_each(|callback| callback(Arc::clone(restricted)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_worker_does_not_pass_for_a_server() {
        let (rights, [server, worker, restricted]) =
            (WorkerRights::default(), [1, 2, 3].map(NodeId));
        rights.update(
            |_node| true,
            &[worker, restricted].into(),
            &[(restricted, Arc::default())].into(),
        );
        rights.update(|node| *node == server, &BTreeSet::new(), &Restrictions::new());
        let found = [server, worker, restricted].map(|node| rights.of(node));
        assert_eq!(found, [Rights::Server, Rights::Worker, Rights::Restricted]);
    }
}
