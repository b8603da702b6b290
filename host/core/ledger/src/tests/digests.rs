//! Every field of every record affects the digest.

use std::collections::BTreeSet;

use quorate_types::attestation::{Attestation, Attester};
use quorate_types::plugin::{AuditEntry, PluginOrigin, Publisher, PublisherKey, Release, Version};
use quorate_types::rollout::{Plan, RolloutEvent, Stage, Step};
use quorate_types::view::Decision;
use quorate_types::{
    AgentId, AgentSpec, Digest, GroupId, Incarnation, Index, LoadSample, NodeId, Payload,
    PolicyEpoch, TaskId, TaskSpec, Time, Token, TraceId,
};

use super::fixture::{N1, World, agent, member, text};
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::set_hash::{Canonical, digest_of};
use crate::shard::spec::{Identity, SpecCache};
use crate::shard::task::{NodeFailures, Phase, Task, TaskLease};
use crate::system::table::Item;
use crate::{GenerationReset, Policy, Reservation, Rollout, SlotHistory, SystemCommand};

/// Asserts that the record and each changed copy of it all have different hashes.
pub(crate) fn assert_distinct<T: Canonical + Clone>(record: &T, changes: &[&dyn Fn(&mut T)]) {
    let changed = changes.iter().map(|change| {
        let mut record = record.clone();
        change(&mut record);
        digest_of("record", &record)
    });
    let digests: BTreeSet<Digest> = changed.chain([digest_of("record", record)]).collect();
    assert_eq!(digests.len(), changes.len() + 1, "two records that differ have one hash");
}

fn blob(content: &[u8], size: u64) -> Payload {
    Payload::Blob { digest: Digest::of(content), size }
}

#[test]
fn task_spec_affects_digest() {
    let named = |names: &[&str]| -> Vec<String> { names.iter().map(ToString::to_string).collect() };
    let label = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    assert_distinct::<TaskSpec>(
        &TaskSpec::default(),
        &[
            &|spec| spec.namespace.push('x'),
            &|spec| spec.queue.push('x'),
            &|spec| spec.capabilities = named(&["ab", "c"]),
            &|spec| spec.capabilities = named(&["a", "bc"]),
            &|spec| spec.input = text("x"),
            &|spec| spec.input = blob(b"x", 1),
            &|spec| spec.input = blob(b"y", 1),
            &|spec| spec.input = blob(b"x", 2),
            &|spec| spec.not_before = Some(Time::ZERO),
            &|spec| spec.not_before = Some(Time(1)),
            &|spec| spec.deadline = Some(Time(1)),
            &|spec| spec.timeouts.queue_ms = Some(1),
            &|spec| spec.timeouts.run_ms = Some(1),
            &|spec| spec.retry.attempts_max += 1,
            &|spec| spec.idempotency_key = Some(String::new()),
            &|spec| spec.labels = [label("a", "b")].into(),
            &|spec| spec.labels = [label("a", "c")].into(),
            &|spec| spec.labels = [label("b", "b")].into(),
            &|spec| spec.trace = TraceId(1),
        ],
    );
}

#[test]
fn task_state_and_history_affect_digest() {
    let decision = Decision {
        agent: AgentId(1),
        policy_epoch: PolicyEpoch(1),
        policy: "round-robin".to_owned(),
        fallback: false,
        candidates: 2,
        reading: LoadSample::default(),
        token: Token(1),
        at: Time(1),
        ended: None,
    };
    let lease = TaskLease {
        agent: AgentId(1),
        incarnation: Incarnation(1),
        token: Token(1),
        policy_epoch: PolicyEpoch(1),
        term_ms: 5,
        attester: None,
    };
    let witness = Attester { node: N1, key: Digest::default() };
    let signed = Attestation {
        witness,
        agent: AgentId(1),
        token: Token(1),
        spec: Digest::default(),
        result: Digest::default(),
        signature: [Digest::default(); 2],
    };
    let spec = SpecCache::default().compact(TaskSpec::default(), None);
    let task = Task::new(TaskId::new(0, 1), Time(1), spec, Digest::default());
    let completed =
        |token, result: &str| Phase::Completed { at: Time(7), token, result: text(result) };
    assert_distinct::<Task>(
        &task,
        &[
            &|task| task.id = TaskId::new(0, 2),
            &|task| task.body = Digest::of(b"x"),
            &|task| task.spec.identity = Identity::Nonce((1, 1, 1)),
            &|task| task.spec.identity = Identity::Nonce((1, 1, 2)),
            &|task| task.created = Time(2),
            &|task| task.progress_mut().stage = Phase::Retrying { at: Time(7) },
            &|task| task.progress_mut().stage = Phase::Retrying { at: Time(8) },
            &|task| task.progress_mut().stage = Phase::Leased(lease.clone()),
            &|task| {
                task.progress_mut().stage =
                    Phase::Leased(TaskLease { token: Token(2), ..lease.clone() })
            },
            &|task| task.progress_mut().stage = completed(Token(1), "x"),
            &|task| task.progress_mut().stage = completed(Token(1), "y"),
            &|task| task.progress_mut().stage = completed(Token(2), "x"),
            &|task| task.progress_mut().stage = Phase::DeadLetter { at: Time(7) },
            &|task| task.progress_mut().stage = Phase::Cancelled { at: Time(7) },
            &|task| task.progress_mut().attempts = 1,
            &|task| task.progress_mut().failures = 1,
            &|task| task.progress_mut().lost = 1,
            &|task| task.progress_mut().failed = Some(Token(0)),
            &|task| task.progress_mut().error = Some("x".to_owned()),
            &|task| task.progress_mut().decisions = vec![decision.clone()],
            &|task| {
                task.progress_mut().decisions =
                    vec![Decision { fallback: true, ..decision.clone() }]
            },
            &|task| {
                task.progress_mut().decisions =
                    vec![Decision { ended: Some("x".to_owned()), ..decision.clone() }]
            },
            &|task| task.progress_mut().decisions = vec![decision.clone(); 2],
            &|task| {
                task.progress_mut().stage =
                    Phase::Leased(TaskLease { attester: Some(Box::new(witness)), ..lease.clone() });
            },
            &|task| task.progress_mut().attestations = vec![signed],
            &|task| {
                task.progress_mut().attestations =
                    vec![Attestation { result: Digest::of(b"x"), ..signed }]
            },
            &|task| task.progress_mut().attestations = vec![signed; 2],
            &|task| task.progress_mut().blobs = vec![Digest::of(b"x")],
            &|task| task.progress_mut().node_failures = vec![NodeFailures { node: N1, times: 1 }],
            &|task| task.progress_mut().node_failures = vec![NodeFailures { node: N1, times: 2 }],
            &|task| task.recovery = Some(Box::default()),
            &|task| task.recovery.get_or_insert_default().suspected = true,
            &|task| task.recovery.get_or_insert_default().has_delay = Some(false),
            &|task| task.recovery.get_or_insert_default().has_delay = Some(true),
        ],
    );
}

#[test]
fn agent_spec_affects_digest() {
    assert_distinct::<AgentSpec>(
        &agent("a", N1, Incarnation(1), &["x"]),
        &[
            &|spec| spec.node = NodeId(2),
            &|spec| spec.capabilities = ["y".to_owned()].into_iter().collect(),
            &|spec| spec.capabilities = ["x".to_owned(), "y".to_owned()].into_iter().collect(),
            &|spec| spec.slots += 1,
            &|spec| spec.hosted = false,
        ],
    );
}

/// The member list is replaced as a whole, so this test compares the system's set hashes.
#[test]
fn members_and_reservations_affect_digest() {
    let seeded = |ids: &[u64]| {
        let mut world = World::new();
        let members = ids.iter().copied().map(member).collect();
        world.apply(SystemCommand::SeedMembers(members));
        world
    };
    let with_reservation = |group: u32, voters: &[u64]| {
        let mut world = seeded(&[1, 2, 3]);
        let voters = voters.iter().copied().map(NodeId).collect();
        let reservation = Reservation { group: GroupId(group), voters };
        world.apply(SystemCommand::ReserveVoters(reservation));
        world.ledger.system.sum()
    };
    let without = |id: u64| {
        let mut world = seeded(&[1, 2, 3]);
        world.apply(SystemCommand::RemoveMember(NodeId(id)));
        world.ledger.system.sum()
    };
    let after_reset = |max_node_id: u64| {
        let world = seeded(&[1, 2]);
        let last = world.ledger.index();
        let members = vec![member(1), member(2)];
        let reset = GenerationReset {
            members,
            max_node_id: NodeId(max_node_id),
            reason: "x".to_owned(),
            feature_level: FEATURE_LEVEL_SUPPORTED,
        };
        world.ledger.reset_generation(last, &reset).system.sum()
    };
    let sums = [
        World::new().ledger.system.sum(),
        seeded(&[1, 2]).ledger.system.sum(),
        seeded(&[1, 2, 3]).ledger.system.sum(),
        without(2),
        without(3),
        with_reservation(0, &[1]),
        with_reservation(0, &[1, 2]),
        with_reservation(1, &[1]),
        after_reset(2),
        after_reset(9),
    ];
    let digests: BTreeSet<Digest> = sums.iter().map(|sum| sum.digest()).collect();
    assert_eq!(digests.len(), sums.len());
}

#[test]
fn plugin_registry_and_audit_log_affect_digest() {
    let [acme, bolt] = [1, 2].map(|byte| PublisherKey::new([byte; 32]));
    let [first, second] = [1, 2].map(|patch| Version([1, 0, patch]));
    let publisher = |key, name: &str, grants: &[&str]| {
        let grants = grants.iter().map(|grant| (*grant).to_owned()).collect();
        Item::Publisher(Publisher { key, name: name.to_owned(), grants }.into())
    };
    let release = |version, content: &[u8]| {
        let (name, digest) = ("fewest".to_owned(), Digest::of(content));
        Item::Release(Release { name, version, publisher: acme, digest, size: 9 }.into())
    };
    let newest = |publisher, version| {
        Item::Newest(PluginOrigin { publisher, name: "fewest".to_owned(), version }.into())
    };
    let audit = |subject: &str, denied: Option<&str>| {
        let (act, subject) = ("apply policy".to_owned(), subject.to_owned());
        let denied = denied.map(str::to_owned);
        Item::Audit(AuditEntry { index: Index(7), at: Time(8), act, subject, denied }.into())
    };
    let items = [
        publisher(acme, "acme", &[]),
        publisher(bolt, "acme", &[]),
        publisher(acme, "bolt", &[]),
        publisher(acme, "acme", &["log"]),
        publisher(acme, "acme", &["blobs"]),
        release(first, b"a"),
        release(second, b"a"),
        release(first, b"b"),
        newest(acme, first),
        newest(acme, second),
        newest(bolt, first),
        audit("fewest", None),
        audit("another", None),
        audit("fewest", Some("it is older")),
    ];
    let digests: BTreeSet<Digest> = items.iter().map(|item| digest_of("item", item)).collect();
    assert_eq!(digests.len(), items.len());
}

#[test]
fn rollout_history_affects_digest() {
    let policy = Policy {
        slot: "balancer".to_owned(),
        name: "fewest".to_owned(),
        digest: Digest::of(b"a"),
        world: "balancer".to_owned(),
        config: bytes::Bytes::new(),
        epoch: PolicyEpoch(3),
        index: Index(7),
        rules: Default::default(),
        standing: Default::default(),
    };
    let origin = PluginOrigin {
        publisher: PublisherKey::new([1; 32]),
        name: "fewest".to_owned(),
        version: Version([1, 0, 0]),
    };
    let plan = Plan::default();
    let (stage, since) = (0, Time(8));
    let rollout = Rollout { policy: policy.clone(), plan, stage, since, origin: None };
    let step = |turn| Step {
        index: Index(7),
        at: Time(8),
        turn,
        name: "fewest".to_owned(),
        digest: Digest::of(b"a"),
        epoch: PolicyEpoch(3),
        note: String::new(),
    };
    let trial = Stage { share_ppm: 5, span_ms: 6 };
    let with_rollout = |change: fn(&mut Rollout)| {
        move |history: &mut SlotHistory| history.rollout.iter_mut().for_each(change)
    };
    assert_distinct::<SlotHistory>(
        &SlotHistory {
            slot: "balancer".to_owned(),
            rollout: Some(rollout),
            ..SlotHistory::default()
        },
        &[
            &|history| history.last_epoch = PolicyEpoch(3),
            &|history| history.before = Some(policy.clone()),
            &|history| history.rollout = None,
            &with_rollout(|rollout| rollout.policy.epoch = PolicyEpoch(4)),
            &with_rollout(|rollout| rollout.policy.standing = crate::Standing::Unsigned),
            &with_rollout(|rollout| rollout.policy.standing = crate::Standing::Withdrawn),
            &with_rollout(|rollout| rollout.plan.soak_ms += 1),
            &with_rollout(|rollout| rollout.plan.limits.traps = None),
            &with_rollout(|rollout| rollout.stage = 1),
            &with_rollout(|rollout| rollout.since = Time(9)),
            &|history| history.rollout.iter_mut().for_each(|on| on.plan.stages = vec![trial]),
            &|history| history.rollout.iter_mut().for_each(|on| on.origin = Some(origin.clone())),
            &|history| history.steps = vec![step(RolloutEvent::OnTrial)],
            &|history| history.steps = vec![step(RolloutEvent::Activated)],
            &|history| history.steps = vec![step(RolloutEvent::Kept)],
            &|history| history.steps = vec![step(RolloutEvent::RolledBack)],
            &|history| history.steps = vec![step(RolloutEvent::Withdrawn)],
        ],
    );
}
