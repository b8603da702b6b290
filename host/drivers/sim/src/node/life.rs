//! One life of a node, begun as `quorate-node` begins it: opened, repaired, admitted, started.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_crank::boot::{Admitted, Kept, Network, NoteFormers};
use quorate_crank::queue::Queue;
use quorate_crank::{Contact, Crank, Dial, Listener, Parts};
use quorate_dispatch::NativeSource;
use quorate_kernel::{Kernel, KernelConfig, LEASE_TERM, LocalAgent, MemberInfo, WEIGHT_DEFAULT};
use quorate_ledger::Ledger;
use quorate_raft::{Observer, Profile, RaftOptions};
use quorate_storage::{DirectoryId, Identity};
use quorate_types::plugin::Seal;
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::text::told;
use quorate_types::{
    CapabilitySet, Door as _, Era, EventKind, Faults, GroupId, Inbox, Index, NodeId, Term,
};

use super::{CAPABILITY, Fate, OpenedLog, SimHandle, Site, address_of, peer_of, signer_of};
use crate::disk::SimDisk;
use crate::guests::SimGuests;
use crate::law::Law;
use crate::runtime::{self, SimRuntime};
use crate::wire::SimWire;
use crate::world::{World, locked};

/// Small, so that a run rolls and recycles segments; far larger than a record.
const SEGMENT_BYTES: u32 = 256 << 10;
const SLOTS: u32 = 8;
/// How often a node that joins is asked whether it is ready.
const READY_STEP: Duration = Duration::from_millis(50);
/// How often one that runs is asked whether a peer has refused it, or its log has failed.
const REFUSED_STEP: Duration = Duration::from_secs(1);

/// What a life begins with.
pub(super) struct Life {
    pub(super) id: NodeId,
    pub(super) site: Site,
    pub(super) file: BTreeSet<NodeId>,
    pub(super) faults: Faults,
    pub(super) closed: Arc<AtomicBool>,
    pub(super) disk: SimDisk,
    pub(super) rng: Rng,
    pub(super) over: Arc<AtomicBool>,
    pub(super) number: u64,
    /// Whether its disk has lost something, until a repair begins or it is admitted all the same.
    pub(super) may_be_refused: AtomicBool,
    /// Is given something where the node is to stop in order, and closed when it has.
    pub(super) signal: Queue<()>,
    pub(super) log: OpenedLog,
    pub(super) fate: Arc<Mutex<Fate>>,
}

impl Life {
    /// Until the node ends by itself, for which only its disk is an excuse.
    pub(super) async fn live(mut self) {
        let Err(reason) = self.run().await;
        let (id, world) = (self.id, &self.site.world);
        world.set_calm(BTreeSet::new());
        if self.disk.has_failed() {
            *locked(&self.fate) = Fate::Stopped;
        } else if self.may_be_refused.load(Ordering::Relaxed) {
            world.fault(&format!("{id} is ruined: {reason}"), 0);
            world.count(|tally| tally.refused += 1);
            *locked(&self.fate) = Fate::Ruined;
        } else {
            world.complain(Law::Recovery, format!("{id} does not go on: {reason}"));
        }
        self.over.store(true, Ordering::Relaxed);
        self.site.end_process(id);
    }

    async fn run(&mut self) -> Result<Infallible, String> {
        let kept = self.open().await?;
        self.log.get_or_init(|| kept.log.clone());
        let boot = self.rng.next_u64();
        let admitted = kept.admit(self, boot, |post| post).await.map_err(|error| told(&error))?;
        self.may_be_refused.store(false, Ordering::Relaxed);
        let before = std::mem::replace(&mut *locked(&self.fate), Fate::Well);
        let handle = self.start(&admitted).await?;
        self.site.world.count(|tally| tally.repaired += u64::from(before == Fate::Damaged));
        locked(&self.site.back_doors).insert(self.id, (self.number, handle.clone()));
        let goes_on = || {
            let refused = admitted.desk.failure().map(|refusal| told(refusal));
            refused
                .or_else(|| admitted.log.failure().map(|error| told(&*error)))
                .map_or(Ok(()), Err)
        };
        // Whoever sends people to doors asks first whether the node is ready.
        while self.joins() && handle.ready().is_err() {
            SimRuntime::sleep(READY_STEP).await;
            goes_on()?;
        }
        if !self.closed.load(Ordering::Relaxed) {
            locked(&self.site.doors).insert(self.id, (self.number, handle.clone()));
        }
        while SimRuntime::timeout(REFUSED_STEP, self.signal.pop()).await.is_err() {
            goes_on()?;
        }
        self.site.world.set_calm(BTreeSet::new());
        *locked(&self.fate) = Fate::Stopped;
        drop(locked(&self.site.doors).remove(&self.id));
        handle.stop().await;
        admitted.log.close().await.map_err(|error| told(&error))?;
        self.signal.close();
        std::future::pending().await
    }

    fn joins(&self) -> bool {
        !self.site.founders.contains(&self.id)
    }

    async fn open(&mut self) -> Result<Kept<SimRuntime, SimDisk>, String> {
        let identity = Identity {
            cluster: "sim".to_owned(),
            node: self.id,
            peer: peer_of(self.id),
            directory: DirectoryId(u128::from(self.rng.next_u64()).to_le_bytes()),
            era: (!self.joins()).then_some(Era::FIRST),
        };
        let (dir, life) = ((self.disk.clone(), identity), &*self);
        let kept = Kept::open(dir, SEGMENT_BYTES, &life.faults, life, |damage| life.ail(damage));
        kept.await.map_err(|error| told(&error))
    }

    /// A repair must not hide damage that the node has done itself.
    fn ail(&self, damage: &dyn std::error::Error) {
        let (what, world) = (format!("{} is damaged: {damage}", self.id), &self.site.world);
        if self.disk.is_damaged() {
            world.fault(&what, 0);
        } else {
            world.complain(Law::Recovery, what);
        }
        world.set_calm(BTreeSet::new());
        self.may_be_refused.store(false, Ordering::Relaxed);
        *locked(&self.fate) = Fate::Damaged;
    }

    async fn start(
        &mut self,
        admitted: &Admitted<SimRuntime, SimDisk, SimWire>,
    ) -> Result<SimHandle, String> {
        let (id, world, knobs) = (self.id, self.site.world.clone(), self.site.knobs);
        world.opened(id, knobs.layout, &admitted.log);
        let founders = if self.joins() { BTreeSet::new() } else { self.site.founders.clone() };
        let options = RaftOptions {
            layout: knobs.layout,
            profile: knobs.profile,
            compaction: knobs.compaction,
            log_size: knobs.log_size,
            changes_kept: knobs.changes_kept,
            faults: self.faults.clone(),
            ..RaftOptions::new(id, GroupId::SYSTEM, founders)
        };
        let (over, disk, fate) =
            (Arc::clone(&self.over), self.disk.clone(), Arc::clone(&self.fate));
        let tap = |inside| Tap { inside, world: world.clone(), id, over, disk, fate };
        let groups = admitted.start(options, tap).await.map_err(|error| told(&error))?;
        for raft in knobs.layout.groups().filter_map(|group| groups.get(group)) {
            let status = raft.status();
            world.began(id, status.group, status.term);
        }
        let (over, blobs, seed) =
            (Arc::clone(&self.over), admitted.blobs.clone(), self.rng.next_u64());
        let guests = Arc::new(SimGuests::new(world, over, blobs.clone(), seed, knobs.fault_ppm));
        let (mailbox, wire) = (admitted.mailbox.clone(), admitted.wire.clone());
        let wall = Arc::new(move || runtime::wall(id));
        let (parts, config) =
            (Parts { mailbox, groups, blobs, wire, guests, wall }, self.kernel_config());
        Ok(Crank::start(parts, |now| Kernel::new(config, Box::new(NativeSource), now)))
    }

    fn kernel_config(&mut self) -> KernelConfig {
        let member = |id: &NodeId| MemberInfo {
            name: format!("{id}"),
            peer: peer_of(*id),
            address: address_of(*id).to_string(),
        };
        let agent = LocalAgent {
            name: format!("worker-{}", self.id),
            namespace: NAMESPACE_DEFAULT.to_owned(),
            capabilities: CapabilitySet::from(vec![CAPABILITY.to_owned()]),
            slots: SLOTS,
            weight: WEIGHT_DEFAULT,
            plugin: "worker".to_owned(),
            seal: Seal::Needless,
            limited: false,
        };
        KernelConfig {
            node: self.id,
            layout: self.site.knobs.layout,
            members: self.file.iter().map(|id| (*id, member(id))).collect(),
            api: None,
            boot: self.rng.next_u64(),
            seed: self.rng.next_u64(),
            agents: vec![agent],
            supervisors: Vec::new(),
            lease_term: LEASE_TERM,
            spans_sites: self.site.knobs.profile == Profile::Wan,
            raises_when_founding: true,
            spreads_leaders: true,
            records_decisions: true,
            signer: signer_of(self.id),
            learnt: Vec::new(),
            faults: self.faults.clone(),
        }
    }
}

impl Network for Life {
    type Wire = SimWire;
    type Error = Infallible;

    fn file(&self) -> BTreeMap<NodeId, Contact> {
        let contact = |id| Contact { peer: peer_of(id), address: address_of(id).to_string() };
        self.file.iter().map(|id| (*id, contact(*id))).collect()
    }

    async fn connect(
        &self,
        inbox: impl Inbox,
        _of_one_era: NoteFormers,
    ) -> Result<(SimWire, Dial), Infallible> {
        let (id, mesh) = (self.id, self.site.mesh.clone());
        let wire = mesh.wire(id);
        mesh.set_peers(id, self.file.clone());
        mesh.attach(id, inbox);
        Ok((wire, Box::new(move |list| mesh.set_peers(id, list.into_keys().collect()))))
    }

    async fn disconnect(&self, _wire: SimWire) {
        self.site.mesh.detach(self.id);
    }
}

/// Hears what the log says to the crank, for as long as its life is not over.
struct Tap {
    inside: Listener<SimWire>,
    world: World,
    id: NodeId,
    over: Arc<AtomicBool>,
    disk: SimDisk,
    fate: Arc<Mutex<Fate>>,
}

impl Tap {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

impl Observer for Tap {
    fn applied(&self, group: GroupId, index: Index, events: &[EventKind], view: &Arc<Ledger>) {
        if !self.is_over() {
            self.world.applied(self.id, (group, index), events, view);
            self.inside.applied(group, index, events, view);
        }
    }

    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        if !self.is_over() {
            self.world.restored(self.id, group, index, view);
            self.inside.restored(group, index, view);
        }
    }

    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term) {
        if !self.is_over() {
            // What a failing disk did not take may be seen here, and was told to nobody.
            if !self.disk.has_failed() {
                self.world.leadership(self.id, group, leader, term);
            }
            self.inside.leadership(group, leader, term);
        }
    }

    fn membership(&self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        if !self.is_over() {
            let id = self.id;
            self.world.tell(|| {
                format!("{id} of g{group} has voters {voters:?} and learners {learners:?}")
            });
            self.inside.membership(group, voters, learners);
        }
    }

    fn failed(&self, group: GroupId, reason: String) {
        if !self.is_over() {
            let what = format!("the log of {} has stopped for group {group}: {reason}", self.id);
            if self.disk.has_failed() {
                self.world.fault(&what, 0);
            } else {
                self.world.complain(Law::Stopped, what);
            }
            self.world.set_calm(BTreeSet::new());
            *locked(&self.fate) = Fate::Stopped;
            self.inside.failed(group, reason);
        }
    }
}
