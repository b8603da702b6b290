//! The checks' rules at their edges. `tests/processes/doctor` causes the faults on real nodes.

use quorate_types::access::{Role, TokenInfo};
use quorate_types::doctor::{BlobFacts, DiskSpace, NodeFacts, StuckQueue, StuckWork};
use quorate_types::feature_level::FEATURE_LEVEL_SUPPORTED;
use quorate_types::member::{MemberDetail, NodeRole};
use quorate_types::queue::ScopedName;
use quorate_types::view::{GroupView, MemberView, NodeView};
use quorate_types::{Digest, GroupId, Incarnation, Index, NodeId, TaskId, Term, Time};

use super::checks::Facts;

fn healthy(servers: u64) -> Facts {
    let ids = || (1..=servers).map(NodeId);
    let facts = |node| NodeFacts {
        node,
        voters_wanted: 3,
        is_alone: servers == 1,
        work: Some(StuckWork::default()),
        blobs: Some(BlobFacts::default()),
        ..NodeFacts::default()
    };
    let member = |node: NodeId| MemberDetail {
        member: MemberView {
            node,
            name: node.to_string(),
            peer: String::new(),
            address: String::new(),
            api: None,
            status: "alive".to_owned(),
            incarnation: Incarnation(1),
        },
        role: NodeRole::Server,
        labels: Default::default(),
    };
    let view = |node| NodeView {
        node,
        groups: vec![GroupView {
            group: GroupId::SYSTEM,
            leader: Some(NodeId(1)),
            term: Term(1),
            voters: ids().take(3).collect(),
            learners: ids().skip(3).collect(),
            applied_index: Index(9),
            state_digest: Digest::default(),
        }],
        feature_level: FEATURE_LEVEL_SUPPORTED,
        knows_level: FEATURE_LEVEL_SUPPORTED,
        policies: Default::default(),
    };
    Facts {
        own: facts(NodeId(1)),
        peers: ids().skip(1).map(facts).collect(),
        members: ids().map(member).collect(),
        restricted: [].into(),
        tokens: Vec::new(),
        cluster_time: Time::ZERO,
        views: ids().map(view).collect(),
        expected: [(GroupId::SYSTEM, Index(9))].into(),
    }
}

fn checks(change: impl FnOnce(&mut Facts)) -> String {
    let mut facts = healthy(3);
    change(&mut facts);
    let checks: Vec<_> = facts.diagnose().findings.into_iter().map(|it| it.check).collect();
    checks.join(" ")
}

#[test]
fn thresholds_spare_small_deviations() {
    let skewed = |ms| checks(|facts| facts.peers[0].clock_skew_ms = Some(ms));
    assert_eq!([2000, -2001, i64::MIN].map(skewed), ["", "clock-skew", "clock-skew"]);
    for (free_mib, size_mib, expected) in
        [(63, 200, "disk-low"), (64, 200, ""), (999, 10_000, "disk-low"), (6_000, 1_000_000, "")]
    {
        let space = DiskSpace { free: free_mib << 20, size: size_mib << 20 };
        assert_eq!(checks(|facts| facts.own.resources.disk = Some(space)), expected);
    }
}

#[test]
fn damaged_decisions_are_reported_with_their_node_and_heights() {
    let mut facts = healthy(3);
    facts.peers[0].resources.damaged_decisions = vec![7..=7, 1025..=2048];

    let findings = facts.diagnose().findings;

    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((finding.check.as_str(), finding.node), ("decisions-unreadable", Some(NodeId(2))));
    assert!(finding.is_problem());
    assert!(finding.summary.ends_with("heights: 7, 1025 to 2048"), "{finding:?}");
}

#[test]
fn follower_lags_only_below_the_index_of_the_first_look() {
    let apply = |node: usize, index| checks(|it| it.views[node].groups[0].applied_index = index);
    assert_eq!(apply(0, Index(5_000)), "");
    assert_eq!(apply(2, Index(8)), "member-lagging");
}

#[test]
fn unreachable_member_is_a_cut_link_only_while_it_is_alive() {
    let lose = |status: &str| {
        checks(|facts| {
            facts.own.unreachable = vec![NodeId(3)];
            facts.peers.pop();
            facts.views.pop();
            facts.members[2].member.status = status.to_owned();
        })
    };
    assert_eq!(["alive", "suspect", "down"].map(lose), ["link-cut", "member-down", "member-down"]);
}

#[test]
fn divergence_and_unready_nodes_are_problems() {
    let diverge = |facts: &mut Facts| facts.views[1].groups[0].state_digest = Digest::of(b"x");
    assert_eq!(checks(diverge), "state-divergence");
    assert_eq!(checks(|facts| facts.peers[0].not_ready = Some("why".to_owned())), "not-ready");
}

#[test]
fn first_server_of_a_cluster_gets_only_a_notice_about_voters() {
    let findings = healthy(1).diagnose().findings;
    assert!(matches!(&findings[..], [it] if it.check == "too-few-voters" && !it.is_problem()));
}

#[test]
fn findings_of_one_check_are_capped_and_counted() {
    let mut facts = healthy(26);
    facts.peers.iter_mut().for_each(|peer| peer.disk_slow = true);
    let diagnosis = facts.diagnose();
    assert_eq!(diagnosis.findings.len(), 20);
    assert_eq!(diagnosis.skipped, ["5 further findings of disk-slow"]);
}

#[test]
fn repair_quotes_names_for_the_shell() {
    let mut facts = healthy(1);
    let queue = ScopedName::new("a'; b", "mail");
    let stalled = StuckQueue { queue, task: TaskId(1), reason: String::new(), waited_ms: 1 << 20 };
    facts.own.work = Some(StuckWork { stalled: vec![stalled], ..StuckWork::default() });
    let finding = facts.diagnose().findings.remove(0);
    assert!(finding.summary.ends_with("has waited for 17 minutes"), "{finding:?}");
    assert!(finding.repair.contains(r"`quorate agent ls -n 'a'\''; b'`"), "{finding:?}");
}

#[test]
fn worker_without_a_restriction_is_a_notice() {
    let found = |is_restricted: bool| {
        checks(|facts| {
            facts.members[2].role = NodeRole::Worker;
            facts.restricted.extend(is_restricted.then_some(NodeId(3)));
        })
        .contains("worker-unrestricted")
    };
    assert_eq!([found(false), found(true)], [true, false]);
}

#[test]
fn missing_blobs_are_explained_by_their_cause() {
    let finding = |copying, lacks_space, unreachable: &[NodeId]| {
        let mut facts = healthy(3);
        let blobs = BlobFacts { missing: 7, copying, lacks_space, ..BlobFacts::default() };
        facts.peers[0].blobs = Some(blobs);
        facts.peers[0].unreachable = unreachable.to_vec();
        let mut findings = facts.diagnose().findings.into_iter();
        findings.find(|it| it.check.starts_with("blobs-")).expect("a finding")
    };

    let copying = finding(7, false, &[NodeId(3)]);
    assert_eq!(copying.summary, "n2 has no valid copy of 7 blobs");
    assert!(copying.is_problem() && copying.repair.starts_with("wait"), "{copying:?}");

    let cut_off = finding(0, false, &[NodeId(3)]);
    assert_eq!(cut_off.check, "blobs-missing");
    assert!(cut_off.repair.contains("member remove 3 --accept-data-loss`"), "{cut_off:?}");

    assert_eq!(finding(0, true, &[]).check, "blobs-no-space");
}

#[test]
fn lost_blobs_are_one_finding_without_a_whole_digest() {
    let digest = Digest::of(b"private");
    let blobs = BlobFacts { missing: 1, lost: 1, examples: vec![digest], ..BlobFacts::default() };
    let mut facts = healthy(3);
    facts.peers.iter_mut().for_each(|peer| peer.blobs = Some(blobs.clone()));

    let findings = facts.diagnose().findings;
    assert!(matches!(&findings[..], [it] if it.check == "blobs-lost"), "{findings:?}");
    let text = format!("{findings:?}");
    assert!(text.contains(&digest.short()) && !text.contains(&digest.to_string()), "{text}");
}

#[test]
fn server_without_an_account_of_its_blobs_is_named_as_skipped() {
    let mut facts = healthy(5);
    facts.members[4].role = NodeRole::Worker;
    facts.peers[2..].iter_mut().for_each(|peer| peer.blobs = None);
    let skipped = facts.diagnose().skipped;
    assert!(matches!(&skipped[..], [it] if it.starts_with("blobs of n4: ")), "{skipped:?}");
}

#[test]
fn token_is_reported_from_two_weeks_before_its_expiry_until_a_day_after() {
    let day = |number: u64| Time(number * 86_400_000_000);
    let found = |expiry_day: Option<u64>| {
        checks(|facts| {
            facts.cluster_time = day(100);
            facts.tokens.push(TokenInfo {
                name: "ci".to_owned(),
                role: Role::Worker,
                namespaces: [].into(),
                created: day(1),
                expires: expiry_day.map(day),
            });
        })
    };

    assert_eq!([None, Some(115), Some(98)].map(found), [""; 3]);
    assert_eq!([Some(114), Some(101)].map(found), ["token-expiry"; 2]);
    assert_eq!([Some(100), Some(99)].map(found), ["token-expired"; 2]);
}
