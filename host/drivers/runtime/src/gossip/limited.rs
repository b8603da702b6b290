//! The gossip keys as the clients of a node see them that is restricted to some namespaces. The
//! peers would ignore its writes to the others, and send it none of their keys.

use std::sync::Arc;

use quorate_ledger::Ledger;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite};
use quorate_types::idempotency::Idempotency;
use quorate_types::restriction::Restriction;
use quorate_types::service::{BorrowedFuture, GossipKeys, GossipResults, Source};
use quorate_types::{NodeId, RequestError};

pub(super) struct LimitedKeys {
    pub(super) keys: Arc<dyn GossipKeys>,
    pub(super) node: NodeId,
    pub(super) restriction: Arc<Restriction>,
    pub(super) system: Arc<Ledger>,
}

impl LimitedKeys {
    fn keys_in(&self, namespace: &str) -> Result<&dyn GossipKeys, RequestError> {
        let denial = |reason: String| self.system.denial(self.node, &self.restriction, &reason);
        self.restriction.permits_namespace(namespace).map(|()| &*self.keys).map_err(denial)
    }
}

impl GossipKeys for LimitedKeys {
    fn write(
        &self,
        namespace: &str,
        writes: Vec<GossipWrite>,
        idempotency: Option<Idempotency>,
    ) -> Result<GossipResults, RequestError> {
        self.keys_in(namespace)?.write(namespace, writes, idempotency)
    }

    fn get(&self, namespace: &str, key: &str) -> Result<Option<GossipEntry>, RequestError> {
        self.keys_in(namespace)?.get(namespace, key)
    }

    fn list(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError> {
        self.keys_in(namespace)?.list(namespace, prefix, cursor, limit)
    }

    fn watch(
        &self,
        namespace: &str,
        prefix: &str,
        initial: bool,
    ) -> Box<dyn Source<Result<GossipEntry, RequestError>>> {
        match self.keys_in(namespace) {
            Ok(keys) => keys.watch(namespace, prefix, initial),
            Err(error) => Box::new(Refused(Some(error))),
        }
    }
}

/// A watch that has only its error.
struct Refused(Option<RequestError>);

impl Source<Result<GossipEntry, RequestError>> for Refused {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<GossipEntry, RequestError>>> {
        Box::pin(std::future::ready(self.0.take().map(Err)))
    }
}
