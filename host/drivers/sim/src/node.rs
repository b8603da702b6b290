//! A node and its lives.
//!
//! A life begins as a task of its node, so that power can go while it begins, and
//! everything in it inherits the node: its clock, and its end.

mod life;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use quorate_crank::Handle;
use quorate_crank::queue::Queue;
use quorate_proof::council::Signer;
use quorate_types::member::peer_of_key;
use quorate_types::rng::Rng;
use quorate_types::{Digest, Faults, GroupId, NodeId};

use self::life::Life;
use crate::disk::SimDisk;
use crate::knobs::Knobs;
use crate::runtime::{self, SimRuntime};
use crate::wire::{Mesh, SimWire};
use crate::world::{SimLog, World, locked};

/// A node's door.
pub(crate) type SimHandle = Handle<SimRuntime, SimDisk, SimWire>;

/// The doors of all nodes that live, each with the number of its life. Clones share them.
pub(crate) type Doors = Arc<Mutex<BTreeMap<NodeId, (u64, SimHandle)>>>;

/// The log of a life, once that has opened it.
type OpenedLog = Arc<OnceLock<SimLog>>;

/// What every agent can do.
pub(crate) const CAPABILITY: &str = "work";

/// What a cluster's nodes share.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) world: World,
    pub(crate) mesh: Mesh,
    pub(crate) doors: Doors,
    /// The doors of those too to whom nobody is sent.
    pub(crate) back_doors: Doors,
    pub(crate) faults: Faults,
    pub(crate) knobs: Knobs,
    /// The voters that the cluster begins with.
    pub(crate) founders: BTreeSet<NodeId>,
}

impl Site {
    /// Nothing of this node runs on, or reaches wire or judge.
    fn end_process(&self, id: NodeId) {
        let doors = [&self.doors, &self.back_doors].map(|doors| locked(doors).remove(&id));
        self.mesh.detach(id);
        self.world.ended(id);
        runtime::kill(id);
        drop(doors);
    }
}

/// A node over all its lives.
pub(crate) struct SimNode {
    pub(crate) id: NodeId,
    site: Site,
    /// The members that its file names, itself included.
    file: BTreeSet<NodeId>,
    /// Those that its log named when its last life ended.
    logged: BTreeSet<NodeId>,
    /// The feature level up to which its program knows what others write; none for the newest.
    knows: Option<u32>,
    disk: SimDisk,
    rng: Rng,
    /// Whether the present life is over; none where there is no power.
    life: Option<Arc<AtomicBool>>,
    lives: u64,
    /// That of the present life.
    signal: Queue<()>,
    log: OpenedLog,
    /// Whether nobody is sent to its door.
    closed: Arc<AtomicBool>,
    fate: Arc<Mutex<Fate>>,
}

/// How a life that is not over goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Its directory is new, and it waits for more than a quorum to hear of it.
    New,
    /// It waits for others to repair what its disk holds.
    Damaged,
    Well,
    /// It did not begin, or its log has stopped: its disk had failed, or it was told to.
    Stopped,
    /// What its disk holds is not what was written, and it or its peers refuse that.
    Ruined,
}

impl SimNode {
    /// One that the cluster begins with.
    pub(crate) fn new(site: Site, id: NodeId, rng: Rng) -> Self {
        let file = site.founders.clone();
        Self::with_file(site, id, rng, file)
    }

    /// One that joins the cluster, which has these members then.
    pub(crate) fn joining(
        site: Site,
        id: NodeId,
        mut rng: Rng,
        mut members: BTreeSet<NodeId>,
    ) -> Self {
        runtime::set_clock(id, site.knobs.clock(&mut rng));
        members.insert(id);
        Self::with_file(site, id, rng, members)
    }

    fn with_file(site: Site, id: NodeId, mut rng: Rng, file: BTreeSet<NodeId>) -> Self {
        let (world, sync_us_max) = (site.world.clone(), site.knobs.sync_us_max);
        let disk = SimDisk::new(world, id, rng.next_u64(), sync_us_max, &site.faults);
        let fate = Arc::new(Mutex::new(Fate::New));
        Self {
            id,
            site,
            file,
            logged: BTreeSet::new(),
            knows: None,
            disk,
            rng,
            life: None,
            lives: 0,
            signal: Queue::new(1),
            log: Arc::default(),
            closed: Arc::default(),
            fate,
        }
    }

    /// Whether it has power; its door opens a while later.
    pub(crate) fn lives(&self) -> bool {
        self.life.is_some()
    }

    /// From its next life on it is a program that knows feature levels up to this one.
    pub(crate) fn run_program(&mut self, knows: Option<u32>) {
        self.knows = knows;
    }

    /// Whether there is a newer program than the one that it has.
    pub(crate) fn is_older(&self) -> bool {
        self.knows.is_some()
    }

    /// Whom it can know of: by its log, or by its file.
    pub(crate) fn heard_of(&self) -> BTreeSet<NodeId> {
        self.file.union(&self.logged()).copied().collect()
    }

    /// Whom its log names, or named last where it has no list yet.
    fn logged(&self) -> BTreeSet<NodeId> {
        let views = self.handle().map(|handle| handle.views());
        let named = views.filter(|views| views.roster().begun());
        let ids = named.map(|views| views.roster().members().map(|member| member.id).collect());
        ids.unwrap_or_else(|| self.logged.clone())
    }

    /// Its file names these members too from its next life on.
    pub(crate) fn name(&mut self, members: BTreeSet<NodeId>) {
        self.file.extend(members);
    }

    pub(crate) fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub(crate) fn handle(&self) -> Option<SimHandle> {
        locked(&self.site.back_doors).get(&self.id).map(|(_, handle)| handle.clone())
    }

    pub(crate) fn leads(&self, group: GroupId) -> bool {
        let leads = |handle: SimHandle| handle.groups().get(group)?.status().leads.then_some(());
        self.handle().and_then(leads).is_some()
    }

    /// Whether it has stopped, and must be started again.
    pub(crate) fn has_stopped(&self) -> bool {
        *locked(&self.fate) == Fate::Stopped || self.log.get().and_then(SimLog::failure).is_some()
    }

    /// Whether it refuses to start on what its disk has made of its data.
    pub(crate) fn is_ruined(&self) -> bool {
        *locked(&self.fate) == Fate::Ruined
    }

    /// Whether it takes part, or is about to without anybody's help.
    pub(crate) fn is_sound(&self) -> bool {
        self.lives() && *locked(&self.fate) == Fate::Well
    }

    /// Whether it cannot begin before others have answered, more than a quorum of them.
    pub(crate) fn waits_for_others(&self) -> bool {
        matches!(*locked(&self.fate), Fate::New | Fate::Damaged)
    }

    /// Its disk is emptied while it has no power. It comes back under its id, and must be refused.
    pub(crate) fn wipe(&mut self) {
        self.disk.wipe();
        self.logged.clear();
        *locked(&self.fate) = Fate::New;
    }

    /// Whether it has lost for good what it had, or may have.
    pub(crate) fn has_lost(&self) -> bool {
        self.is_ruined() || self.disk.is_marred()
    }

    /// Nobody is sent to its door any more.
    pub(crate) fn close_door(&mut self) {
        self.closed.store(true, Ordering::Relaxed);
        drop(locked(&self.site.doors).remove(&self.id));
    }

    /// Whether that is so.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// As before, where it was closed.
    pub(crate) fn open_door(&mut self) {
        if self.closed.swap(false, Ordering::Relaxed)
            && let Some((life, handle)) = locked(&self.site.back_doors).get(&self.id)
        {
            locked(&self.site.doors).insert(self.id, (*life, handle.clone()));
        }
    }

    /// Begins a life on whatever the disk holds.
    pub(crate) fn boot(&mut self) {
        let over = Arc::new(AtomicBool::new(false));
        self.life = Some(Arc::clone(&over));
        self.lives += 1;
        self.signal = Queue::new(1);
        let feature_level_known = self.knows.or(self.site.faults.feature_level_known);
        let life = Life {
            id: self.id,
            site: self.site.clone(),
            file: self.file.clone(),
            faults: Faults { feature_level_known, ..self.site.faults.clone() },
            closed: Arc::clone(&self.closed),
            disk: self.disk.clone(),
            rng: self.rng.fork(),
            over,
            number: self.lives,
            may_be_refused: self.disk.is_damaged().into(),
            signal: self.signal.clone(),
            log: Arc::clone(&self.log),
            fate: Arc::clone(&self.fate),
        };
        if self.has_stopped() {
            // Nobody knows how far it had come.
            *locked(&self.fate) = Fate::New;
        }
        drop(runtime::spawn_at(self.id, life.live()));
    }

    /// As by SIGTERM: it hands over what it leads and closes its log. What is given says whether it has.
    pub(crate) fn terminate(&mut self) -> impl Fn() -> bool + use<> {
        let signal = self.signal.clone();
        signal.push_always(());
        move || signal.is_closed()
    }

    /// Power loss: nothing of this life runs on, or reaches disk, wire or judge.
    pub(crate) fn crash(&mut self) {
        self.end(SimDisk::crash);
    }

    /// Its process ends, and its machine goes on.
    pub(crate) fn kill(&mut self) {
        self.end(SimDisk::kill);
    }

    fn end(&mut self, next_life: fn(&SimDisk) -> SimDisk) {
        let Some(over) = self.life.take() else { return };
        self.logged = self.logged();
        over.store(true, Ordering::Relaxed);
        self.disk = next_life(&self.disk);
        self.site.end_process(self.id);
        self.log = Arc::default();
    }
}

/// The peer id of its key.
pub(crate) fn peer_of(id: NodeId) -> String {
    peer_of_key(&Digest(signer_of(id).key().0))
}

/// The same in every seed, so made once.
fn signer_of(id: NodeId) -> Signer {
    static KNOWN: Mutex<BTreeMap<NodeId, Signer>> = Mutex::new(BTreeMap::new());
    let make = || Signer::from_seed(Digest::of(&id.0.to_be_bytes()).0);
    locked(&KNOWN).entry(id).or_insert_with(make).clone()
}

/// Where it listens; nobody dials it.
pub(crate) fn address_of(id: NodeId) -> SocketAddr {
    let [.., high, low] = id.0.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 4_000))
}
