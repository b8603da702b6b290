//! Joining a running cluster: the messages, and the new node's side.
//!
//! The transport proves both node keys and carries one CBOR [`Application`] and one [`Answer`].
//! With an invitation, the token names the members' keys, and the new node sends the secret to no
//! other. With a shared secret, each side sends a hash of the secret and both keys, which is of no
//! use between any other pair of nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_transport::{JoinConnection, peer_id_of, resolve};
use quorate_types::address::Address;
use quorate_types::join::JoinToken;
use quorate_types::member::{NodeRole, peer_of_key};
use quorate_types::{Digest, NodeId, cbor};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

/// The pause between two rounds of the seeds.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The proof that a node may join.
#[derive(Clone)]
pub enum JoinCredential {
    /// A token from `quorate cluster invite`.
    Invitation(JoinToken),
    /// A secret that every node of the cluster has.
    Shared {
        /// The secret.
        secret: Digest,
        /// Addresses at which members may be.
        seeds: Vec<Address>,
    },
}

/// The data that a new member needs to start.
#[derive(Clone, Serialize, Deserialize)]
pub struct Welcome {
    /// The cluster id.
    pub cluster: String,
    /// The number of shards.
    pub shards: u16,
    /// The id assigned to the new node.
    pub node: NodeId,
    /// The role that the invitation gives the new node.
    pub role: NodeRole,
    /// The voters and the new node. Other members are left out, because a new node waits for a
    /// share of those that it is given, and one of them may never have finished its own join.
    pub members: Vec<WelcomeMember>,
    /// The cluster's settings. A server's contain secrets.
    pub settings: Vec<u8>,
}

/// A member in a [`Welcome`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WelcomeMember {
    /// The node id.
    pub id: NodeId,
    /// The display name.
    pub name: String,
    /// The peer id.
    pub peer: String,
    /// The peer address.
    pub address: String,
}

/// A failure to join. Each variant holds the details.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// No node answered at any seed.
    #[error(
        "cannot join: no member answered ({0}); check that the cluster runs and that this machine \
         reaches its peer port, then run the command again"
    )]
    NoAnswer(String),
    /// A node answered, but did not admit this one in time.
    #[error("cannot join yet: {0}; check `quorate cluster status`, then run the command again")]
    NotReady(String),
    /// The cluster rejected this node, or is not the expected one.
    #[error("cannot join: {0}")]
    Refused(String),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Application {
    pub(super) proof: Proof,
    pub(super) name: String,
    pub(super) address: Address,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Proof {
    Invitation(Digest),
    Shared(Digest),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// Carries the member's proof of the shared secret, if the applicant sent its own.
    Admitted(Welcome, Option<Digest>),
    Refused(String),
    /// The applicant's shared secret is not this cluster's.
    OtherSecret,
    Later(String),
    /// The node waits for a cluster itself.
    NoCluster,
}

/// Proves a shared secret from one peer to another. The order of the peers prevents reflection.
pub(super) fn prove(secret: &Digest, from: &str, to: &str) -> Digest {
    Digest::of(&cbor::encode(&("quorate/join/shared-secret/1", secret, from, to)))
}

/// Compares hashes, so that the time taken reveals nothing of the expected proof.
pub(super) fn is_proof(given: &Digest, expected: &Digest) -> bool {
    Digest::of(&given.0) == Digest::of(&expected.0)
}

/// The reason why one address did not admit this node.
enum Failure {
    NoAnswer(String),
    NotReady(String),
    /// A node answered that it has no cluster.
    NoCluster,
    /// A node of another cluster answered.
    Foreign(String),
    Refused(String),
}

struct Applicant<'a> {
    credential: &'a JoinCredential,
    key: &'a [u8; 32],
    name: &'a str,
    advertise: &'a Address,
}

/// Asks the seeds to admit the node with this key, until one does or `timeout` has passed. A repeat
/// with the same key gets the same node id, and uses no invitation.
///
/// # Errors
/// Fails at once on a rejection, and otherwise with the last problems at the timeout.
pub async fn join(
    credential: &JoinCredential,
    key: &[u8; 32],
    name: &str,
    advertise: &Address,
    timeout: Duration,
) -> Result<Welcome, JoinError> {
    let applicant = Applicant { credential, key, name, advertise };
    let seeds: BTreeSet<&Address> = match credential {
        JoinCredential::Invitation(token) => token.seeds.iter().map(|seed| &seed.address).collect(),
        JoinCredential::Shared { seeds, .. } => seeds.iter().collect(),
    };
    let mut problems = Problems::default();
    let rounds = async {
        loop {
            if let Some(welcome) = applicant.ask_all(&seeds, &mut problems).await? {
                return Ok(welcome);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let joined = tokio::time::timeout(timeout, rounds).await;
    joined.unwrap_or_else(|_elapsed| Err(problems.into_error(&seeds)))
}

/// The problems of all rounds.
#[derive(Default)]
struct Problems {
    no_answer: BTreeSet<String>,
    not_ready: Option<String>,
    foreign: Option<String>,
    /// The last node that completed a handshake. A cluster exists, even if no reply follows.
    connected: Option<String>,
}

impl Problems {
    fn into_error(self, seeds: &BTreeSet<&Address>) -> JoinError {
        let mut details: Vec<String> = self.no_answer.into_iter().collect();
        if details.is_empty() {
            details.extend(seeds.iter().map(|seed| format!("{seed}: timed out")));
        }
        match (self.not_ready, self.foreign, self.connected) {
            (Some(reason), _, _) => JoinError::NotReady(reason),
            (None, Some(reason), _) => JoinError::Refused(reason),
            (None, None, Some(target)) => {
                JoinError::NotReady(format!("{target}: no reply in time; it may lack a quorum"))
            }
            (None, None, None) => JoinError::NoAnswer(details.join("; ")),
        }
    }

    /// Logs each new problem, so that a user sees why the join takes long.
    fn note_silence(&mut self, problem: String) {
        // A name may give other records at each lookup.
        if self.no_answer.len() < 8 && self.no_answer.insert(problem.clone()) {
            tracing::info!(%problem, "a seed does not answer");
        }
    }
}

impl Applicant<'_> {
    /// Connects to every record of every seed at once, and asks those that answer one by one.
    async fn ask_all(
        &self,
        seeds: &BTreeSet<&Address>,
        problems: &mut Problems,
    ) -> Result<Option<Welcome>, JoinError> {
        let (mut lookups, mut opened) = (JoinSet::new(), JoinSet::new());
        for seed in seeds {
            let seed = (*seed).clone();
            lookups.spawn(async move { (resolve(&seed).await, seed) });
        }
        let mut foreign_seeds = BTreeSet::new();
        loop {
            let (seed, address, connection) = tokio::select! {
                Some(Ok((records, seed))) = lookups.join_next() => {
                    let records: Vec<SocketAddr> = records.unwrap_or_else(|problem| {
                        problems.note_silence(problem);
                        Vec::new()
                    });
                    for address in records {
                        let (key, seed) = (*self.key, seed.clone());
                        opened.spawn(async move { (seed, address, JoinConnection::open(&key, address).await) });
                    }
                    continue;
                }
                Some(Ok(opened)) = opened.join_next() => opened,
                else => break,
            };
            let target = match seed.socket_addr() {
                Some(_literal) => address.to_string(),
                None => format!("{seed} ({address})"),
            };
            let connected_before = problems.connected.clone();
            if connection.is_ok() {
                problems.connected = Some(target.clone());
            }
            match self.ask(connection).await {
                Ok(welcome) => return Ok(Some(welcome)),
                Err(Failure::Refused(reason)) => return Err(JoinError::Refused(reason)),
                Err(Failure::NoAnswer(cause)) => {
                    problems.note_silence(format!("{target}: {cause}"))
                }
                Err(Failure::NoCluster) => {
                    problems.connected = connected_before;
                    problems.note_silence(format!("{target}: the node has no cluster yet"));
                }
                Err(Failure::NotReady(cause)) => {
                    problems.not_ready = Some(format!("{target}: {cause}"))
                }
                Err(Failure::Foreign(cause)) => {
                    problems.foreign = Some(format!("the node at {target} {cause}"));
                    foreign_seeds.insert(seed);
                }
            }
        }
        match &problems.foreign {
            Some(reason) if foreign_seeds.len() == seeds.len() && problems.not_ready.is_none() => {
                Err(JoinError::Refused(reason.clone()))
            }
            Some(_) | None => Ok(None),
        }
    }

    async fn ask(&self, connection: std::io::Result<JoinConnection>) -> Result<Welcome, Failure> {
        let connection =
            connection.map_err(|error| match error.kind() == std::io::ErrorKind::Other {
                // Something accepted the connection, so a cluster may exist.
                true => Failure::NotReady(error.to_string()),
                false => Failure::NoAnswer(error.to_string()),
            })?;
        let (own, member) = (peer_id_of(self.key), connection.peer_id().to_owned());
        let (proof, expected) = match self.credential {
            JoinCredential::Invitation(token) => {
                if token.seeds.iter().all(|seed| peer_of_key(&seed.key) != member) {
                    let cause = "is not one that the join token names; check the name, or create a \
                                 token for this cluster with `quorate cluster invite`";
                    return Err(Failure::Foreign(cause.to_owned()));
                }
                (Proof::Invitation(token.secret), None)
            }
            JoinCredential::Shared { secret, .. } => {
                (Proof::Shared(prove(secret, &own, &member)), Some(prove(secret, &member, &own)))
            }
        };
        let application =
            Application { proof, name: self.name.to_owned(), address: self.advertise.clone() };
        let answer = connection.exchange(&cbor::encode(&application)).await;
        let answer = answer.map_err(|error| Failure::NotReady(error.to_string()))?;
        let answer = answer.ok_or_else(|| Failure::NotReady("the node is starting".to_owned()))?;
        let other_secret = || {
            Failure::Foreign("has another cluster secret; give every node the same one".to_owned())
        };
        match cbor::decode(&answer, answer.len()) {
            Ok(Answer::Admitted(welcome, proof)) => match (proof, expected) {
                (_, None) => Ok(welcome),
                (Some(proof), Some(expected)) if is_proof(&proof, &expected) => Ok(welcome),
                (_, Some(_expected)) => Err(other_secret()),
            },
            Ok(Answer::OtherSecret) => Err(other_secret()),
            Ok(Answer::Refused(reason)) => Err(Failure::Refused(reason)),
            Ok(Answer::Later(reason)) => Err(Failure::NotReady(reason)),
            Ok(Answer::NoCluster) => Err(Failure::NoCluster),
            Err(_malformed) => {
                Err(Failure::NotReady("the answer is of another release".to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_transport::{Transport, TransportOptions};
    use quorate_types::join::Seed;
    use quorate_types::member::key_of_peer;
    use quorate_types::{Inbox, NetworkEvent};

    use super::*;

    const MEMBER: [u8; 32] = [1; 32];

    struct NoInbox;

    impl Inbox for NoInbox {
        async fn deliver(&self, _event: NetworkEvent) {}
    }

    /// A node that admits everybody without knowing any secret.
    fn impostor() -> (Transport, Address) {
        let listen = "127.0.0.1:0".parse().unwrap();
        let options = TransportOptions::new(MEMBER, NodeId(1), listen, Default::default());
        let transport = Transport::start(options, NoInbox).unwrap();
        let mut requests = transport.join_requests();
        tokio::spawn(async move {
            while let Some(request) = requests.recv().await {
                let Application { proof, .. } = cbor::decode(&request.body, 2_048).unwrap();
                let (Proof::Shared(reflected) | Proof::Invitation(reflected)) = proof;
                let (cluster, role, members, settings) = Default::default();
                let welcome =
                    Welcome { cluster, shards: 1, node: NodeId(2), role, members, settings };
                request
                    .response
                    .send(cbor::encode(&Answer::Admitted(welcome, Some(reflected))))
                    .ok();
            }
        });
        let address = transport.local_addr().into();
        (transport, address)
    }

    async fn outcome(credential: JoinCredential, timeout_ms: u64) -> Result<NodeId, JoinError> {
        let (own, timeout) = ("127.0.0.1:1".parse().unwrap(), Duration::from_millis(timeout_ms));
        join(&credential, &[2; 32], "new", &own, timeout).await.map(|welcome| welcome.node)
    }

    /// `NoAnswer` would tell the operator to check that the cluster runs.
    #[tokio::test]
    async fn member_that_holds_the_request_counts_as_a_cluster() {
        let listen = "127.0.0.1:0".parse().unwrap();
        let options = TransportOptions::new(MEMBER, NodeId(1), listen, Default::default());
        let transport = Transport::start(options, NoInbox).unwrap();
        let _unanswered = transport.join_requests();
        let seeds = vec![transport.local_addr().into()];
        let shared = JoinCredential::Shared { secret: Digest::of(b"secret"), seeds };
        let result = outcome(shared, 4_000).await;
        assert!(matches!(result, Err(JoinError::NotReady(_))), "{result:?}");
    }

    #[tokio::test]
    async fn new_node_trusts_only_a_member_that_proves_itself() {
        let (transport, address) = impostor();
        let secret = Digest::of(b"secret");
        let invitation = |key: &[u8; 32]| {
            let seed =
                Seed { key: key_of_peer(&peer_id_of(key)).unwrap(), address: address.clone() };
            JoinCredential::Invitation(JoinToken {
                cluster: String::new(),
                secret,
                seeds: vec![seed],
            })
        };
        let shared = JoinCredential::Shared { secret, seeds: vec![address.clone()] };
        assert_eq!(outcome(invitation(&MEMBER), 60_000).await, Ok(NodeId(2)));
        for (credential, cause) in [
            (invitation(&[9; 32]), "not one that the join token names"),
            (shared.clone(), "another cluster secret"),
        ] {
            let refused = outcome(credential, 60_000).await;
            assert!(
                matches!(&refused, Err(JoinError::Refused(why)) if why.contains(cause)),
                "{refused:?}"
            );
        }
        transport.shutdown().await;
        assert!(matches!(outcome(shared, 300).await, Err(JoinError::NoAnswer(_))));
    }
}
