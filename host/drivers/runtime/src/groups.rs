//! A node's Raft groups, which share one write-ahead log.

use std::sync::Arc;

use bytes::Bytes;
use openraft_rt::AsyncRuntime;
use quorate_ledger::{Ledger, Views};
use quorate_raft::{GroupStatus, Raft, group_of};
use quorate_types::{DisconnectReason, Disk, GroupId, Lane, NodeId, ShardLayout};

/// A node's Raft instances, indexed by group id. Clones share them.
pub struct Groups<RT: AsyncRuntime, D: Disk> {
    layout: ShardLayout,
    rafts: Arc<Vec<Raft<RT, D>>>,
}

impl<RT: AsyncRuntime, D: Disk> Clone for Groups<RT, D> {
    fn clone(&self) -> Self {
        Self { layout: self.layout, rafts: Arc::clone(&self.rafts) }
    }
}

impl<RT: AsyncRuntime, D: Disk> Groups<RT, D> {
    /// Wraps one Raft instance per group of the layout, in order.
    pub fn new(layout: ShardLayout, rafts: Vec<Raft<RT, D>>) -> Self {
        assert_eq!(rafts.len(), layout.groups().count(), "one Raft instance per group");
        Self { layout, rafts: Arc::new(rafts) }
    }

    /// Returns the shard layout.
    pub fn layout(&self) -> ShardLayout {
        self.layout
    }

    /// Returns a group, or `None` if it is not in the layout.
    pub fn get(&self, group: GroupId) -> Option<&Raft<RT, D>> {
        self.rafts.get(usize::try_from(group.0).ok()?)
    }

    /// Iterates over the groups, the system group first.
    pub fn iter(&self) -> impl Iterator<Item = &Raft<RT, D>> {
        self.rafts.iter()
    }

    /// Returns the latest applied state of every group.
    pub fn views(&self) -> Views {
        let mut views = Views::new(self.layout);
        for (group, raft) in self.layout.groups().zip(self.iter()) {
            views.set(group, raft.view());
        }
        views
    }

    /// Returns a group's latest applied state. Panics if the group is not in the layout.
    pub fn view(&self, group: GroupId) -> Arc<Ledger> {
        let Some(raft) = self.get(group) else { unreachable!("{group} is not in the layout") };
        raft.view()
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
