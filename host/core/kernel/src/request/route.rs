//! Who answers a request: the leader of the group that it belongs to, or the node at
//! whose door it stands, which reads from what it has applied or parts the request
//! among the groups.

use quorate_types::kv::{KvRequest, group_of_lease};
use quorate_types::limits::KV_READS_MAX;
use quorate_types::{GroupId, NodeId, Refusal, Request};

use crate::kernel::Kernel;

/// Who must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// Whoever leads the group.
    Leader(GroupId),
    /// This node and no other.
    Node(NodeId),
}

impl Kernel {
    /// Who must answer a request.
    pub(crate) fn target_of(&self, request: &Request) -> Result<Target, Refusal> {
        let layout = self.config.layout;
        let here = Target::Node(self.config.node);
        Ok(match request {
            Request::Submit(batch)
                if batch.iter().any(|one| one.spec.is_compared()) && !self.has_findings() =>
            {
                let why = "results are compared only where every member knows of it; update all nodes, \
                           then: quorate cluster feature-level raise";
                return Err(Refusal::Conflict(why.to_owned()));
            }
            Request::Submit(batch) => {
                let mut groups = batch.iter().map(|one| layout.of_submission(one));
                match groups.next() {
                    Some(first) if groups.all(|group| group == first) => Target::Leader(first),
                    Some(_) | None => here,
                }
            }
            Request::Kv(requests) => {
                requests.iter().try_for_each(KvRequest::check)?;
                let mut groups = requests.iter().map(|request| request.group(layout));
                match groups.next().unwrap_or_default() {
                    Some(first) if groups.all(|group| group == Some(first)) => {
                        Target::Leader(first)
                    }
                    Some(_) | None => here,
                }
            }
            Request::KvRead(reads, _) if reads.len() > KV_READS_MAX => {
                let got = reads.len();
                return Err(Refusal::Invalid(format!(
                    "{got} questions in one request; the limit is {KV_READS_MAX}"
                )));
            }
            Request::Membership(request) => match request.group() {
                group if layout.groups().any(|known| known == group) => Target::Leader(group),
                group => return Err(Refusal::NotFound(format!("group {group}"))),
            },
            Request::KvKeep(lease) => Target::Leader(group_of_lease(layout, *lease)),
            Request::Cancel(task)
            | Request::Renew(task, _)
            | Request::Complete(task, ..)
            | Request::Vouch(task, ..)
            | Request::Fail(task, ..)
            | Request::GiveBack(task, ..) => match layout.of_task(*task) {
                Some(group) => Target::Leader(group),
                None => return Err(Refusal::NotFound(format!("task {task}"))),
            },
            Request::ApplyPolicy { config, .. } if !config.is_empty() && !self.has_skills() => {
                let why = "a policy has a configuration only where every member knows of it; update all \
                           nodes, then: quorate cluster feature-level raise";
                return Err(Refusal::Conflict(why.to_owned()));
            }
            Request::Register(_)
            | Request::Deregister(..)
            | Request::Retire { .. }
            | Request::SetCapabilities { .. }
            | Request::NoteDenied { .. }
            | Request::ApplyPolicy { .. }
            | Request::SteerPolicy { .. }
            | Request::ChangeLibrary(_)
            | Request::PolicyTrial => Target::Leader(GroupId::SYSTEM),
            // Its agent's node alone knows.
            Request::Progress(task) => {
                let agent = self.view.lease(*task).and_then(|lease| self.view.agent(lease.agent));
                agent.map_or(here, |agent| Target::Node(agent.spec.node))
            }
            Request::Task(..)
            | Request::Tasks(..)
            | Request::Agents(..)
            | Request::Why(..)
            | Request::Policies(_)
            | Request::Library(_)
            | Request::Audit(..)
            | Request::Decisions(_)
            | Request::KvRead(..)
            | Request::Fresh(_)
            | Request::Beat(..)
            | Request::Take { .. }
            | Request::Members
            | Request::Cluster
            | Request::NodeStatus
            | Request::PolicyArms
            | Request::PreparePolicy { .. } => here,
        })
    }

    /// Whether the leader of this group can do a request. What another machine's group were to
    /// apply would stop every replica of it, so a peer that sends it there is refused.
    pub(crate) fn is_of_group(&self, request: &Request, group: GroupId) -> bool {
        match self.target_of(request) {
            Ok(Target::Leader(leader)) => leader == group,
            // Reads, and signs of life that were parted; what is logged has one group.
            Ok(Target::Node(_)) => !matches!(request, Request::Submit(_) | Request::Kv(_)),
            Err(_refusal) => false,
        }
    }
}
