//! Tests of the failure handler: versions, state, statistics and reports. The effect of each action
//! on a call is tested in `calls/tests/retries.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_policy::Fault;
use quorate_policy::failure::{Ejection, FailurePolicy, Peer, Successes};
use quorate_types::rollout::WHOLE_PPM;

use super::*;
use crate::policy_loader::{GuardedFailure, GuardedPolicy, NativeSource};
use crate::versions::SecondaryVersion;

const NOW: Time = Time::from_millis(1_000);
const POOL: [Member; 4] = [
    (AgentId(1), NodeId(1)),
    (AgentId(2), NodeId(1)),
    (AgentId(3), NodeId(2)),
    (AgentId(4), NodeId(3)),
];

fn version(name: &str, epoch: u64, config: &str) -> PolicyRef {
    let (name, epoch) = (name.to_owned(), PolicyEpoch(epoch));
    PolicyRef { name, epoch, config: config.into(), ..PolicyRef::default() }
}

/// Creates a handler with the default policy.
pub(crate) fn handler() -> FailureControl {
    FailureControl::new(version("standard", 0, ""), 7, &NativeSource)
}

/// A policy with fixed answers, and its own source.
#[derive(Clone, Default)]
pub(crate) struct Scripted {
    plan: Vec<Action>,
    suspicion: u32,
    traps: bool,
    batches: Arc<AtomicU32>,
}

impl Scripted {
    pub(crate) fn planning(plan: &[Action]) -> Self {
        Self { plan: plan.to_vec(), ..Self::default() }
    }

    pub(crate) fn handler(&self) -> FailureControl {
        FailureControl::new(version("scripted", 1, ""), 7, self)
    }
}

impl FailurePolicy for Scripted {
    fn assess(&mut self, peers: &[HeartbeatStats]) -> Result<Vec<u32>, Fault> {
        Ok(vec![self.suspicion; peers.len()])
    }

    fn plan(&mut self, _failure: &Failure) -> Result<Vec<Action>, Fault> {
        Ok(self.plan.clone())
    }

    fn succeeded(&mut self, _now_ms: u64, _batch: &[Successes]) -> Result<(), Fault> {
        self.batches.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Err(Fault::Unavailable(0))
    }
}

impl GuardedFailure for Scripted {
    fn policy(&mut self) -> &mut dyn FailurePolicy {
        self
    }

    fn fell_back(&self) -> bool {
        self.traps
    }

    fn failed(&self) -> bool {
        self.traps
    }
}

impl PolicySource for Scripted {
    fn open(&self, of: &PolicyRef, seed: u64, saved: Option<&Snapshot>) -> Box<dyn GuardedPolicy> {
        NativeSource.open(of, seed, saved)
    }

    fn open_failure(&self, _: &PolicyRef, _: u64, _: Option<&Snapshot>) -> Box<dyn GuardedFailure> {
        Box::new(self.clone())
    }

    fn ready(&self, _digest: &quorate_types::Digest) -> bool {
        true
    }
}

fn fail(handler: &mut FailureControl, call: u64, (agent, node): Member) -> Planned {
    let failed = FailedAttempt {
        subject: Subject::Call(CallId(call)),
        agent,
        node,
        cause: Cause::Error,
        started_at: NOW,
        attempt: 1,
        attempts_max: 10,
        left: None,
        repeatable: true,
        probe: false,
        pool: &|| POOL.to_vec(),
    };
    handler.plan(NOW, &failed)
}

pub(crate) fn events(handler: &mut FailureControl) -> Vec<FailureEvent> {
    std::iter::from_fn(|| handler.poll_event()).collect()
}

fn faults(handler: &mut FailureControl) -> Vec<String> {
    let reason = |event| {
        if let FailureEvent::PolicyFault { reason, .. } = event { Some(reason) } else { None }
    };
    events(handler).into_iter().filter_map(reason).collect()
}

#[test]
fn successes_reach_the_policy_in_batches() {
    let policy = Scripted::planning(&[Action::GiveUp]);
    let (mut handler, batches) = (policy.handler(), || policy.batches.load(Ordering::Relaxed));
    for _call in 0..1_000 {
        handler.succeeded(NOW, AgentId(1), false);
        handler.tick(NOW);
    }
    assert_eq!(batches(), 0);
    let due = handler.poll_timeout().expect("a batch is pending");
    handler.tick(due);
    assert_eq!((batches(), handler.poll_timeout()), (1, None));
    handler.succeeded(NOW, AgentId(1), false);
    fail(&mut handler, 1, POOL[0]);
    assert_eq!(batches(), 2, "a plan sees all earlier successes");
}

#[test]
fn window_and_breakers_survive_a_swap() {
    let mut handler = handler();
    for call in 0..9 {
        fail(&mut handler, call, POOL[0]);
    }
    assert!(!handler.restricts());
    handler.set_versions(NOW, &version("standard", 1, "{}").into(), &NativeSource);
    assert_eq!(fail(&mut handler, 9, POOL[0]).epoch, PolicyEpoch(1));
    assert_eq!(handler.excluded(NOW, &POOL), [AgentId(1)].into(), "the tenth failure opens it");
    handler.set_versions(NOW, &version("fixed-retry", 2, "").into(), &NativeSource);
    assert!(handler.is_ejected(NOW, AgentId(1), NodeId(1)));
    handler.revoke(|epoch| epoch == PolicyEpoch(1));
    assert!(!handler.restricts(), "a rollback ends the version's ejections");
}

#[test]
fn shadow_is_compared_and_canary_decides_its_share() {
    let mut handler = handler();
    for (share, decided) in [(0, 0..=0), (WHOLE_PPM / 2, 30..=70)] {
        let policy = version("fixed-retry", 2, r#"{"pause-ms": 7}"#);
        let secondary = Some(SecondaryVersion { policy, share: 0..share });
        let versions = Versions { active: version("fixed-retry", 1, ""), secondary };
        handler.set_versions(NOW, &versions, &NativeSource);
        let epochs = (0..100).map(|call| fail(&mut handler, call, POOL[0]).epoch);
        let by_new = epochs.filter(|epoch| *epoch == PolicyEpoch(2)).count();
        assert!(decided.contains(&by_new), "{by_new}");
    }
    let stats = &handler.version_stats().all()[&PolicyEpoch(2)];
    assert_eq!((stats.choices, stats.differed, stats.traps), (200, 200, 0));
    let first = handler.decisions(NOW, 200).remove(0);
    assert!(first.decided.actions.contains("100 ms"), "{first:?}");
    assert!(first.shadow.is_some_and(|shadow| shadow.actions.contains(" 7 ms")));
}

#[test]
fn ejecting_everything_leaves_half_of_the_pool_and_is_reported() {
    let everything = [Action::Eject(Ejection::timed(u32::MAX)), Action::Isolate(u32::MAX)];
    let mut handler = Scripted::planning(&everything).handler();
    for member in POOL.into_iter().rev() {
        fail(&mut handler, 1, member);
    }
    assert_eq!(handler.excluded(NOW, &POOL), [AgentId(3), AgentId(4)].into());
    assert!(handler.excluded(NOW, &POOL[3..]).is_empty(), "the last agent of a pool stays");
    let counts = handler.counts();
    assert_eq!((counts.breakers_open, counts.nodes_isolated, counts.overruled), (2, 1, 3));
    assert_eq!(faults(&mut handler).len(), 1, "reports are rate-limited");
    assert!(handler.decisions(NOW, 1)[0].overruled.is_some());
}

#[test]
fn default_policy_is_not_at_fault_when_every_agent_fails() {
    let mut handler = handler();
    for member in POOL {
        (0..10).for_each(|call| _ = fail(&mut handler, call, member));
    }
    assert_eq!(handler.counts().breakers_open, 2);
    assert!(handler.decisions(NOW, 1)[0].overruled.is_some(), "the record shows the refusal");
    assert_eq!((faults(&mut handler), handler.counts().overruled), (Vec::new(), 0));
}

#[test]
fn breaker_of_a_departed_agent_closes_instead_of_probing() {
    let mut handler = handler();
    (0..10).for_each(|call| _ = fail(&mut handler, call, POOL[0]));
    handler.retain_agents(NOW, |_agent| false);
    assert!(handler.restricts(), "the agent may return while its breaker is open");
    handler.retain_agents(NOW + Duration::from_secs(30), |_agent| false);
    assert!(!handler.restricts());
}

#[test]
fn extreme_suspicion_is_bounded_and_reported() {
    let peer =
        |silent_ms| HeartbeatStats { peer: Peer::Node, silent_ms, mean_ms: 100, deviation_ms: 0 };
    for (suspicion, silences, expected) in [
        (WHOLE_PPM, [150, 200], [Verdict::Suspect, Verdict::Down]),
        (0, [29_999, 30_000], [Verdict::Up, Verdict::Down]),
    ] {
        let mut handler = Scripted { suspicion, ..Scripted::default() }.handler();
        assert_eq!(handler.assess(NOW, &silences.map(peer)), expected);
        assert_eq!(faults(&mut handler).len(), 1);
    }
}

#[test]
fn traps_count_against_the_version_and_are_reported() {
    let mut handler = Scripted { traps: true, ..Scripted::planning(&[Action::Requeue]) }.handler();
    assert!((0..3).all(|call| fail(&mut handler, call, POOL[0]).fallback));
    let stats = &handler.version_stats().all()[&PolicyEpoch(1)];
    assert_eq!((stats.choices, stats.traps, handler.counts().faults), (0, 3, 3));
    assert!(matches!(&faults(&mut handler)[..], [reason] if reason.contains("native fallback")));
}
