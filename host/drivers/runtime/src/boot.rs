//! The startup sequence that real and simulated nodes share.
//!
//! 1. [`OpenedDir::open`] validates the directory and repairs corruption from peers. Until then the
//!    node neither votes nor acknowledges anything.
//! 2. [`OpenedDir::admit`] presents the directory to the peers, which may reject it.
//! 3. [`Admitted::start`] starts the Raft groups behind the admission fence. A worker node has
//!    none, and its log stays empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_kernel::Upstream;
use quorate_ledger::Ledger;
use quorate_raft::{Observer, Raft, RaftOptions};
use quorate_storage::{
    BlobError, Blobs, BootCounterError, DataDir, DataDirError, Identity, Log, LogOptions,
    OpenError, Salvage, SnapshotError, Snapshots, VoterDirectories, VoterDirectoriesError,
    increment_boot_count,
};
use quorate_types::member::NodeRole;
use quorate_types::{Disk, Faults, Inbox, Network, NodeId};

use crate::access_flush::AccessFlush;
use crate::blobs::BlobExchange;
use crate::discovery::saved::saved_address;
use crate::discovery::{
    Contact, Dial, Discovery, DiscoveryFilter, DiscoveryObserver, ServerSource,
};
use crate::generation::LocalGeneration;
use crate::groups::Groups;
use crate::inbox::{Mailbox, Router};
use crate::recovery::admission::{Admission, AdmissionError, AdmissionFilter, Fence, LocalNode};
use crate::recovery::repair::{
    ClusterIdentity, RepairClient, RepairError, RepairFilter, RepairInbox, RepairServer,
};
use crate::relay::{Relay, RelayFilter};
use crate::worker_filter::WorkerFilter;

/// The segment size of a worker's log, to which nothing is appended.
const WORKER_SEGMENT_BYTES: u32 = 64 << 10;
const LOG_DIR: &str = "log";

/// Receives the peers that belonged to an earlier generation and are no longer members.
pub type OnFormerMembers = Box<dyn Fn(BTreeSet<NodeId>) + Send + Sync>;

/// Opens a node's network connections: temporary ones for each repair, then the permanent one.
pub trait Connector: Sync {
    /// The connected network.
    type Network: Network;
    /// A failure to connect.
    type Error: std::error::Error + Send + 'static;

    /// Returns the members in the config file, including this node.
    fn configured_members(&self) -> BTreeMap<NodeId, Contact>;

    /// Returns the role in the config file.
    fn role(&self) -> NodeRole {
        NodeRole::Server
    }

    /// Connects to the configured members and delivers their events to `inbox`. Also returns the
    /// callback that changes the set of peers.
    fn connect(
        &self,
        inbox: impl Inbox,
        former_members: OnFormerMembers,
    ) -> impl Future<Output = Result<(Self::Network, Dial), Self::Error>> + Send;

    /// Receives what the starting node waits for, in words that name no file and no secret.
    fn report_wait(&self, _reason: String) {}

    /// Receives the source of the servers that the node knows, before the node waits for them.
    fn report_servers(&self, _servers: ServerSource) {}

    /// Whether a process with this node's key answers at `address`. Called before `connect`.
    fn finds_own_key(&self, _address: &str) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Shuts a network down so that another can be opened.
    fn disconnect(&self, network: Self::Network) -> impl Future<Output = ()> + Send;
}

/// A failure to open a data directory. `E` is the connector's error.
#[derive(Debug, thiserror::Error)]
pub enum OpenDirError<E> {
    /// The directory belongs to another node or cluster.
    #[error(transparent)]
    Identity(#[from] DataDirError),
    /// The records of the peers' directories are unreadable.
    #[error(transparent)]
    Directories(#[from] VoterDirectoriesError),
    /// The boot count cannot be incremented.
    #[error(transparent)]
    BootCounter(#[from] BootCounterError),
    /// The snapshots are unreadable.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The blob store cannot be opened.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// The directory is corrupt and cannot be repaired.
    #[error(transparent)]
    Repair(#[from] RepairError),
    /// The directory is corrupt, and the network needed for a repair did not start.
    #[error(transparent)]
    Network(E),
}

/// A failure to be admitted. `E` is the connector's error.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError<E> {
    /// The network did not start.
    #[error(transparent)]
    Network(E),
    /// The node may not vote from its directory.
    #[error(transparent)]
    Refused(AdmissionError),
}

/// An open, validated data directory.
pub struct OpenedDir<RT: AsyncRuntime, D: Disk> {
    /// The write-ahead log.
    pub log: Log<RT, D>,
    disk: D,
    identity: Identity,
    boot_count: u64,
    directories: VoterDirectories<D>,
    snapshots: Snapshots<D>,
    blobs: Blobs<D>,
}

impl<RT: AsyncRuntime, D: Disk> OpenedDir<RT, D> {
    /// Opens or creates the directory of `identity`, with log segments of `segment_bytes`.
    /// Corruption is reported to `on_corruption` and then repaired, which waits indefinitely for
    /// the peers.
    pub async fn open<N: Connector>(
        (disk, identity): (D, Identity),
        segment_bytes: u32,
        faults: &Faults,
        connector: &N,
        on_corruption: impl Fn(&dyn std::error::Error),
    ) -> Result<Self, OpenDirError<N::Error>> {
        connector.report_wait("opening the data directory".to_owned());
        let data_dir = DataDir::open_or_create(&disk, identity).await?;
        let identity = data_dir.identity().clone();
        let directories = VoterDirectories::open(disk.clone()).await?.with_faults(faults);
        let boot_count = increment_boot_count(&disk).await?;
        let most = if connector.role().is_worker() { WORKER_SEGMENT_BYTES } else { u32::MAX };
        let segment_bytes = segment_bytes.min(most);
        let options = LogOptions { directory: identity.directory, segment_bytes };
        let snapshots = Snapshots::open(disk.clone()).await?;
        let connect = || {
            RepairSession::<RT, D, N>::start(connector, &identity, (&disk, &options, &snapshots))
        };
        let (log, recovered) = match Log::open(disk.clone(), options.clone(), faults).await {
            Ok(opened) => opened,
            Err(corruption) => {
                let scanned = Salvage::scan(&disk, &options, corruption).await;
                let salvage = scanned.map_err(RepairError::from)??;
                on_corruption(&salvage.error);
                if connector.role().is_worker() {
                    discard_log(&disk).await;
                } else {
                    let reason =
                        "repairing a corrupt log, which needs an answer from every other voter";
                    connector.report_wait(reason.to_owned());
                    let session = connect().await?;
                    let repaired =
                        session.client.repair(salvage, || session.discovery.listed()).await;
                    connector.disconnect(session.network).await;
                    repaired?;
                }
                Log::open(disk.clone(), options.clone(), faults).await?
            }
        };
        for lost in snapshots.find_corrupt().await? {
            on_corruption(&lost.error);
            connector.report_wait("replacing a corrupt snapshot from another member".to_owned());
            let session = connect().await?;
            let replaced = session.client.replace(lost, &log, || session.discovery.listed()).await;
            connector.disconnect(session.network).await;
            replaced?;
        }
        tracing::info!(
            directory = %identity.directory,
            generation = identity.generation.map(|generation| generation.to_string()),
            boot_count,
            created = data_dir.created(),
            closed_in_order = recovered.sealed,
            torn_bytes = recovered.torn_bytes,
            "data directory opened"
        );
        let blobs = Blobs::open(disk.clone()).await?;
        Ok(Self { log, disk, identity, boot_count, directories, snapshots, blobs })
    }

    /// Connects and waits until this node may vote. `boot` is a random id for this process.
    pub async fn admit<N: Connector>(
        self,
        connector: &N,
        boot: u64,
    ) -> Result<Admitted<RT, D, Relay<N::Network>>, AdmitError<N::Error>> {
        let Self { log, disk, identity, boot_count, directories, snapshots, blobs } = self;
        let Identity { cluster, node, peer, directory, generation } = identity;
        if connector.role().is_worker() {
            check_not_running(connector, &disk, node).await.map_err(AdmitError::Refused)?;
        }
        let generation = LocalGeneration::from(generation);
        let discovery = Discovery::new(node, generation.clone(), connector.configured_members());
        let file = discovery.listed();
        let origin = (cluster.clone(), generation.clone());
        let server = RepairServer::new(origin, log.clone(), snapshots.clone());
        let (wal, listed) = (log.clone(), discovery.clone());
        let position = Box::new(move || wal.counts().position);
        let voters = Box::new(move || listed.voters());
        let own = generation.clone();
        let local_node =
            LocalNode { node, cluster, directory, boot_count, boot, generation, position, voters };
        let admission = Admission::new(local_node, directories);
        let (role, listed) = (connector.role(), discovery.clone());
        admission.set_roles(role, Box::new(move || listed.workers()));
        let mailbox = Mailbox::default();
        let (rights, told) = (discovery.rights(), mailbox.clone());
        rights.on_change(Box::new(move |restrictions| told.set_restrictions(restrictions)));
        let router = Router::new(mailbox.clone());
        let inner = RepairFilter { server: server.clone(), inner: router.clone() };
        let inner = AdmissionFilter { admission: admission.clone(), inner };
        let inner = DiscoveryFilter { discovery: discovery.clone(), inner };
        let inner = WorkerFilter { rights, generation: own, inner };
        let listed = discovery.clone();
        let roles = Box::new(move |node| listed.role(node));
        let filter = RelayFilter::<RT, _, _>::new(node, boot, roles, mailbox.clone(), inner);
        let connected =
            connector.connect(filter.clone(), admission.former_members_callback()).await;
        let (direct, dial) = connected.map_err(AdmitError::Network)?;
        let network = filter.open(direct);
        admission.open(network.clone());
        discovery.open::<RT, _>(network.clone(), dial, disk).await;
        connector.report_servers(discovery.server_source());
        let report = |reason| connector.report_wait(reason);
        if let Err(error) = admission.admit(&file, || discovery.listing(&peer), report).await {
            connector.disconnect(network.direct().clone()).await;
            return Err(AdmitError::Refused(error));
        }
        let step = if role.is_worker() { "starting the worker" } else { "replaying the log" };
        connector.report_wait(step.to_owned());
        let blobs = BlobExchange::new(node, discovery.listed(), blobs, network.clone());
        blobs.set_boot(boot);
        blobs.set_rights(discovery.rights());
        if role.is_worker() {
            blobs.set_members(discovery.listed(), [node].into());
        }
        Ok(Admitted {
            log,
            admission,
            network,
            mailbox,
            blobs,
            role,
            snapshots,
            discovery,
            server,
            router,
        })
    }
}

/// Looks for the original of a copied worker, in case no server has answered the worker's check-in.
/// Admission would find the copy too, but only after it had taken over the original's connections
/// and registration.
async fn check_not_running(
    connector: &impl Connector,
    disk: &impl Disk,
    node: NodeId,
) -> Result<(), AdmissionError> {
    let configured = connector.configured_members().remove(&node).map(|own| own.address);
    let saved = saved_address(disk, node).await;
    for address in BTreeSet::from([saved, configured]).into_iter().flatten() {
        if connector.finds_own_key(&address).await {
            return Err(AdmissionError::CopiedWorker { node, evidence: format!("at {address}") });
        }
    }
    Ok(())
}

/// Deletes a worker's log, which holds nothing. If that fails, opening the log reports the error.
async fn discard_log(disk: &impl Disk) {
    for name in disk.list(LOG_DIR).await.unwrap_or_default() {
        if let Err(error) = disk.remove(&format!("{LOG_DIR}/{name}")).await {
            tracing::warn!(name, %error, "cannot delete a file of the corrupt log");
        }
    }
}

/// A temporary connection for a repair. The config file may be outdated, so member discovery runs
/// as on a started node.
struct RepairSession<RT, D, N: Connector> {
    client: RepairClient<RT, D, N::Network>,
    discovery: Discovery<N::Network>,
    network: N::Network,
}

impl<RT: AsyncRuntime, D: Disk, N: Connector> RepairSession<RT, D, N> {
    async fn start(
        connector: &N,
        own: &Identity,
        (disk, options, snapshots): (&D, &LogOptions, &Snapshots<D>),
    ) -> Result<Self, OpenDirError<N::Error>> {
        let discovery =
            Discovery::new(own.node, own.generation.into(), connector.configured_members());
        let inbox = RepairInbox::default();
        let filter = DiscoveryFilter { discovery: discovery.clone(), inner: inbox.clone() };
        let (rights, generation) = (discovery.rights(), own.generation.into());
        let filter = WorkerFilter { rights, generation, inner: filter };
        let connected = connector.connect(filter, Box::new(drop)).await;
        let (network, dial) = connected.map_err(OpenDirError::Network)?;
        discovery.open::<RT, _>(network.clone(), dial, disk.clone()).await;
        let origin = ClusterIdentity { cluster: own.cluster.clone(), generation: own.generation };
        let storage = (disk.clone(), options.clone(), snapshots.clone());
        let client = RepairClient::new((own.node, origin), storage, (network.clone(), inbox));
        Ok(Self { client, discovery, network })
    }
}

/// A node that may vote.
pub struct Admitted<RT: AsyncRuntime, D: Disk, W: Network> {
    /// The write-ahead log.
    pub log: Log<RT, D>,
    /// The admission state, which reports later rejections.
    pub admission: Admission<RT, D, W>,
    /// The connection to the peers.
    pub network: W,
    /// The kernel's input queue.
    pub mailbox: Mailbox,
    /// The blob exchange.
    pub blobs: BlobExchange<RT, D, W>,
    role: NodeRole,
    snapshots: Snapshots<D>,
    discovery: Discovery<W>,
    server: RepairServer<RT, D, W>,
    router: Router<RT, D, W>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Admitted<RT, D, W> {
    /// Starts every group of the layout in `options`; call it once. No group has received a frame
    /// when this returns. `observe` can wrap the observer of the groups. A worker starts none.
    pub async fn start<O: Observer + 'static>(
        &self,
        options: RaftOptions,
        observe: impl FnOnce(DiscoveryObserver<W>) -> O,
    ) -> Result<Groups<RT, D>, quorate_raft::StartError> {
        self.blobs.inject(&options.faults);
        let blobs = self.blobs.clone();
        self.discovery.on_members(move |list| {
            let servers = list.servers().map(|server| server.id).collect();
            blobs.set_members(servers, list.workers().clone());
        });
        if self.role.is_worker() {
            let (discovery, blobs) = (self.discovery.clone(), self.blobs.clone());
            let tunnel = self.mailbox.tunnel.clone();
            let on_change = move |system: &Ledger, upstream: &Upstream| {
                discovery.follow_server(system, upstream);
                blobs.set_voters(upstream.voters.iter().copied().collect());
                tunnel.follow(upstream.server);
            };
            let groups = Groups::of_worker(options.layout, Box::new(on_change));
            self.router.open(groups.clone(), self.blobs.clone());
            return Ok(groups);
        }
        let listener =
            DiscoveryObserver { discovery: self.discovery.clone(), inner: self.mailbox.clone() };
        let log = self.log.clone();
        let observer = AccessFlush::new(move || log.flush_committed(), observe(listener));
        let observer: Arc<dyn Observer> = Arc::new(observer);
        let mut rafts = Vec::new();
        for group in options.layout.groups() {
            let options = RaftOptions { group, ..options.clone() };
            let (log, snapshots) = (self.log.clone(), self.snapshots.clone());
            let fence = Fence::new(self.admission.clone(), self.network.clone());
            rafts.push(Raft::start(options, log, snapshots, fence, Arc::clone(&observer)).await?);
        }
        let groups = Groups::new(options.layout, rafts);
        self.router.open(groups.clone(), self.blobs.clone());
        self.server.open(self.network.clone(), groups.clone());
        Ok(groups)
    }
}
