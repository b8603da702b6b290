//! Gossip keys that record what they are asked, and hold nothing.

use quorate_types::RequestError;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use quorate_types::idempotency::Idempotency;
use quorate_types::service::{BorrowedFuture, GossipKeys, GossipResults, Source};

use super::FakeNode;

type Change = Result<GossipEntry, RequestError>;

struct NoChanges;

impl Source<Change> for NoChanges {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Change>> {
        Box::pin(std::future::pending())
    }
}

impl FakeNode {
    fn record(&self, arguments: impl std::fmt::Debug) {
        self.inside().others.push(format!("gossip {arguments:?}"));
    }
}

impl GossipKeys for FakeNode {
    fn write(
        &self,
        namespace: &str,
        writes: Vec<GossipWrite>,
        idempotency: Option<Idempotency>,
    ) -> Result<GossipResults, RequestError> {
        self.record((namespace, idempotency, &writes));
        let written = |()| GossipWritten { siblings: 1, clock: None };
        Ok(writes.iter().map(|write| write.check().map(written)).collect())
    }

    fn get(&self, namespace: &str, key: &str) -> Result<Option<GossipEntry>, RequestError> {
        self.record((namespace, key));
        Ok(None)
    }

    fn list(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError> {
        self.record((namespace, prefix, cursor, limit));
        Ok(GossipPage::default())
    }

    fn watch(&self, namespace: &str, prefix: &str, initial: bool) -> Box<dyn Source<Change>> {
        self.record((namespace, prefix, initial));
        Box::new(NoChanges)
    }
}
