//! How every node stands, as it says itself: its groups, its program, and whether what is in the
//! slots runs there.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_ledger::SLOT_BALANCER;
use quorate_types::view::{GroupView, NodeView};
use quorate_types::{GroupId, NodeId, Reply, Request};

use crate::asks::{Origin, Own, Target};
use crate::frame::{Done, Errand, Setback, reply};
use crate::io::Now;
use crate::kernel::Kernel;

/// A member has this long to say how it stands.
const STATUS_WITHIN: Duration = Duration::from_millis(1000);
/// What a node says of a slot whose component answers there.
pub(crate) const READY: &str = "ready";
/// What it says of one that does not yet.
const COMING: &str = "its component is being fetched and compiled";

/// What members have said so far to whoever asks after all of them.
#[derive(Debug)]
pub(crate) struct Gathering {
    waiting: usize,
    nodes: Vec<NodeView>,
}

impl Kernel {
    pub(crate) fn node_view(&self) -> NodeView {
        let group = |group: GroupId| {
            let led = self.leadership.get(&group).copied().unwrap_or_default();
            GroupView {
                group,
                leader: led.leader,
                term: led.term,
                voters: self.members_desk.voters(group),
                learners: self.members_desk.learners(group),
                applied_index: self.applied.get(&group).copied().unwrap_or_default(),
                state_digest: self.view.group(group).map(|view| view.digest()).unwrap_or_default(),
            }
        };
        NodeView {
            node: self.config.node,
            groups: self.config.layout.groups().map(group).collect(),
            feature_level: self.view.system().feature_level(),
            knows_level: self.view.system().knows_level(),
            policies: self.stands(),
        }
    }

    /// Whether what the log has in each slot works here.
    fn stands(&self) -> BTreeMap<String, String> {
        let agents = self.slots_of_agents().map(|(slot, follows)| {
            let said = if follows { READY } else { COMING };
            (slot.to_owned(), said.to_owned())
        });
        agents.chain([(SLOT_BALANCER.to_owned(), self.stand_of_policy())]).collect()
    }

    /// Whether the policy in use is here, or why its native fallback answers.
    fn stand_of_policy(&self) -> String {
        if self.has_component(&self.versions.active.digest) {
            return READY.to_owned();
        }
        let why = self.swaps.catch_up.why();
        why.unwrap_or(COMING).to_owned()
    }

    /// Asks every reachable member how it stands.
    pub(crate) fn gather_status(&mut self, now: Now, ask: u64) {
        let peers: Vec<NodeId> = self.up.iter().copied().collect();
        let gathering = Gathering { waiting: peers.len(), nodes: vec![self.node_view()] };
        self.gatherings.insert(ask, gathering);
        for peer in peers {
            let errand = Errand::Door(Box::new(Request::NodeStatus));
            let origin = Origin::Own(Own::Status(ask));
            self.begin(now, origin, Target::Node(peer), errand, STATUS_WITHIN);
        }
        self.end_gathering(now, ask);
    }

    pub(crate) fn status_gathered(&mut self, now: Now, ask: u64, result: Result<Done, Setback>) {
        let Some(gathering) = self.gatherings.get_mut(&ask) else { return };
        gathering.waiting -= 1;
        if let Ok(Done::Door(reply)) = result
            && let Reply::Node(view) = *reply
        {
            gathering.nodes.push(view);
        }
        self.end_gathering(now, ask);
    }

    fn end_gathering(&mut self, now: Now, ask: u64) {
        if self.gatherings.get(&ask).is_some_and(|gathering| gathering.waiting == 0)
            && let Some(mut gathering) = self.gatherings.remove(&ask)
        {
            gathering.nodes.sort_by_key(|view| view.node);
            if let Some(level) = self.asked_level(ask) {
                return self.levels_gathered(now, ask, level, &gathering.nodes);
            }
            self.finish(now, ask, reply(Reply::Cluster(gathering.nodes)));
        }
    }
}
