//! Status queries: this node's own status, the member list, and the status of every connected node.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_membership::Status;
use quorate_types::member::MemberRequest;
use quorate_types::view::{GroupView, MemberView, NodeView};
use quorate_types::{GroupId, Incarnation, NodeId, Reply, Request};

use super::{Cluster, feature_level};
use crate::context::Ctx;
use crate::frame::{OpResult, Response};
use crate::io::MemberInfo;
use crate::message::{PendingId, Purpose, Target};
use crate::request::Requests;

/// A peer that does not report its status within this time is left out.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct StatusQuery {
    waiting: usize,
    nodes: Vec<NodeView>,
}

impl Cluster {
    pub(crate) fn node_status(&self, cx: &Ctx<'_>, slots: BTreeMap<String, String>) -> NodeView {
        let group = |group: GroupId| {
            let leadership = cx.state.leadership.get(&group).copied().unwrap_or_default();
            GroupView {
                group,
                leader: self.live_leader(cx, group),
                term: leadership.term,
                voters: self.members.voters(group),
                learners: self.members.learners(group),
                applied_index: cx.state.applied.get(&group).copied().unwrap_or_default(),
                state_digest: cx.view.group(group).map(|view| view.digest()).unwrap_or_default(),
            }
        };
        NodeView {
            node: cx.config.node,
            groups: cx.config.layout.groups().filter(|_group| !cx.is_worker()).map(group).collect(),
            feature_level: cx.view.system().feature_level(),
            knows_level: cx.view.system().supported_level(),
            policies: slots,
        }
    }

    pub(super) fn member_views(&self, cx: &Ctx<'_>) -> Vec<MemberView> {
        let member = |(&node, info): (&NodeId, &MemberInfo)| {
            let record = cx.view.node(node);
            let own = (node == cx.config.node).then_some(Status::Alive);
            let status = own.or_else(|| self.gossip.status(node)).unwrap_or(Status::Down);
            let is_drained = status == Status::Alive && cx.view.system().is_drained(node);
            MemberView {
                node,
                name: info.name.clone(),
                peer: info.peer.clone(),
                address: info.address.clone(),
                // Clients fail over to these addresses, and would bring their tokens along.
                api: record
                    .filter(|_| cx.restriction(node).is_none())
                    .and_then(|it| it.api.clone()),
                status: if is_drained { "drained" } else { status.as_str() }.to_owned(),
                incarnation: record.map_or(Incarnation(0), |record| record.incarnation),
            }
        };
        cx.config.members.iter().map(member).collect()
    }

    /// Asks every connected peer for its status, for a status request or a feature level raise.
    pub(crate) fn gather_status(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        local: NodeView,
    ) {
        let peers = &cx.state.connected;
        self.status_queries.insert(id, StatusQuery { waiting: peers.len(), nodes: vec![local] });
        for target in peers.iter().copied().map(Target::Node) {
            cx.request(Purpose::Status(id), target, Request::NodeStatus, STATUS_TIMEOUT);
        }
        self.try_finish_query(cx, requests, id);
    }

    pub(super) fn on_status(
        &mut self,
        cx: &mut Ctx<'_>,
        requests: &Requests,
        id: PendingId,
        result: OpResult,
    ) {
        let Some(query) = self.status_queries.get_mut(&id) else { return };
        query.waiting -= 1;
        if let Ok(Response::Api(reply)) = result
            && let Reply::Node(view) = *reply
        {
            query.nodes.push(view);
        }
        self.try_finish_query(cx, requests, id);
    }

    fn try_finish_query(&mut self, cx: &mut Ctx<'_>, requests: &Requests, id: PendingId) {
        if self.status_queries.get(&id).is_some_and(|query| query.waiting == 0)
            && let Some(StatusQuery { mut nodes, .. }) = self.status_queries.remove(&id)
        {
            // This node may have lost a leader while it waited for that leader's answer.
            let own = nodes.iter_mut().filter(|view| view.node == cx.config.node);
            for group in own.flat_map(|view| &mut view.groups) {
                group.leader = self.live_leader(cx, group.group).and(group.leader);
            }
            nodes.sort_by_key(|view| view.node);
            if let Some(MemberRequest::Level(level)) = requests.member_request(id) {
                return feature_level::decide(cx, self, id, level.to, &nodes);
            }
            cx.reply(id, Reply::Cluster(nodes));
        }
    }
}
