//! The checks of `quorate doctor`, as a pure function of the gathered facts.

mod blobs;
mod machines;
mod replication;
mod tokens;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use quorate_types::access::TokenInfo;
use quorate_types::doctor::{Diagnosis, Finding, NodeFacts, StuckWork};
use quorate_types::member::MemberDetail;
use quorate_types::view::{GroupView, NodeView};
use quorate_types::{GroupId, Index, NodeId, Time};

/// The findings that are listed for one check. One fault can affect hundreds of nodes.
const LISTED_MAX: usize = 20;

/// Everything that one node has learned about the cluster.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) own: NodeFacts,
    pub(super) peers: Vec<NodeFacts>,
    /// The members as the examining node sees them.
    pub(super) members: Vec<MemberDetail>,
    pub(super) restricted: BTreeSet<NodeId>,
    pub(super) tokens: Vec<TokenInfo>,
    /// The time by which tokens expire.
    pub(super) cluster_time: Time,
    /// The status of each node that answered. Every release can give it.
    pub(super) views: Vec<NodeView>,
    /// The index of each group that every server should have applied by now.
    pub(super) expected: BTreeMap<GroupId, Index>,
}

/// Whether a healthy cluster shows this finding for a moment, such as after a restart.
pub(super) fn may_pass(finding: &Finding) -> bool {
    let passing = [
        "no-leader",
        "member-down",
        "link-cut",
        "member-lagging",
        "not-ready",
        "secret-behind",
        "secret-differs",
        "blobs-missing",
    ];
    passing.contains(&finding.check.as_str())
}

impl Facts {
    pub(super) fn diagnose(&self) -> Diagnosis {
        let mut diagnosis = Diagnosis::default();
        (diagnosis.node, diagnosis.time) = (self.own.node, self.own.time);
        let mut findings = Vec::from_iter(replication::groups(self));
        let has_leader = findings.iter().all(|finding| finding.check != "no-leader");
        findings.extend(replication::members(self));
        findings.extend(replication::links(self));
        findings.extend(self.nodes().flat_map(machines::check));
        findings.extend(replication::lag(self));
        findings.extend(blobs::check(self));
        findings.extend(replication::voters(self));
        findings.extend(replication::feature_level(self));
        findings.extend(self.trusted_workers());
        findings.extend(tokens::check(&self.tokens, self.cluster_time));
        findings.extend(self.open_rotation().or_else(|| self.differing_secrets()));
        findings.extend(self.views.iter().flat_map(work::policies));
        if has_leader {
            let unexplained = replication::readiness(self, &findings);
            findings.extend(unexplained);
        }
        match self.stuck_work().filter(|_work| has_leader) {
            Some(work) => findings.extend(work::check(&work)),
            None => diagnosis.skipped.push(format!(
                "queues, deployments and rollouts: {}",
                if has_leader { "no server was examined" } else { "the cluster has no leader" }
            )),
        }
        diagnosis.skipped.extend(self.unexamined());
        diagnosis.skipped.extend(blobs::unchecked(self));

        findings.sort_by_key(|finding| finding.severity);
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        findings.retain(|finding| {
            let count = counts.entry(finding.check.clone()).or_default();
            *count += 1;
            *count <= LISTED_MAX
        });
        for (check, count) in counts.into_iter().filter(|(_check, count)| *count > LISTED_MAX) {
            diagnosis.skipped.push(format!("{} further findings of {check}", count - LISTED_MAX));
        }
        diagnosis.findings = findings;
        diagnosis
    }

    fn open_rotation(&self) -> Option<Finding> {
        self.own.secret.as_ref()?.secrets?.other?;
        let summary = "a rotation of the cluster secret is unfinished";
        let cause = "the old admin token and the old CA stay valid until its last phase";
        let repair = "run the command that `quorate cluster secret status` suggests";
        Some(Finding::new("rotation-open", summary, cause, repair).notice_if(true))
    }

    fn differing_secrets(&self) -> Option<Finding> {
        let servers = self.nodes().filter_map(|facts| {
            let report = facts.secret.as_ref().filter(|it| it.secret_file.is_some())?;
            Some((facts.node, report.secrets.filter(|it| it.other.is_none())?.current))
        });
        let servers: Vec<_> = servers.collect();
        let (first, secret) = servers.first()?;
        let (other, _secret) = servers.iter().find(|(_node, own)| own != secret)?;
        Some(Finding::new(
            "secret-differs",
            format!("{first} and {other} use different cluster secrets"),
            "a secret file was replaced by hand, or a server missed a rotation before a restore",
            "run `quorate cluster secret rotate --all` at a server that has the right secret",
        ))
    }

    fn trusted_workers(&self) -> Option<Finding> {
        let workers = self.members.iter().filter(|it| it.role.is_worker()).map(|it| it.member.node);
        let trusted: Vec<_> = workers.filter(|node| !self.restricted.contains(node)).collect();
        let first = trusted.first()?;
        let summary = format!("worker nodes without a restriction: {}", list(&trusted));
        let cause = "anyone who controls such a node can act as an administrator";
        let repair = format!("run `quorate member restrict {}` for each", first.0);
        Some(Finding::new("worker-unrestricted", summary, cause, repair).notice_if(true))
    }

    pub(super) fn highest_indexes(&self) -> BTreeMap<GroupId, Index> {
        self.latest().into_iter().map(|(group, view)| (group, view.applied_index)).collect()
    }

    /// The most advanced replica of each group.
    fn latest(&self) -> BTreeMap<GroupId, &GroupView> {
        let mut replicas: Vec<_> = self.views.iter().flat_map(|view| &view.groups).collect();
        replicas.sort_by_key(|replica| replica.applied_index);
        replicas.into_iter().map(|replica| (replica.group, replica)).collect()
    }

    fn nodes(&self) -> impl Iterator<Item = &NodeFacts> {
        once(&self.own).chain(&self.peers)
    }

    fn node(&self, id: NodeId) -> Option<&NodeFacts> {
        self.nodes().find(|facts| facts.node == id)
    }

    fn view(&self, id: NodeId) -> Option<&NodeView> {
        self.views.iter().find(|view| view.node == id)
    }

    /// The examined server that has applied the most entries.
    fn reference(&self) -> Option<&NodeFacts> {
        let applied = |facts: &&NodeFacts| {
            let groups = self.view(facts.node).into_iter().flat_map(|view| &view.groups);
            groups.map(|group| group.applied_index.0).sum::<u64>()
        };
        self.nodes().filter(|facts| facts.work.is_some()).max_by_key(applied)
    }

    fn stuck_work(&self) -> Option<StuckWork> {
        let mut work = self.reference()?.work.clone()?;

        // Only a shard's leader knows of the writes that it has refused.
        let leads = |facts: &&NodeFacts| {
            let mut groups = self.view(facts.node).into_iter().flat_map(|view| &view.groups);
            groups.any(|group| group.leader == Some(facts.node))
        };
        for limit in self.nodes().filter(leads).flat_map(|it| &it.work).flat_map(|it| &it.full) {
            if work.full.iter().all(|known| known.subject != limit.subject) {
                work.full.push(limit.clone());
            }
        }
        Some(work)
    }

    /// Whether a member has answered, directly or through the failure detector's relays.
    fn is_alive(&self, id: NodeId) -> bool {
        let member = self.members.iter().find(|it| it.member.node == id);
        self.view(id).is_some()
            || member.is_some_and(|it| matches!(it.member.status.as_str(), "alive" | "drained"))
    }

    fn level(&self) -> u32 {
        self.views.iter().map(|view| view.feature_level).max().unwrap_or(0)
    }

    fn unexamined(&self) -> Option<String> {
        let members = self.members.iter().map(|it| it.member.node);
        let missing: Vec<_> = members.filter(|node| self.node(*node).is_none()).collect();
        let reason = format!("{} got no answer", self.own.node);
        let subjects = "blobs, clocks, disks and certificates";
        (!missing.is_empty()).then(|| format!("{subjects} of {}: {reason}", list(&missing)))
    }
}

fn list(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Formats a duration in the largest unit of which it has at least two.
fn duration_text(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    match units.into_iter().find(|(unit_ms, _name)| ms / unit_ms >= 2) {
        Some((unit_ms, name)) => format!("{} {name}", ms.saturating_add(unit_ms / 2) / unit_ms),
        None => format!("{}.{} seconds", ms / 1000, ms % 1000 / 100),
    }
}
