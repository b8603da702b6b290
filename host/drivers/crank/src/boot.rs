//! The startup sequence that real and simulated nodes share.
//!
//! 1. [`Kept::open`] validates the data directory and repairs corruption from peers. Until then the
//!    node neither votes nor acknowledges anything.
//! 2. [`Kept::admit`] presents the directory to the peers, which may reject it.
//! 3. [`Admitted::start`] starts the Raft groups behind the admission fence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_raft::{Observer, Raft, RaftOptions};
use quorate_storage::{
    BlobError, Blobs, DataDir, DataDirError, Directories, DirectoriesError, Identity, LifeError,
    Log, LogOptions, OpenError, Salvage, SnapshotError, Snapshots, begin_life,
};
use quorate_types::{Disk, Faults, Inbox, NodeId, Wire};

use crate::blobs::BlobExchange;
use crate::discovery::{Contact, Contacts, Dial, Listener, Usher};
use crate::generation::OwnEra;
use crate::groups::Groups;
use crate::inbox::{Mailbox, Post};
use crate::recovery::admission::{AdmissionError, Desk, Fence, Porch, Presence};
use crate::recovery::repair::{Counter, Ear, Patient, Pharmacy, RepairError, Side};

/// Receives the peers that belonged to an earlier generation and are no longer members.
pub type NoteFormers = Box<dyn Fn(BTreeSet<NodeId>) + Send + Sync>;

/// Opens a node's network connections: temporary ones for each repair, then the permanent one.
pub trait Network: Sync {
    /// The connected network.
    type Wire: Wire;
    /// A failure to connect.
    type Error: std::error::Error + Send + 'static;

    /// Returns the members in the config file, including this node.
    fn file(&self) -> BTreeMap<NodeId, Contact>;

    /// Connects to the configured members and delivers their events to `inbox`. Also returns the
    /// callback that changes the set of peers.
    fn connect(
        &self,
        inbox: impl Inbox,
        formers: NoteFormers,
    ) -> impl Future<Output = Result<(Self::Wire, Dial), Self::Error>> + Send;

    /// Shuts a network down so that another can be opened.
    fn disconnect(&self, wire: Self::Wire) -> impl Future<Output = ()> + Send;
}

/// A failure to open a data directory. `E` is the connector's error.
#[derive(Debug, thiserror::Error)]
pub enum KeptError<E> {
    /// The directory belongs to another node or cluster.
    #[error(transparent)]
    Identity(#[from] DataDirError),
    /// The records of the peers' directories are unreadable.
    #[error(transparent)]
    Directories(#[from] DirectoriesError),
    /// The boot count cannot be incremented.
    #[error(transparent)]
    Life(#[from] LifeError),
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
pub struct Kept<RT: AsyncRuntime, D: Disk> {
    /// The write-ahead log.
    pub log: Log<RT, D>,
    disk: D,
    identity: Identity,
    life: u64,
    directories: Directories<D>,
    snapshots: Snapshots<D>,
    blobs: Blobs<D>,
}

impl<RT: AsyncRuntime, D: Disk> Kept<RT, D> {
    /// Opens or creates the directory of `identity`, with log segments of `segment_bytes`.
    /// Corruption is reported to `damaged` and then repaired, which waits indefinitely for the
    /// peers.
    pub async fn open<N: Network>(
        (disk, identity): (D, Identity),
        segment_bytes: u32,
        faults: &Faults,
        network: &N,
        damaged: impl Fn(&dyn std::error::Error),
    ) -> Result<Self, KeptError<N::Error>> {
        let data_dir = DataDir::open_or_create(&disk, identity).await?;
        let identity = data_dir.identity().clone();
        let directories = Directories::open(disk.clone()).await?.planted(faults);
        let life = begin_life(&disk).await?;
        let options = LogOptions { directory: identity.directory, segment_bytes };
        let snapshots = Snapshots::open(disk.clone()).await?;
        let ask = || Asking::<RT, D, N>::begin(network, &identity, (&disk, &options, &snapshots));
        let (log, recovered) = match Log::open(disk.clone(), options.clone(), faults).await {
            Ok(opened) => opened,
            Err(damage) => {
                let salvage =
                    Salvage::of(&disk, &options, damage).await.map_err(RepairError::from)??;
                damaged(&salvage.damage);
                let asking = ask().await?;
                let repaired = asking.patient.repair(salvage, || asking.contacts.listed()).await;
                network.disconnect(asking.wire).await;
                repaired?;
                Log::open(disk.clone(), options.clone(), faults).await?
            }
        };
        for lost in snapshots.damaged().await? {
            damaged(&lost.damage);
            let asking = ask().await?;
            let replaced = asking.patient.replace(lost, &log, || asking.contacts.listed()).await;
            network.disconnect(asking.wire).await;
            replaced?;
        }
        tracing::info!(
            directory = %identity.directory,
            era = identity.era.map(|era| era.to_string()),
            life,
            created = data_dir.created(),
            closed_in_order = recovered.sealed,
            torn_bytes = recovered.torn_bytes,
            "data directory opened"
        );
        let blobs = Blobs::open(disk.clone()).await?;
        Ok(Self { log, disk, identity, life, directories, snapshots, blobs })
    }

    /// Connects and waits until this node may vote. `boot` is a random id for this process. `hall`
    /// wraps the frame router, so that callers can intercept frames of their own protocols.
    pub async fn admit<N: Network, I: Inbox>(
        self,
        network: &N,
        boot: u64,
        hall: impl FnOnce(Post<RT, D, N::Wire>) -> I,
    ) -> Result<Admitted<RT, D, N::Wire>, AdmitError<N::Error>> {
        let Self { log, disk, identity, life, directories, snapshots, blobs } = self;
        let Identity { cluster, node, peer, directory, era } = identity;
        let era = OwnEra::from(era);
        let contacts = Contacts::new(node, era.clone(), network.file());
        let file = contacts.listed();
        let pharmacy =
            Pharmacy::new((cluster.clone(), era.clone()), log.clone(), snapshots.clone());
        let (ends, listed) = (log.clone(), contacts.clone());
        let position = Box::new(move || ends.counts().position);
        let voters = Box::new(move || listed.voters());
        let presence = Presence { node, cluster, directory, life, boot, era, position, voters };
        let desk = Desk::new(presence, directories);
        let mailbox = Mailbox::default();
        let post = Post::new(mailbox.clone());
        let inside = Counter { pharmacy: pharmacy.clone(), inside: hall(post.clone()) };
        let inside = Porch { desk: desk.clone(), inside };
        let usher = Usher { contacts: contacts.clone(), inside };
        let connected = network.connect(usher, desk.note_formers()).await;
        let (wire, dial) = connected.map_err(AdmitError::Network)?;
        desk.open(wire.clone());
        contacts.open::<RT, _>(wire.clone(), dial, disk).await;
        if let Err(refusal) = desk.admit(&file, || contacts.listing(&peer)).await {
            network.disconnect(wire).await;
            return Err(AdmitError::Refused(refusal));
        }
        let blobs = BlobExchange::new(node, file.len(), blobs, wire.clone());
        Ok(Admitted { log, desk, wire, mailbox, blobs, snapshots, contacts, pharmacy, post })
    }
}

/// A temporary connection for a repair. The config file may be outdated, so member discovery runs
/// as on a started node.
struct Asking<RT, D, N: Network> {
    patient: Patient<RT, D, N::Wire>,
    contacts: Contacts<N::Wire>,
    wire: N::Wire,
}

impl<RT: AsyncRuntime, D: Disk, N: Network> Asking<RT, D, N> {
    async fn begin(
        network: &N,
        own: &Identity,
        (disk, options, snapshots): (&D, &LogOptions, &Snapshots<D>),
    ) -> Result<Self, KeptError<N::Error>> {
        let contacts = Contacts::new(own.node, own.era.into(), network.file());
        let ear = Ear::default();
        let usher = Usher { contacts: contacts.clone(), inside: ear.clone() };
        let connected = network.connect(usher, Box::new(drop)).await;
        let (wire, dial) = connected.map_err(KeptError::Network)?;
        contacts.open::<RT, _>(wire.clone(), dial, disk.clone()).await;
        let side = Side { cluster: own.cluster.clone(), era: own.era };
        let kept = (disk.clone(), options.clone(), snapshots.clone());
        let patient = Patient::new((own.node, side), kept, (wire.clone(), ear));
        Ok(Self { patient, contacts, wire })
    }
}

/// A node that may vote.
pub struct Admitted<RT: AsyncRuntime, D: Disk, W: Wire> {
    /// The write-ahead log.
    pub log: Log<RT, D>,
    /// The admission state, which reports later rejections.
    pub desk: Desk<RT, D, W>,
    /// The connection to the peers.
    pub wire: W,
    /// The kernel's input queue.
    pub mailbox: Mailbox,
    /// The blob exchange.
    pub blobs: BlobExchange<RT, D, W>,
    snapshots: Snapshots<D>,
    contacts: Contacts<W>,
    pharmacy: Pharmacy<RT, D, W>,
    post: Post<RT, D, W>,
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Admitted<RT, D, W> {
    /// Starts every group of the layout in `options`; call it once. No group has received a frame
    /// when this returns. `observe` can wrap the observer of the groups.
    pub async fn start<O: Observer + 'static>(
        &self,
        options: RaftOptions,
        observe: impl FnOnce(Listener<W>) -> O,
    ) -> Result<Groups<RT, D>, quorate_raft::StartError> {
        let listener = Listener { contacts: self.contacts.clone(), inside: self.mailbox.clone() };
        let observer: Arc<dyn Observer> = Arc::new(observe(listener));
        let mut rafts = Vec::new();
        for group in options.layout.groups() {
            let options = RaftOptions { group, ..options.clone() };
            let (log, snapshots) = (self.log.clone(), self.snapshots.clone());
            let fence = Fence::new(self.desk.clone(), self.wire.clone());
            rafts.push(Raft::start(options, log, snapshots, fence, Arc::clone(&observer)).await?);
        }
        let groups = Groups::new(options.layout, rafts);
        let counted = self.blobs.clone();
        self.contacts.count_for(move |members| counted.set_members(members));
        self.post.open(groups.clone(), self.blobs.clone());
        self.pharmacy.open(self.wire.clone(), groups.clone());
        Ok(groups)
    }
}
