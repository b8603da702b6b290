//! How a server learns that it was removed from the cluster.
//!
//! The members close their connections to a removed server, often before it has the log entry. So a
//! server that is not ready asks the servers that it knows, over the join protocol. A removal is
//! final, so one answer is enough. Only a server of the same generation answers yes: a recovered
//! survivor has removed all others, but must not stop a cluster that still has its quorum.
//!
//! A server whose release lacks this exchange refuses it as a malformed join, which counts as no.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_types::{Generation, NodeId, NodeService, cbor};
use serde::{Deserialize, Serialize};

use super::StartupState;
use super::check_in::{CheckInError, IsFormer, addresses, ask, known_servers};
use crate::config::NodeConfig;
use crate::secrets::read_key;

/// The pause between two rounds of the servers.
const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
pub(super) struct RemovalQuery {
    cluster: String,
    server: NodeId,
    /// A joining node may not know its generation yet.
    generation: Option<Generation>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    Removed,
    NotRemoved,
}

impl RemovalQuery {
    /// Answers as a server of this cluster and generation.
    pub(super) fn answer(&self, cluster: &str, own: Generation, is_former: &IsFormer) -> Answer {
        let is_same = self.cluster == cluster && self.generation.is_none_or(|it| it == own);
        if is_same && is_former(self.server) { Answer::Removed } else { Answer::NotRemoved }
    }
}

/// Completes once another server confirms that this one was removed.
pub(super) async fn watch(
    config: &NodeConfig,
    startup: &StartupState,
    service: &OnceLock<Arc<dyn NodeService>>,
) -> CheckInError {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if service.get().is_some_and(|service| service.ready().is_ok()) {
            continue;
        }
        let (Some(known), Ok(key)) = (startup.known_servers(), read_key(&config.node.key_file))
        else {
            continue;
        };
        let (cluster, server) = (config.cluster.id.clone(), config.id());
        let query = cbor::encode(&RemovalQuery { cluster, server, generation: known.generation });
        let servers = known_servers(config, startup);
        for address in addresses(config, &servers) {
            if let Ok((_peer, Answer::Removed)) = ask(&key, &address, &servers, &query).await {
                return CheckInError::ServerRemoved(server);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_of_the_same_cluster_and_generation_confirms_a_removal() {
        let is_former: IsFormer = Box::new(|node| node == NodeId(3));
        let later: Generation = "1:000000000000000000000000000000ab".parse().expect("a generation");
        let answer = |cluster: &str, server, generation| {
            let query =
                RemovalQuery { cluster: cluster.into(), server: NodeId(server), generation };
            query.answer("prod", later, &is_former)
        };
        assert_eq!(answer("prod", 3, Some(later)), Answer::Removed);
        assert_eq!(answer("prod", 3, None), Answer::Removed);
        assert_eq!(answer("prod", 2, Some(later)), Answer::NotRemoved);
        assert_eq!(answer("prod", 3, Some(Generation::FIRST)), Answer::NotRemoved);
        assert_eq!(answer("test", 3, Some(later)), Answer::NotRemoved);
    }
}
