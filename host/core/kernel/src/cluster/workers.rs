//! Worker nodes: members that run this kernel without any Raft group.
//!
//! A worker follows one server. It asks that server for one update at a time ([`super::mirror`]),
//! and the server answers as soon as something has changed, or else after a second
//! ([`super::feed`]). Changes that occur meanwhile share the next update, so a slow worker costs
//! no queue. After a lost frame or a silent server, the worker starts a new session, in which the
//! server sends the system commands that the worker lacks, and all of its tasks.

#[cfg(test)]
mod samples;

use std::time::Duration;

use bytes::Bytes;
use quorate_ledger::{Ledger, TaskRecord};
use quorate_types::member::MemberDetail;
use quorate_types::{Digest, EventKind, GroupId, Index, NodeId, Reply, TaskId, Term, Time};
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::mirror::Mirror;
use crate::context::Ctx;
use crate::frame::{ControlFrame, MirrorFrame};
use crate::io::Input;
use crate::message::{ToRequests, ToWorkers};

/// A server answers within this time, even if nothing has changed.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);

/// The servers as a worker knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upstream {
    /// The server that sends updates to this worker now.
    pub server: Option<NodeId>,
    /// The system group's voters.
    pub voters: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupLeader {
    pub(super) leader: Option<NodeId>,
    pub(super) term: Term,
    pub(super) voters: Vec<NodeId>,
}

/// The changes since the previous update of a session.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Update {
    /// For each group: the index and the time of the server's view, and the index up to which the
    /// update reflects every lease.
    pub(super) positions: Vec<(Index, Time, Index)>,
    /// One for each group, or none if they have not changed.
    pub(super) leaders: Vec<GroupLeader>,
    pub(super) snapshot: Option<Bytes>,
    pub(super) entries: Vec<(Index, Bytes)>,
    /// The digest of the system state after the entries, if there are any.
    pub(super) digest: Option<Digest>,
    /// Tasks to store, or to drop. The first update of a session lists all that the worker keeps.
    pub(super) tasks: Vec<(TaskId, Option<TaskRecord>)>,
    /// The latest of the worker's read barriers that this update satisfies.
    pub(super) barrier: u64,
}

pub(super) fn send(cx: &mut Ctx<'_>, to: NodeId, frame: MirrorFrame) {
    cx.send_control(to, &ControlFrame::Mirror(frame));
}

/// A group's position in the lists that have one item per group.
pub(super) fn slot(group: GroupId) -> usize {
    usize::try_from(group.0).unwrap_or(usize::MAX)
}

impl Cluster {
    pub(crate) fn upstream(&self) -> Option<&Upstream> {
        self.mirror.as_ref().map(Mirror::upstream)
    }

    /// Returns the next input that an update has caused. The kernel handles it before asking again.
    pub(crate) fn poll_input(&mut self, cx: &mut Ctx<'_>) -> Option<Input> {
        self.mirror.as_mut()?.poll_input(cx)
    }

    /// Sees a group's next view before it replaces the current one.
    pub(crate) fn before_applied(&mut self, cx: &Ctx<'_>, next: &Ledger) {
        if cx.view.group(next.group()).is_some_and(|old| old.restored_at() != next.restored_at()) {
            self.feed.on_restored();
        }
    }

    pub(crate) fn on_applied(&mut self, cx: &Ctx<'_>, events: &[EventKind]) {
        self.feed.on_events(cx, events);
    }

    pub(super) fn on_worker_message(&mut self, cx: &mut Ctx<'_>, message: ToWorkers) {
        match (message, &mut self.mirror) {
            (ToWorkers::CatchUp(id), Some(mirror)) => mirror.catch_up(id),
            (ToWorkers::Polling(agent), Some(mirror)) => mirror.on_polling(agent),
            (ToWorkers::BarrierFinished(worker, session, is_ok), _) => {
                self.feed.on_barrier(worker, session, is_ok);
            }
            (ToWorkers::Registering(worker), _) => {
                self.gossip.heard_from(cx.now.mono, worker);
                self.drain_gossip(cx);
            }
            (ToWorkers::List(id), _) => {
                let list = cx.view.member_list();
                let details = self.member_views(cx).into_iter().map(|member| {
                    let configured =
                        (member.node == cx.config.node).then_some(cx.config.member.role);
                    let role = list.role(member.node).or(configured).unwrap_or_default();
                    MemberDetail { role, labels: list.labels(member.node).clone(), member }
                });
                let details = details.collect();
                cx.reply(id, Reply::MemberDetails(details));
            }
            (ToWorkers::Sync(id), _) => {
                let workers = cx.view.member_list().workers().iter().copied();
                let reachable = workers.filter(|worker| self.is_reachable(cx, *worker)).collect();
                cx.post(ToRequests::CatchUp(id, reachable));
            }
            (ToWorkers::CatchUp(_) | ToWorkers::Polling(_), None) => {}
        }
    }

    pub(crate) fn on_mirror_frame(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: MirrorFrame) {
        match (frame, &mut self.mirror) {
            (MirrorFrame::Fetch(fetch), None) => self.feed.on_fetch(cx, from, fetch),
            (MirrorFrame::Ping(at), None) => {
                let led = self.feed.groups_led(cx);
                send(cx, from, MirrorFrame::Pong(at, led));
            }
            (MirrorFrame::Part { session, sequence, bytes, is_last }, Some(mirror)) => {
                mirror.on_part(cx, (from, session, sequence), &bytes, is_last);
            }
            (MirrorFrame::Pong(at, groups), Some(mirror)) => mirror.on_pong(cx, at, &groups),
            (_, _) => {
                tracing::warn!(%from, "dropping a frame that is meant for the other node role")
            }
        }
    }

    /// Sends the updates that are due, or on a worker, the request for the next one.
    pub(super) fn tick_workers(&mut self, cx: &mut Ctx<'_>) {
        let gossip = &self.gossip;
        match &mut self.mirror {
            Some(mirror) => mirror.tick(cx, |server| gossip.status(server)),
            None => self.feed.tick(cx),
        }
    }

    /// Tells the workers of changes to the leaders and voters.
    pub(super) fn publish_leaders(&mut self, cx: &Ctx<'_>) {
        let leaders = cx.config.layout.groups().map(|group| GroupLeader {
            // Workers leave a server that names no leader.
            leader: self.live_leader(cx, group).filter(|_leader| !cx.state.cannot_follow(group)),
            term: cx.state.leadership.get(&group).map_or(Term(0), |known| known.term),
            voters: self.members.voters(group),
        });
        let leaders = leaders.collect();
        self.feed.set_leaders(leaders);
    }
}
