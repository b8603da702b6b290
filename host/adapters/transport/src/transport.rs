//! The public handle to the transport, and the startup of the thread behind it.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::{Inbox, Lane, Network, NodeId, SendError};
use tokio::sync::{mpsc, oneshot, watch};

use crate::bulk::Bulk;
use crate::counters::{Counters, Counts};
use crate::join::{JoinRequest, JoinServer};
use crate::locator::Locator;
use crate::members::{Members, keypair_of};
use crate::options::{PeerAddress, StartError, TransportOptions};
use crate::service::{AllQueues, Service, first_status};
use crate::status::{Peers, StatusTable};

struct Inner {
    joins: Arc<JoinServer>,
    queues: Arc<ArcSwap<AllQueues>>,
    counters: Arc<Counters>,
    listed: watch::Sender<BTreeMap<NodeId, PeerAddress>>,
    peers: watch::Receiver<Peers>,
    local_addr: SocketAddr,
    peer_id: String,
    /// A message requests a graceful shutdown; dropping the sender stops the thread at once.
    stop: mpsc::Sender<()>,
    stopped: watch::Receiver<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// A cloneable handle to this node's connections. If the last clone is dropped without
/// [`shutdown`](Self::shutdown), peers see the connections break.
#[derive(Clone)]
pub struct Transport(Arc<Inner>);

impl Transport {
    /// Starts listening and dialling all members. `inbox` is called on the transport's own threads,
    /// so its `deliver` may await but must not block.
    ///
    /// # Errors
    /// Fails if the options are invalid or the address cannot be bound.
    pub fn start<I: Inbox>(options: TransportOptions, inbox: I) -> Result<Self, StartError> {
        let (service, wiring) = parts(options)?;
        let what = "the transport's thread";
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| StartError::Setup { what, source })?;
        let (report, started) = std::sync::mpsc::sync_channel(1);
        let Wiring { handle, on_stop, on_stopped } = wiring;
        let thread = std::thread::Builder::new()
            .name("quorate-transport".to_owned())
            .spawn(move || {
                let report = move |result| drop(report.send(result));
                runtime.block_on(service.run(inbox, report, on_stop));
                drop(runtime);
                // There may be no receiver.
                on_stopped.send(true).ok();
            })
            .map_err(|source| StartError::Setup { what, source })?;
        let started = started.recv().map_err(io::Error::other);
        let local_addr = started.map_err(|source| StartError::Setup { what, source })??;
        Ok(handle.finish(local_addr, Some(thread)))
    }

    /// Starts on the caller's runtime, which must be single-threaded. This saves two thread hops
    /// per frame for a caller that handles most events there without blocking. The frames of the
    /// blob lane still reach `inbox` on another thread.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start).
    pub async fn start_on_current_runtime<I: Inbox>(
        options: TransportOptions,
        inbox: I,
    ) -> Result<Self, StartError> {
        let (service, wiring) = parts(options)?;
        let (report, started) = oneshot::channel();
        let Wiring { handle, on_stop, on_stopped } = wiring;
        drop(tokio::spawn(async move {
            service.run(inbox, |result| drop(report.send(result)), on_stop).await;
            on_stopped.send(true).ok();
        }));
        let what = "the transport's task";
        let started = started.await.map_err(io::Error::other);
        let local_addr = started.map_err(|source| StartError::Setup { what, source })??;
        Ok(handle.finish(local_addr, None))
    }

    /// Replaces the member list, which may include this node, without waiting. Removed peers are
    /// disconnected and rejected, new ones are dialled, and those with a new address are redialled.
    pub fn set_peers(&self, listed: BTreeMap<NodeId, PeerAddress>) {
        self.0.listed.send_if_modified(|now| {
            let changed = *now != listed;
            *now = listed;
            changed
        });
    }

    /// Returns the requests of nodes that ask to join. Until this is called, they are told to retry.
    ///
    /// # Panics
    /// If it is called twice.
    pub fn join_requests(&self) -> mpsc::Receiver<JoinRequest> {
        self.0.joins.open()
    }

    /// The listen address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr
    }

    /// This node's own peer id.
    pub fn peer_id(&self) -> &str {
        &self.0.peer_id
    }

    /// The status of every other member.
    pub fn peers(&self) -> Peers {
        self.0.peers.borrow().clone()
    }

    /// Subscribes to changes of [`peers`](Self::peers).
    pub fn watch_peers(&self) -> watch::Receiver<Peers> {
        self.0.peers.clone()
    }

    /// A snapshot of the traffic and error counters.
    pub fn counts(&self) -> Counts {
        self.0.counters.read()
    }

    /// Shuts down gracefully: sends queued frames, notifies peers, closes connections and joins the
    /// thread. Takes at most about half a second and runs on any executor.
    pub async fn shutdown(&self) {
        // A full or closed channel means that shutdown was already requested.
        self.0.stop.try_send(()).ok();
        // An error means that the thread has exited without signalling.
        self.0.stopped.clone().wait_for(|stopped| *stopped).await.ok();
        let thread = self.0.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the transport's thread panicked");
        }
    }
}

/// A transport that does not listen yet.
struct PendingHandle {
    joins: Arc<JoinServer>,
    queues: Arc<ArcSwap<AllQueues>>,
    counters: Arc<Counters>,
    listed: watch::Sender<BTreeMap<NodeId, PeerAddress>>,
    peers: watch::Receiver<Peers>,
    peer_id: String,
    stop: mpsc::Sender<()>,
    stopped: watch::Receiver<bool>,
}

impl PendingHandle {
    fn finish(self, local_addr: SocketAddr, thread: Option<JoinHandle<()>>) -> Transport {
        let Self { joins, queues, counters, listed, peers, peer_id, stop, stopped } = self;
        let thread = Mutex::new(thread);
        let inner = Inner {
            joins,
            queues,
            counters,
            listed,
            peers,
            local_addr,
            peer_id,
            stop,
            stopped,
            thread,
        };
        Transport(Arc::new(inner))
    }
}

struct Wiring {
    handle: PendingHandle,
    on_stop: mpsc::Receiver<()>,
    on_stopped: watch::Sender<bool>,
}

fn parts(options: TransportOptions) -> Result<(Service, Wiring), StartError> {
    let members = Arc::new(Members::from_options(&options)?);
    refuse_taken_port(options.listen)?;
    let queues = Arc::new(ArcSwap::from_pointee(AllQueues::new()));
    let counters = Arc::new(Counters::default());
    let first: Peers =
        members.now().iter().map(|member| (member.node, first_status(member))).collect();
    let statuses = StatusTable::new(first);
    let (listed, on_listed) = watch::channel(options.peers.clone());
    let peers = statuses.watch();
    let peer_id = keypair_of(&options.key).public().to_peer_id().to_string();
    let (stop, on_stop) = mpsc::channel(1);
    let (on_stopped, stopped) = watch::channel(false);
    let joins = JoinServer::new(&options.key)
        .map_err(|source| StartError::Setup { what: "the noise handshake", source })?;
    let locator = Arc::new(Locator::new(&options));
    let (bulk, _bulk_thread) = Bulk::start()
        .map_err(|source| StartError::Setup { what: "the thread for large transfers", source })?;
    let service = Service {
        options,
        bulk,
        _bulk_thread,
        members,
        locator,
        joins: joins.clone(),
        queues,
        counters,
        statuses,
        listed: on_listed,
    };
    let (queues, counters) = (service.queues.clone(), service.counters.clone());
    let handle = PendingHandle { joins, queues, counters, listed, peers, peer_id, stop, stopped };
    Ok((service, Wiring { handle, on_stop, on_stopped }))
}

impl Network for Transport {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let sent = match self.0.queues.load().get(&to) {
            Some(queues) => queues.lane(lane).push(frame),
            None => Err(SendError::Unconnected),
        };
        sent.inspect_err(|error| self.0.counters.lane(lane).refused(*error))
    }
}

/// Detects a port in use with a plain bind. libp2p listens with `SO_REUSEPORT`, so two nodes of one
/// user would otherwise share the port and steal each other's connections.
fn refuse_taken_port(address: SocketAddr) -> Result<(), StartError> {
    if address.port() == 0 {
        return Ok(());
    }
    match TcpListener::bind(address) {
        Ok(_free) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Err(StartError::PortTaken { address })
        }
        Err(source) => Err(StartError::Listen { address, source }),
    }
}
