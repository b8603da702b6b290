//! A node's Raft groups, which share one write-ahead log. A worker node has none, and instead
//! publishes its kernel's partial copy of their state here.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_kernel::Upstream;
use quorate_ledger::{Ledger, Views};
use quorate_raft::{GroupStatus, Raft, group_of};
use quorate_types::{DisconnectReason, Disk, GroupId, Lane, NodeId, ShardLayout};

/// Receives a worker's system state and servers whenever either changes.
pub(crate) type OnMirrorChange = Box<dyn Fn(&Ledger, &Upstream) + Send + Sync>;

struct Mirror {
    views: ArcSwap<Views>,
    upstream: ArcSwap<Upstream>,
    on_change: OnMirrorChange,
}

/// A node's Raft instances, indexed by group id. Clones share them.
pub struct Groups<RT: AsyncRuntime, D: Disk> {
    layout: ShardLayout,
    rafts: Arc<Vec<Raft<RT, D>>>,
    mirror: Option<Arc<Mirror>>,
}

impl<RT: AsyncRuntime, D: Disk> Clone for Groups<RT, D> {
    fn clone(&self) -> Self {
        Self { layout: self.layout, rafts: Arc::clone(&self.rafts), mirror: self.mirror.clone() }
    }
}

impl<RT: AsyncRuntime, D: Disk> Groups<RT, D> {
    /// Wraps one Raft instance per group of the layout, in order.
    pub fn new(layout: ShardLayout, rafts: Vec<Raft<RT, D>>) -> Self {
        assert_eq!(rafts.len(), layout.groups().count(), "one Raft instance per group");
        Self { layout, rafts: Arc::new(rafts), mirror: None }
    }

    pub(crate) fn of_worker(layout: ShardLayout, on_change: OnMirrorChange) -> Self {
        let (views, upstream) = (ArcSwap::from_pointee(Views::new(layout)), ArcSwap::default());
        Self {
            layout,
            rafts: Arc::default(),
            mirror: Some(Arc::new(Mirror { views, upstream, on_change })),
        }
    }

    /// Whether this node is a worker, and so has no Raft instance.
    pub const fn is_worker(&self) -> bool {
        self.mirror.is_some()
    }

    /// Publishes the state of a worker's kernel.
    pub(crate) fn publish(&self, views: &Views, upstream: &Upstream) {
        let Some(mirror) = &self.mirror else { return };
        let before = mirror.views.load_full();
        let is_same =
            |group| before.group(group).map(Arc::as_ptr) == views.group(group).map(Arc::as_ptr);
        if !self.layout.groups().all(is_same) {
            mirror.views.store(Arc::new(views.clone()));
        }
        if **mirror.upstream.load() != *upstream || !is_same(GroupId::SYSTEM) {
            mirror.upstream.store(Arc::new(upstream.clone()));
            (mirror.on_change)(views.system(), upstream);
        }
    }

    /// Returns the shard layout.
    pub fn layout(&self) -> ShardLayout {
        self.layout
    }

    /// Returns a group, or `None` if it is not in the layout or this node is a worker.
    pub fn get(&self, group: GroupId) -> Option<&Raft<RT, D>> {
        self.rafts.get(usize::try_from(group.0).ok()?)
    }

    /// Iterates over the groups, the system group first.
    pub fn iter(&self) -> impl Iterator<Item = &Raft<RT, D>> {
        self.rafts.iter()
    }

    /// Returns the latest applied state of every group.
    pub fn views(&self) -> Views {
        if let Some(mirror) = &self.mirror {
            return Views::clone(&mirror.views.load());
        }
        let mut views = Views::new(self.layout);
        for (group, raft) in self.layout.groups().zip(self.iter()) {
            views.set(group, raft.view());
        }
        views
    }

    /// Returns a group's latest applied state. Panics if the group is not in the layout.
    pub fn view(&self, group: GroupId) -> Arc<Ledger> {
        let view = match &self.mirror {
            Some(mirror) => mirror.views.load().group(group).cloned(),
            None => self.get(group).map(Raft::view),
        };
        view.unwrap_or_else(|| unreachable!("{group} is not in the layout"))
    }

    /// Returns the local status of every group.
    pub fn statuses(&self) -> Vec<GroupStatus> {
        self.iter().map(Raft::status).collect()
    }

    /// Routes an append, vote or snapshot frame to its group.
    pub async fn deliver(&self, from: NodeId, lane: Lane, frame: Bytes) {
        match group_of(&frame).and_then(|group| self.get(group)) {
            Some(raft) => raft.deliver(from, lane, frame).await,
            None => tracing::warn!(%from, ?lane, "dropped a frame for an unknown group"),
        }
    }

    pub(crate) fn peer_up(&self, peer: NodeId) {
        self.iter().for_each(|raft| raft.peer_up(peer));
    }

    pub(crate) fn peer_gone(&self, peer: NodeId, gone: DisconnectReason) {
        self.iter().for_each(|raft| raft.peer_gone(peer, gone));
    }

    /// Shuts all groups down concurrently.
    pub async fn shutdown(&self) {
        futures::future::join_all(self.iter().map(Raft::shutdown)).await;
    }
}
