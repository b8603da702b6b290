//! A worker's check-in: it asks a server whether it is still a member, and for fresh credentials.
//!
//! The exchange uses the join protocol, because a worker that was removed gets no other connection.
//! The transport proves both keys, and the worker believes only a key that it knows as a server's,
//! from its config, its member list or a join token.
//!
//! A starting worker also learns here whether it is a copy of one that runs. It must know that before
//! it connects, because a member's new connection replaces the old one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use quorate_transport::{JoinConnection, resolve};
use quorate_types::address::Address;
use quorate_types::join::JoinToken;
use quorate_types::member::{MemberDetail, NodeRole, peer_of_key};
use quorate_types::service::BorrowedFuture;
use quorate_types::service::op;
use quorate_types::text::error_chain;
use quorate_types::{GroupId, NodeId, NodeService, Request, RequestError, cbor};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::certificate_names::Requester;
use super::{StartupState, removal};
use crate::certificates::{generate_key, is_due, since_epoch};
use crate::config::NodeConfig;
use crate::credentials::certificate_names;
use crate::credentials::worker::{CertificateRequest, Grant, Issuer, WorkerCredentials};
use crate::error::StartError;
use crate::secrets::read_key;

/// The pause between two rounds of the servers.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which a running worker decides whether to check in.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// The time for a server to confirm that its member list is current.
const BARRIER_TIMEOUT_MS: u64 = 2_000;
/// The time for a connected worker to show that it runs. A worker that has moved from a dead machine
/// waits this long, which must fit into the second that a restarting worker gives its check-in.
const RUNNING_TIMEOUT_MS: u64 = 500;
/// The time for one address, so that a silent server leaves time for the others.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);
/// The transport's limit on a request.
const REQUEST_BYTES_MAX: usize = 2 << 10;

/// Whether an id belonged to a member that was removed.
pub(crate) type IsFormer = Box<dyn Fn(NodeId) -> bool + Send + Sync>;

#[derive(Serialize, Deserialize)]
pub(super) struct CheckIn {
    worker: NodeId,
    certificate: Option<CertificateRequest>,
    /// Whether the sender has not connected yet, so that a connected worker is another process.
    #[serde(default)]
    is_starting: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Member(Option<Grant>),
    Removed,
    /// The id has not been assigned: the worker may yet be added, or the cluster was restored.
    Unknown,
    Refused(String),
    Later(String),
    /// Another process runs as this worker, and is listed at this address.
    Running(String),
}

/// A failed check-in.
#[derive(Debug, thiserror::Error)]
pub enum CheckInError {
    /// The cluster has no such worker.
    #[error(
        "worker {0} is not a member of the cluster: it was removed by command or after being down, \
         or the cluster was restored. Start it with `--join` and a token from `quorate cluster \
         invite --role worker`"
    )]
    Removed(NodeId),
    /// The cluster no longer has this server.
    #[error(
        "server {0} was removed from the cluster, and a node id is never reused. To use this \
         machine again, add it as a new node with an empty directory: `quorate cluster invite`"
    )]
    ServerRemoved(NodeId),
    /// Another process has this worker's key, and is connected to the cluster.
    #[error(
        "another process runs as worker node {node} at {address}, from this directory or a copy of \
         it. To add a worker node, start it in an empty directory with `--join` and a token from \
         `quorate cluster invite --role worker`; to move this one, stop the other process first"
    )]
    AlreadyRunning {
        /// This node.
        node: NodeId,
        /// The worker's address in the member list.
        address: String,
    },
    /// No server gave an answer in time.
    #[error("no server has confirmed this worker: {0}")]
    NoAnswer(String),
    /// A file or a setting is unusable.
    #[error(transparent)]
    Start(Box<StartError>),
}

impl From<StartError> for CheckInError {
    fn from(error: StartError) -> Self {
        Self::Start(Box::new(error))
    }
}

/// Returns the members as of a time after the call.
pub(super) async fn current_members(
    service: &dyn NodeService,
) -> Result<Vec<MemberDetail>, RequestError> {
    service.request(Request::ReadBarrier(vec![GroupId::SYSTEM]), BARRIER_TIMEOUT_MS).await?;
    service.send(op::member_details(), BARRIER_TIMEOUT_MS).await
}

/// Whether a member answers now. Its connection alone proves nothing, as it can outlive its machine.
async fn is_running(service: &dyn NodeService, node: NodeId) -> bool {
    service.send(op::examine(Some(node)), RUNNING_TIMEOUT_MS).await.is_ok()
}

impl CheckIn {
    /// Answers as a server. The transport has proved that `peer` sent the request from `host`.
    pub(super) async fn answer(
        self,
        (peer, host): (&str, IpAddr),
        service: &dyn NodeService,
        (issuer, is_former): (&Issuer, &IsFormer),
    ) -> Answer {
        let members = match current_members(service).await {
            Ok(members) => members,
            Err(error) => return Answer::Later(error.to_string()),
        };
        let listed = members.iter().find(|it| it.member.node == self.worker);
        match listed.filter(|it| it.member.peer == peer).map(|it| (it.role, &it.member)) {
            None if listed.is_some() || is_former(self.worker) => Answer::Removed,
            None => Answer::Unknown,
            Some((NodeRole::Server, _member)) => Answer::Refused(format!(
                "{} is a server in the cluster's member list, but its config has `role = \"worker\"`",
                self.worker
            )),
            Some((NodeRole::Worker, member)) => {
                if self.is_starting && is_running(service, self.worker).await {
                    return Answer::Running(member.address.clone());
                }

                let Some(request) = self.certificate else { return Answer::Member(None) };
                if let Err(cause) = issuer.check_current(service.rotation().as_ref()) {
                    return Answer::Later(cause);
                }
                let restriction = service.restrictions().remove(&self.worker);
                let worker =
                    Requester { node: self.worker, host, restriction: restriction.as_deref() };
                let (names, omitted) = worker.choose(request.names, &members).await;
                match issuer.grant(&CertificateRequest { names, ..request }, SystemTime::now()) {
                    Ok(grant) => Answer::Member(Some(grant.omitting(omitted))),
                    Err(error) => Answer::Refused(error_chain(&error)),
                }
            }
        }
    }
}

/// The servers' addresses, by peer id.
pub(crate) type Servers = BTreeMap<String, Address>;

fn configured_servers(config: &NodeConfig) -> Servers {
    let others = config.members.iter().filter(|member| member.id != config.node.id);
    others.map(|member| (member.peer.clone(), member.address.clone())).collect()
}

/// The servers in the node's config and in its member list.
pub(crate) fn known_servers(config: &NodeConfig, startup: &StartupState) -> Servers {
    let listed = startup.known_servers().into_iter().flat_map(|known| known.contacts);
    let mut servers = configured_servers(config);
    servers.extend(listed.filter_map(|it| Some((it.peer, it.address.parse().ok()?))));
    servers
}

fn invited_servers(token: &JoinToken) -> Servers {
    token.seeds.iter().map(|seed| (peer_of_key(&seed.key), seed.address.clone())).collect()
}

/// The addresses of the servers and the seeds, starting where this node's id points so that workers
/// spread over the servers.
pub(super) fn addresses(config: &NodeConfig, servers: &Servers) -> Vec<Address> {
    let mut addresses: Vec<Address> = servers.values().cloned().collect();
    let first = usize::try_from(config.node.id).unwrap_or(0).checked_rem(addresses.len());
    addresses.rotate_left(first.unwrap_or(0));
    addresses.extend(config.discovery.seeds.iter().cloned());
    addresses
}

/// Checks in a worker that has not connected yet. Asks the servers in the config until one answers or
/// `timeout` has passed. Writes `api.credentials_file`, if that is set.
pub fn check_in(
    config: &NodeConfig,
    timeout: Duration,
) -> BorrowedFuture<'_, Result<(), CheckInError>> {
    Box::pin(ask_until(config, configured_servers(config), timeout))
}

/// Like [`check_in`], but asks the servers that a join token names. Returns `None` if the config
/// lists all of them.
pub fn check_in_by_token<'a>(
    config: &'a NodeConfig,
    token: &JoinToken,
    timeout: Duration,
) -> BorrowedFuture<'a, Option<Result<(), CheckInError>>> {
    let (servers, configured) = (invited_servers(token), configured_servers(config));
    let has_news = servers.iter().any(|(peer, address)| configured.get(peer) != Some(address));
    Box::pin(async move {
        if has_news { Some(ask_until(config, servers, timeout).await) } else { None }
    })
}

async fn ask_until(
    config: &NodeConfig,
    servers: Servers,
    timeout: Duration,
) -> Result<(), CheckInError> {
    let mut problem = "timed out".to_owned();
    let rounds = async {
        loop {
            match ask_each(config, &servers, true).await {
                Err(CheckInError::NoAnswer(cause)) => problem = cause,
                done => return done,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let done = tokio::time::timeout(timeout, rounds).await;
    done.unwrap_or(Err(CheckInError::NoAnswer(problem)))
}

/// Completes only if the node was removed. A worker checks in whenever it is not ready or its
/// credentials are due for renewal, also at the servers of its join token. `service` is set once
/// the node runs.
pub fn watch_membership<'a>(
    config: &'a NodeConfig,
    token: Option<&'a JoinToken>,
    startup: &'a StartupState,
    service: &'a OnceLock<Arc<dyn NodeService>>,
) -> BorrowedFuture<'a, CheckInError> {
    Box::pin(async move {
        if !config.is_worker() {
            return removal::watch(config, startup, service).await;
        }
        let stored = || WorkerCredentials::read(config.api.credentials_file.as_deref()?).ok();
        let mut issued = stored().map(|credentials| credentials.issued());
        // A start that reached no server may have missed a new name or a new CA.
        let started = since_epoch(SystemTime::now()).saturating_sub(WATCH_INTERVAL);
        let mut is_stale = issued.is_some_and(|issued| issued < started);
        let mut reported = None;
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let renews = is_stale || issued.is_some_and(|it| is_due(it, SystemTime::now()));
            if !renews && service.get().is_some_and(|service| service.ready().is_ok()) {
                continue;
            }
            let mut servers = token.map(invited_servers).unwrap_or_default();
            servers.extend(known_servers(config, startup));
            match ask_all(config, &servers).await {
                Ok(()) => (issued, is_stale) = (stored().map(|it| it.issued()), false),
                Err(removed @ CheckInError::Removed(_)) => return removed,
                Err(error) => {
                    let error = error.to_string();
                    if renews && reported.as_ref() != Some(&error) {
                        tracing::warn!(error, "cannot renew this worker's credentials");
                        reported = Some(error);
                    }
                }
            }
        }
    })
}

/// Completes once a server confirms that this worker is no longer a member.
pub fn until_removed<'a>(
    config: &'a NodeConfig,
    startup: &'a StartupState,
) -> BorrowedFuture<'a, ()> {
    Box::pin(async move {
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let servers = known_servers(config, startup);
            if let Err(CheckInError::Removed(_)) = ask_all(config, &servers).await {
                return;
            }
        }
    })
}

/// Checks in a running worker.
pub(crate) async fn ask_all(config: &NodeConfig, servers: &Servers) -> Result<(), CheckInError> {
    ask_each(config, servers, false).await
}

/// Asks each server and seed once, one at a time.
async fn ask_each(
    config: &NodeConfig,
    servers: &Servers,
    is_starting: bool,
) -> Result<(), CheckInError> {
    let (node_key, file) = (read_key(&config.node.key_file)?, &config.api.credentials_file);
    let tls_key = generate_key().map_err(StartError::Certificate)?;
    let certificate = file.as_ref().map(|_file| CertificateRequest {
        public_key: tls_key.public_key_pem(),
        names: certificate_names(config),
    });
    let request = cbor::encode(&CheckIn { worker: config.id(), certificate, is_starting });
    if request.len() > REQUEST_BYTES_MAX {
        let reason = "api.allowed_hosts is too long for a worker's certificate; use `*.suffix`";
        return Err(StartError::Setup(reason.to_owned()).into());
    }
    let mut problems = Vec::new();
    for address in addresses(config, servers) {
        match ask(&node_key, &address, servers, &request).await {
            Ok((issuer, Answer::Member(grant))) => {
                if let Some((file, grant)) = file.as_deref().zip(grant) {
                    grant.warn_of_omissions();
                    WorkerCredentials::new(grant, issuer, &tls_key, SystemTime::now())
                        .write(file)?;
                }
                return Ok(());
            }
            // A worker with a hand-written config may start before it is added.
            Ok((_, Answer::Unknown)) if file.as_ref().is_none_or(|file| !file.exists()) => {
                problems.push(format!("{address}: this worker has not been added yet"));
            }
            Ok((_, Answer::Removed | Answer::Unknown)) => {
                return Err(CheckInError::Removed(config.id()));
            }
            Ok((_, Answer::Running(address))) => {
                return Err(CheckInError::AlreadyRunning { node: config.id(), address });
            }
            Ok((_, Answer::Refused(reason))) => return Err(StartError::Setup(reason).into()),
            Ok((_, Answer::Later(cause))) | Err(cause) => {
                problems.push(format!("{address}: {cause}"))
            }
        }
    }
    Err(CheckInError::NoAnswer(problems.join("; ")))
}

/// Sends the request to the first record of `address` at which a known server answers. Returns that
/// server's peer id, and its answer.
pub(super) async fn ask<A: DeserializeOwned>(
    key: &[u8; 32],
    address: &Address,
    servers: &Servers,
    request: &[u8],
) -> Result<(String, A), String> {
    let asked = async {
        let mut problem = String::new();
        for record in resolve(address).await? {
            match JoinConnection::open(key, record).await {
                Ok(connection) if servers.contains_key(connection.peer_id()) => {
                    let peer = connection.peer_id().to_owned();
                    let answer = connection.exchange(request).await.map_err(|it| it.to_string())?;
                    let answer = answer.ok_or("the node is starting")?;
                    let answer =
                        cbor::decode(&answer, answer.len()).map_err(|it| it.to_string())?;
                    return Ok((peer, answer));
                }
                Ok(_unknown) => "the node there is not a known server".clone_into(&mut problem),
                Err(error) => problem = error.to_string(),
            }
        }
        Err(problem)
    };
    let asked = tokio::time::timeout(ADDRESS_TIMEOUT, asked).await;
    asked.unwrap_or_else(|_elapsed| Err("timed out".to_owned()))
}
