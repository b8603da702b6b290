//! The retired cluster secrets that a node knows of before it has caught up with the log.
//!
//! A node that was stopped or cut off may have missed a rotation, and every return begins with a new
//! connection to a server. So for each such connection the node passes a read barrier or, without a
//! quorum, asks that server. Requests with an admin token wait for one of the two.
//!
//! The state file `retired` keeps the result over a restart, as one secret id per line.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_transport::{PeerState, PeerStatus, Peers};
use quorate_types::rotation::SecretId;
use quorate_types::service::ReplyFuture;
use quorate_types::{GroupId, NodeId, NodeService, Request};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::NodeConfig;
use crate::credentials::Credentials;
use crate::error::StartError;
use crate::network::{StartupState, ask_retired, known_servers};
use crate::secrets::read_key;
use crate::state_file::StateFile;

pub(crate) const FILE: &str = "retired";
const BARRIER_TIMEOUT_MS: u64 = 2_000;
/// With a quorum the barrier passes within this time, which saves the handshake of a query.
const BARRIER_HEAD_START: Duration = Duration::from_millis(100);
const BARRIER_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a server that gives no answer blocks requests. It must not lock the operator
/// out of a cluster that has lost its quorum.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How far the check of one connection has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    /// The server has not answered in time. A request waits only for one more query to fail.
    Overdue,
    /// The server has answered.
    Answered,
    /// A read barrier has passed since the connection was made, or the peer is no server.
    Complete,
}

#[derive(Default)]
struct State {
    retired: BTreeSet<SecretId>,
    /// The number of each peer's newest checked connection, and the progress of that check.
    checks: BTreeMap<NodeId, (u64, Check)>,
    /// The numbers of the last round of queries that has started, and of the last that has ended.
    round_started: u64,
    round_ended: u64,
}

impl State {
    fn lacks(&self, peer: &PeerStatus, wanted: Check) -> bool {
        let progress = self.checks.get(&peer.node);
        peer.state == PeerState::Up && progress < Some(&(peer.connection, wanted))
    }
}

/// The secrets whose admin tokens a node must refuse. Clones share them.
#[derive(Clone)]
pub struct RetiredSecrets(Arc<Shared>);

struct Shared {
    /// Never borrow `peers` while this is borrowed: the other order is in use.
    state: watch::Sender<State>,
    peers: watch::Receiver<Peers>,
    startup: StartupState,
    file: StateFile,
}

impl std::fmt::Debug for RetiredSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RetiredSecrets").field(&self.known()).finish()
    }
}

impl RetiredSecrets {
    pub(crate) fn open(
        config: &NodeConfig,
        peers: watch::Receiver<Peers>,
        startup: StartupState,
    ) -> Self {
        let file = StateFile::of(&config.node.data_dir, FILE);
        let stored = String::from_utf8(file.read()).unwrap_or_default();
        let retired = stored.lines().filter_map(|line| line.parse().ok()).collect();

        let state = watch::Sender::new(State { retired, ..State::default() });
        Self(Arc::new(Shared { state, peers, startup, file }))
    }

    /// Whether the secret is retired, as far as this node and the connected servers know.
    pub fn contains(&self, id: SecretId) -> ReplyFuture<bool> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let unanswered = shared.lacking(Check::Answered);
            if !unanswered.is_empty() {
                let mut changes = shared.state.subscribe();
                let earlier_round = changes.borrow().round_started;
                let decided = changes.wait_for(|state| {
                    // An overdue server, such as one that was starting, may answer by now.
                    let was_asked_again = state.round_ended > earlier_round;
                    let enough = if was_asked_again { Check::Overdue } else { Check::Answered };
                    state.retired.contains(&id)
                        || unanswered.iter().all(|peer| !state.lacks(peer, enough))
                });
                // A connection may end unchecked, and nothing is checked during a shutdown.
                drop(timeout(2 * ANSWER_TIMEOUT, decided).await);
            }
            shared.state.borrow().retired.contains(&id)
        })
    }

    pub(crate) fn known(&self) -> BTreeSet<SecretId> {
        self.0.state.borrow().retired.clone()
    }

    /// Checks each new connection. The future blocks for local files.
    pub(super) async fn watch(&self, config: &NodeConfig, service: &dyn NodeService) -> Infallible {
        // No rotation replaces the operator's own token, so no request waits for a check.
        if config.api.token_file.is_some() {
            return std::future::pending().await;
        }
        tokio::select! {
            never = self.0.pass_barriers(config, service) => never,
            never = self.0.ask_servers(config) => never,
        }
    }
}

impl Shared {
    async fn pass_barriers(&self, config: &NodeConfig, service: &dyn NodeService) -> Infallible {
        loop {
            let servers = self.next_servers(config, Check::Complete).await;
            let barrier = Request::ReadBarrier(vec![GroupId::SYSTEM]);
            if service.request(barrier, BARRIER_TIMEOUT_MS).await.is_err() {
                sleep(BARRIER_RETRY_INTERVAL).await;
                continue;
            }

            // The log overrules the answers, one of which may be from a server that was removed.
            self.store(service.rotation().into_iter().flat_map(|it| it.retired).collect());
            self.record(&servers, Check::Complete);
        }
    }

    async fn ask_servers(&self, config: &NodeConfig) -> Infallible {
        loop {
            let servers = self.next_servers(config, Check::Answered).await;
            sleep(BARRIER_HEAD_START).await;

            let rounds = async {
                loop {
                    self.state.send_modify(|state| state.round_started += 1);
                    let is_complete = self.ask_once(config).await.unwrap_or(false);
                    self.state.send_modify(|state| state.round_ended = state.round_started);
                    if is_complete {
                        break;
                    }
                    sleep(QUERY_RETRY_INTERVAL).await;
                }
            };
            timeout(ANSWER_TIMEOUT, rounds).await.ok();
            self.record(&servers, Check::Overdue);
        }
    }

    /// Asks the servers that have not answered on their connection. Returns whether all answer.
    async fn ask_once(&self, config: &NodeConfig) -> Result<bool, StartError> {
        let servers = self.servers_lacking(config, Check::Answered);
        if servers.is_empty() {
            return Ok(true);
        }
        let key = read_key(&config.node.key_file)?;
        let accepted = Credentials::read(config)?.accepted;
        let in_use: BTreeSet<_> = accepted.into_iter().filter_map(|(id, _hash)| id).collect();

        let mut queries = JoinSet::new();
        for server in servers {
            let key = key.clone();
            let in_use = in_use.clone();
            let mut addresses = vec![server.address.clone()];
            addresses.extend(config.discovery.seeds.iter().cloned());
            queries.spawn(async move {
                let retired = ask_retired(&key, &server.peer_id, &addresses, &in_use).await?;
                Some((server, retired))
            });
        }

        let mut is_complete = true;
        while let Some(answer) = queries.join_next().await {
            let Ok(Some((server, mut retired))) = answer else {
                is_complete = false;
                continue;
            };
            // An answer that comes after the barrier must not overrule the log.
            if self.state.borrow().lacks(&server, Check::Answered) {
                retired.extend(&self.state.borrow().retired);
                self.store(retired);
                self.record(&[server], Check::Answered);
            }
        }
        Ok(is_complete)
    }

    /// Waits for connections to servers whose check has not come this far.
    async fn next_servers(&self, config: &NodeConfig, wanted: Check) -> Vec<PeerStatus> {
        let mut peers = self.peers.clone();
        loop {
            peers.mark_unchanged();
            let servers = self.servers_lacking(config, wanted);
            if !servers.is_empty() {
                return servers;
            }
            if peers.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Like [`Self::lacking`], but completes the check of other peers than servers.
    fn servers_lacking(&self, config: &NodeConfig, wanted: Check) -> Vec<PeerStatus> {
        let peers = self.lacking(wanted);
        if peers.is_empty() {
            return peers;
        }

        let known = known_servers(config, &self.startup);
        let (servers, others): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|peer| known.contains_key(&peer.peer_id));
        self.record(&others, Check::Complete);
        servers
    }

    fn lacking(&self, wanted: Check) -> Vec<PeerStatus> {
        let peers = self.peers.borrow();
        let state = self.state.borrow();
        peers.values().filter(|peer| state.lacks(peer, wanted)).cloned().collect()
    }

    fn record(&self, checked: &[PeerStatus], check: Check) {
        let peers = self.peers.borrow();
        self.state.send_modify(|state| {
            for peer in checked {
                let progress = (peer.connection, check);
                let known = state.checks.entry(peer.node).or_insert(progress);
                *known = progress.max(*known);
            }
            // The member list bounds the map.
            state.checks.retain(|node, _check| peers.contains_key(node));
        });
    }

    fn store(&self, retired: BTreeSet<SecretId>) {
        if self.state.borrow().retired == retired {
            return;
        }

        let text: String = retired.iter().map(|id| format!("{id}\n")).collect();
        if let Err(error) = self.file.write(text.as_bytes()) {
            tracing::warn!(%error, "cannot store the ids of the retired secrets");
        }
        self.state.send_modify(|state| state.retired = retired);
    }
}
