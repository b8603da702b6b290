//! The transport's thread: listens, runs the swarm and keeps one peer task per current member.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::StreamExt;
use libp2p::swarm::{Swarm, SwarmEvent};
use quorate_types::rng::Rng;
use quorate_types::{Inbox, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::bulk::{Bulk, BulkThread};
use crate::counters::Counters;
use crate::driver::Driver;
use crate::join::JoinServer;
use crate::locator::{Locator, multiaddr, socket_addr};
use crate::members::{Member, Members, Table};
use crate::options::{PeerAddress, StartError, TransportOptions};
use crate::peer::backoff::Backoff;
use crate::peer::queue::PeerQueues;
use crate::peer::{Command, PeerTask, RunState, Timeouts};
use crate::status::{PeerState, PeerStatus, StatusTable};
use crate::swarm::{Behaviour, build_swarm};

/// Capacity of a peer task's event queue: one connection, 14 lanes and as many reopens must fit.
const PEER_EVENTS_MAX: usize = 64;

/// Capacity of the swarm task's command queue. Peer tasks wait while it is full.
const COMMANDS_MAX: usize = 256;

/// Binding a specific address is immediate, but a wildcard must enumerate the interfaces.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Every peer's queues; replaced as a whole when the list changes.
pub(crate) type AllQueues = BTreeMap<NodeId, Arc<PeerQueues>>;

pub(crate) fn first_status(member: &Member) -> PeerStatus {
    PeerStatus {
        node: member.node,
        peer_id: member.peer.to_string(),
        address: member.address.clone(),
        state: PeerState::Connecting,
        connection: 0,
        problem: None,
        round_trip: None,
    }
}

pub(crate) struct Service {
    pub(crate) options: TransportOptions,
    pub(crate) bulk: Bulk,
    pub(crate) _bulk_thread: BulkThread,
    pub(crate) members: Arc<Members>,
    pub(crate) locator: Arc<Locator>,
    pub(crate) joins: Arc<JoinServer>,
    pub(crate) queues: Arc<ArcSwap<AllQueues>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) statuses: StatusTable,
    pub(crate) listed: watch::Receiver<BTreeMap<NodeId, PeerAddress>>,
}

impl Service {
    /// Runs the transport until it stops, and calls `report` once with the startup result. Run it
    /// on a single thread: with several, cross-thread wakeups make it 1.3 to 2.3 times slower.
    pub(crate) async fn run<I: Inbox>(
        self,
        inbox: I,
        report: impl FnOnce(Result<SocketAddr, StartError>),
        stop: mpsc::Receiver<()>,
    ) {
        match self.listen().await {
            Ok((swarm, address)) => {
                report(Ok(address));
                self.serve(swarm, inbox, stop).await;
            }
            Err(error) => report(Err(error)),
        }
    }

    async fn listen(&self) -> Result<(Swarm<Behaviour>, SocketAddr), StartError> {
        let address = self.options.listen;
        let fail = |source| StartError::Listen { address, source };
        let (locator, joins) = (self.locator.clone(), self.joins.clone());
        let bulk = self.bulk.clone();
        let executor = move |task| drop(tokio::spawn(bulk.clone().drive(task)));
        let mut swarm = build_swarm(&self.options, self.members.clone(), locator, joins, executor)?;
        swarm.listen_on(multiaddr(address)).map_err(|error| fail(io::Error::other(error)))?;
        let listening = async {
            loop {
                if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await
                    && let Some(bound) = socket_addr(&address)
                {
                    return bound.port();
                }
            }
        };
        let port = timeout(LISTEN_TIMEOUT, listening)
            .await
            .map_err(|elapsed| fail(io::Error::new(io::ErrorKind::TimedOut, elapsed)))?;
        // libp2p restricts an IPv6 socket to IPv6.
        if address.ip() == Ipv6Addr::UNSPECIFIED
            && let Err(error) = swarm.listen_on(multiaddr((Ipv4Addr::UNSPECIFIED, port).into()))
        {
            tracing::warn!(%error, "cannot listen on IPv4; only IPv6 peers can connect");
        }
        Ok((swarm, SocketAddr::new(address.ip(), port)))
    }

    async fn serve<I: Inbox>(
        self,
        swarm: Swarm<Behaviour>,
        inbox: I,
        mut stop: mpsc::Receiver<()>,
    ) {
        let (commands, on_commands) = mpsc::channel(COMMANDS_MAX);
        let Self { members, counters, statuses, options, .. } = &self;
        let (members, counters, statuses) = (members.clone(), counters.clone(), statuses.clone());
        let locator = self.locator.clone();
        let mut driver =
            Driver::new(swarm, (members, locator), on_commands, counters, statuses, options);
        let mut listed = self.listed.clone();
        let rng = Rng::new(entropy());
        let inbox = Arc::new(inbox);
        let mut tasks = PeerTasks { service: self, inbox, commands, rng, running: BTreeMap::new() };
        for member in tasks.service.members.now().iter() {
            tasks.start(&mut driver, member);
        }
        let orderly = loop {
            tokio::select! {
                requested = stop.recv() => break requested.is_some(),
                Ok(()) = listed.changed() => {
                    let table = tasks.service.members.read(&listed.borrow_and_update());
                    tasks.follow(&mut driver, table).await;
                }
                () = driver.drive() => break false,
            }
        };
        if orderly {
            tokio::select! {
                () = tasks.leave() => {}
                () = driver.drive() => {}
            }
            driver.close().await;
        }
    }
}

struct PeerTasks<I> {
    service: Service,
    inbox: Arc<I>,
    commands: mpsc::Sender<Command>,
    rng: Rng,
    running: BTreeMap<NodeId, (watch::Sender<RunState>, JoinHandle<()>)>,
}

impl<I> Drop for PeerTasks<I> {
    /// Aborts the peer tasks when the transport stops abruptly.
    fn drop(&mut self) {
        self.running.values().for_each(|(_run_state, running)| running.abort());
    }
}

impl<I: Inbox> PeerTasks<I> {
    fn start(&mut self, driver: &mut Driver, member: &Member) {
        let Service { options, queues, counters, statuses, .. } = &self.service;
        let own_queues = Arc::new(PeerQueues::new(options.queue));
        queues.rcu(|all| {
            let mut all = AllQueues::clone(all);
            all.insert(member.node, own_queues.clone());
            all
        });
        statuses.add(first_status(member));
        let (task, events) = mpsc::channel(PEER_EVENTS_MAX);
        driver.tasks.insert(member.node, task);
        let dials_first = options.node < member.node;
        let (first, max) = (options.redial_first, options.redial_max);
        let (run_state, run_state_rx) = watch::channel(RunState::Running);
        let (handshake, probe) = (options.handshake_timeout, options.probe_timeout);
        let task = PeerTask {
            member: member.clone(),
            locator: self.service.locator.clone(),
            events,
            commands: self.commands.clone(),
            queues: own_queues,
            bulk: self.service.bulk.clone(),
            counters: counters.clone(),
            inbox: self.inbox.clone(),
            statuses: statuses.clone(),
            backoff: Backoff::new(first, max, dials_first, self.rng.fork()),
            timeouts: Timeouts { handshake, probe, steady: max, ping: options.ping.interval },
            run_state: run_state_rx,
            lost_at: None,
            reported_up: false,
            session: None,
        };
        self.running.insert(member.node, (run_state, tokio::spawn(task.run())));
    }

    /// Starts and stops peer tasks to match `table`. A changed address or key restarts the task.
    async fn follow(&mut self, driver: &mut Driver, table: Table) {
        let before = self.service.members.now();
        let ended = before.iter().filter(|member| table.get(member.node).as_ref() != Some(*member));
        let ended: Vec<NodeId> = ended.map(|member| member.node).collect();
        // From here on, removed peers are rejected.
        self.service.members.replace(table.clone());
        for node in ended {
            tracing::info!(%node, "peer removed");
            driver.remove(node);
            self.end(driver, node).await;
        }
        for member in
            table.iter().filter(|member| before.get(member.node).as_ref() != Some(*member))
        {
            tracing::info!(node = %member.node, address = %member.address, "peer added");
            self.start(driver, member);
        }
    }

    /// Stops a peer task and waits for its last event, which must precede those of a replacement.
    async fn end(&mut self, driver: &mut Driver, node: NodeId) {
        self.service.queues.rcu(|all| {
            let mut all = AllQueues::clone(all);
            all.remove(&node);
            all
        });
        let Some((run_state, running)) = self.running.remove(&node) else { return };
        run_state.send_replace(RunState::Removed);
        tokio::select! {
            // A task that panicked has also ended.
            _ended = running => {}
            () = driver.drive() => {}
        }
        self.service.statuses.remove(node);
    }

    async fn leave(&mut self) {
        let running = std::mem::take(&mut self.running);
        for (run_state, _running) in running.values() {
            run_state.send_replace(RunState::Leaving);
        }
        for (_run_state, running) in running.into_values() {
            // A task that panicked has also ended.
            running.await.ok();
        }
    }
}

/// A seed for the jitter, so that nodes which start together do not dial in step.
fn entropy() -> u64 {
    let mut seed = [0; 8];
    match getrandom::fill(&mut seed) {
        Ok(()) => u64::from_le_bytes(seed),
        // Weak jitter is better than failing to start.
        Err(_none) => u64::from(std::process::id()),
    }
}
