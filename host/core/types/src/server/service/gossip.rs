//! A node's gossip keys. Every operation runs in the node's memory and waits for no other node.

use super::Source;
use crate::error::RequestError;
use crate::gossip::{GossipEntry, GossipPage, GossipWrite, GossipWritten};
use crate::idempotency::Idempotency;

/// The result of each write of a batch.
pub type GossipResults = Vec<Result<GossipWritten, RequestError>>;

/// The operations on gossip keys.
pub trait GossipKeys: Send + Sync {
    /// Applies independent writes in order, and starts to spread them. A repetition under the same
    /// `idempotency` returns the first results, at every node that those writes have reached.
    fn write(
        &self,
        namespace: &str,
        writes: Vec<GossipWrite>,
        idempotency: Option<Idempotency>,
    ) -> Result<GossipResults, RequestError>;

    /// Applies one write.
    fn write_one(
        &self,
        namespace: &str,
        write: GossipWrite,
    ) -> Result<GossipWritten, RequestError> {
        let Some(result) = self.write(namespace, vec![write], None)?.pop() else {
            unreachable!("every write has a result")
        };
        result
    }

    /// Reads a key, or returns `None` if it has no value.
    fn get(&self, namespace: &str, key: &str) -> Result<Option<GossipEntry>, RequestError>;

    /// Lists at most `limit` keys that start with `prefix` and follow `cursor`.
    fn list(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError>;

    /// Streams the state of each key under `prefix` when it changes, after that of all existing
    /// keys if `initial`. Changes in quick succession may be reported as one. The stream ends with
    /// an error if the reader is too slow.
    fn watch(
        &self,
        namespace: &str,
        prefix: &str,
        initial: bool,
    ) -> Box<dyn Source<Result<GossipEntry, RequestError>>>;
}
