//! How new nodes agree to create a cluster, so that it is created only once.
//!
//! Silence cannot tell a new cluster from one that is down. So a node without a cluster answers on
//! its peer port while it waits, and the first node creates the cluster only if every initial node
//! and every address of the seeds agrees. A member never agrees, because it cannot read the request.
//! If no initial nodes are named, each seed stands for one.
//!
//! A node durably agrees to one key only. A first node that has lost its directory has a new key,
//! so it cannot create the cluster again, even if no other node had joined yet.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use quorate_transport::{
    JoinConnection, JoinRequest, Transport, TransportOptions, peer_id_of, resolve,
};
use quorate_types::address::Address;
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Inbox, NetworkEvent, cbor};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::join::{self, is_proof, prove};
use crate::config::NodeConfig;
use crate::directory::{PUBLIC, write};
use crate::error::StartError;

/// The time for all answers. A new node answers after one sync.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// A node takes few join requests from one host, and those that this node has just sent count for
/// this long.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
const CONNECT_RETRIES: u32 = 3;

#[derive(Serialize, Deserialize)]
struct CreateRequest {
    /// The sender's proof of the cluster secret.
    create: Digest,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Answer {
    Agreed { name: String, proof: Digest },
    Declined(String),
}

/// The answering side of a node without a cluster.
struct Responder {
    name: String,
    peer: String,
    secret: Digest,
    /// Holds the peer id of the node that may create the cluster.
    agreement_file: PathBuf,
}

impl Responder {
    fn answer(&self, peer: &str, request: &CreateRequest) -> Answer {
        if !is_proof(&request.create, &prove(&self.secret, peer, &self.peer)) {
            return Answer::Declined("the node has another cluster secret".to_owned());
        }
        match self.agree_to(peer) {
            Ok(()) => {
                let proof = prove(&self.secret, &self.peer, peer);
                Answer::Agreed { name: self.name.clone(), proof }
            }
            Err(cause) => Answer::Declined(cause),
        }
    }

    fn agree_to(&self, peer: &str) -> Result<(), String> {
        let file = &self.agreement_file;
        match fs::read_to_string(file) {
            Ok(agreed) if agreed.trim() == peer => Ok(()),
            Ok(_other) => Err(format!(
                "{} has let a node with another key create the cluster; if that cluster is lost for \
                 good, delete {} there",
                self.name,
                file.display()
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                write(file, peer, PUBLIC).map_err(|error| error.to_string())
            }
            Err(error) => Err(format!("cannot read {}: {error}", file.display())),
        }
    }
}

/// A waiting node has no members, so no frame arrives.
struct NoInbox;

impl Inbox for NoInbox {
    async fn deliver(&self, _event: NetworkEvent) {}
}

/// A node that has no cluster yet, and says so on its peer port.
pub struct WaitingNode {
    transport: Transport,
    key: Zeroizing<[u8; 32]>,
    secret: Digest,
    seeds: Vec<Address>,
}

impl std::fmt::Debug for WaitingNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WaitingNode").finish_non_exhaustive()
    }
}

impl WaitingNode {
    /// Starts to answer, on the current runtime. `secret` is the cluster's join secret.
    pub(crate) fn listen(
        draft: &NodeConfig,
        key: Zeroizing<[u8; 32]>,
        secret: Digest,
        agreement_file: PathBuf,
    ) -> Result<Self, StartError> {
        let options = TransportOptions::new(*key, draft.id(), draft.node.listen, [].into());
        let transport = Transport::start(options, NoInbox).map_err(StartError::Transport)?;

        let name = draft.own_member().name.clone();
        let responder = Responder { name, peer: peer_id_of(&key), secret, agreement_file };
        let mut requests = transport.join_requests();
        // One request at a time, so that two keys cannot both get the agreement.
        drop(tokio::spawn(async move {
            while let Some(JoinRequest { peer, body, response, .. }) = requests.recv().await {
                let answer = match cbor::decode::<CreateRequest>(&body, body.len()) {
                    Ok(request) => cbor::encode(&responder.answer(&peer, &request)),
                    Err(_other_request) => cbor::encode(&join::Answer::NoCluster),
                };
                // The sender may have gone, and asks again.
                response.send(answer).ok();
            }
        }));
        Ok(Self { transport, key, secret, seeds: draft.discovery.seeds.clone() })
    }

    /// Asks every address of the seeds to let this node create the cluster.
    ///
    /// # Errors
    /// Returns the reason unless all agree, and the initial nodes are among them. Those are the
    /// nodes with these names, or without names one node for each seed.
    pub fn ask_to_create<'a>(
        &'a self,
        names: &'a [String],
    ) -> BorrowedFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let agreed = tokio::time::timeout(ROUND_TIMEOUT, self.ask_all()).await;
            let agreed = agreed.unwrap_or_else(|_elapsed| Err("the seeds timed out".to_owned()))?;

            check_initial_nodes(names, self.seeds.len(), &agreed)
        })
    }

    /// Returns the names of the nodes at the seeds, or the first failure.
    async fn ask_all(&self) -> Result<BTreeSet<String>, String> {
        let mut addresses = BTreeSet::new();
        for seed in &self.seeds {
            addresses.extend(resolve(seed).await?);
        }

        let mut agreed = BTreeSet::new();
        for address in addresses {
            agreed.insert(self.ask(address).await.map_err(|cause| format!("{address}: {cause}"))?);
        }
        Ok(agreed)
    }

    /// Nodes that start together on one host ask in step, so each round would meet the same busy node.
    async fn connect(&self, address: SocketAddr) -> io::Result<JoinConnection> {
        for _retry in 0..CONNECT_RETRIES {
            match JoinConnection::open(&self.key, address).await {
                // A busy node closes the connection during the handshake.
                Err(error) if error.kind() == io::ErrorKind::Other => {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                opened => return opened,
            }
        }
        JoinConnection::open(&self.key, address).await
    }

    async fn ask(&self, address: SocketAddr) -> Result<String, String> {
        let connection = self.connect(address).await.map_err(|error| error.to_string())?;
        let own = self.transport.peer_id();
        let peer = connection.peer_id().to_owned();

        let request = cbor::encode(&CreateRequest { create: prove(&self.secret, own, &peer) });
        let answer = connection.exchange(&request).await.map_err(|error| error.to_string())?;
        match answer.and_then(|answer| cbor::decode(&answer, answer.len()).ok()) {
            Some(Answer::Agreed { name, proof })
                if is_proof(&proof, &prove(&self.secret, &peer, own)) =>
            {
                Ok(name)
            }
            Some(Answer::Declined(cause)) => Err(cause),
            Some(Answer::Agreed { .. }) | None => Err("the node belongs to a cluster".to_owned()),
        }
    }

    /// Frees the peer port for the node itself.
    pub fn close(self) -> BorrowedFuture<'static, ()> {
        Box::pin(async move { self.transport.shutdown().await })
    }
}

/// Checks that no initial node is missing among those that have agreed.
fn check_initial_nodes(
    names: &[String],
    seeds: usize,
    agreed: &BTreeSet<String>,
) -> Result<(), String> {
    if let Some(name) = names.iter().find(|name| !agreed.contains(*name)) {
        return Err(format!("no seed leads to the initial node `{name}`"));
    }

    // One seed says nothing of the other nodes, and a name for several may omit those that are down.
    let seeds_list_the_nodes = seeds > 1 && agreed.len() == seeds;
    if names.is_empty() && !seeds_list_the_nodes {
        let reason = "the seeds do not show whether other nodes have one; pass --initial-nodes with \
                      the names of the new cluster's nodes";
        return Err(reason.to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_nodes_are_named_or_have_a_seed_each() {
        let may_create = |names: &str, seeds, agreed: &str| {
            let names: Vec<_> = names.split_whitespace().map(str::to_owned).collect();
            let agreed = agreed.split_whitespace().map(str::to_owned).collect();
            check_initial_nodes(&names, seeds, &agreed).is_ok()
        };

        assert!(may_create("a", 1, "a"));
        assert!(may_create("a b c", 1, "a b c d"));
        assert!(!may_create("a b c", 1, "a b d"));

        assert!(may_create("", 3, "a b c"));
        assert!(!may_create("", 1, "a"));
        assert!(!may_create("", 2, "a"));
        assert!(!may_create("", 1, "a d"));
    }

    #[test]
    fn node_agrees_to_one_key_that_proves_the_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        let secret = Digest::of(b"secret");
        // Each request meets a restarted node.
        let agrees = |peer: &str, known: &Digest| {
            let agreement_file = dir.path().join("first");
            let responder =
                Responder { name: "b".into(), peer: "own".into(), secret, agreement_file };
            let request = CreateRequest { create: prove(known, peer, "own") };
            matches!(responder.answer(peer, &request), Answer::Agreed { .. })
        };
        assert!(!agrees("stranger", &Digest::of(b"another")));
        assert!(agrees("first", &secret) && agrees("first", &secret));
        assert!(!agrees("first with a new key", &secret));
    }
}
