//! Replays recorded decisions against another policy, to estimate its choices and their latency.
//!
//! The policy sees the recorded inputs in their original order. If it makes the recorded choice, it
//! observes the recorded outcome; otherwise the outcome is unknown and it learns nothing. The
//! latency of a different choice is estimated as that endpoint's mean for the same kind of work.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorate_policy::{Balancer, Fault, Feature, Observation, Outcome, Slot};
use quorate_types::AgentId;
use quorate_types::replay::{AttemptOutcome, EndpointSnapshot, RecordedDecision, WorkKind};
use serde::Serialize;

use crate::caller::value;
use crate::comparison::ComparedPolicy;

/// An error that ended a replay.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The policy could not be instantiated.
    #[error("the policy failed to open: {0}")]
    Open(String),
    /// The policy returned an error.
    #[error("the policy failed at decision {number}: {fault}")]
    Answer {
        /// The decision's number, from 1 and across all nodes.
        number: u64,
        /// The policy's error.
        fault: Fault,
    },
}

/// The result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Replay {
    /// Number of replayed decisions.
    pub decisions: u64,
    /// Number of decisions in which the policy chose another endpoint.
    pub changed: u64,
    /// Mean latency of successes, by kind of work.
    pub took: BTreeMap<WorkKind, Took>,
    /// Each endpoint's number of picks: as recorded, and in the replay.
    pub shares: BTreeMap<AgentId, [u64; 2]>,
}

/// Mean latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Took {
    /// The recorded mean.
    pub was_us: u64,
    /// The estimated mean under the replayed policy.
    pub expected_us: u64,
}

/// The kind of work and the pool that one policy instance serves.
type Kind<'a> = (WorkKind, &'a str);

fn kind(record: &RecordedDecision) -> Kind<'_> {
    (record.work, &record.pool)
}

struct PolicyInstance {
    policy: Box<dyn Balancer>,
    slots: BTreeMap<AgentId, Slot>,
    revision: u64,
}

impl PolicyInstance {
    fn pick(&mut self, record: &RecordedDecision) -> Result<AgentId, Fault> {
        for seen in &record.endpoints {
            let next = Slot::try_from(self.slots.len()).unwrap_or(Slot::MAX);
            self.slots.entry(seen.agent).or_insert(next);
        }
        let mut rows: Vec<(Slot, &EndpointSnapshot)> =
            record.endpoints.iter().map(|seen| (self.slots[&seen.agent], seen)).collect();
        rows.sort_unstable_by_key(|(slot, _seen)| *slot);
        let slots: Vec<Slot> = rows.iter().map(|(slot, _seen)| *slot).collect();
        let mut columns = Vec::new();
        for feature in self.policy.describe().features.clone() {
            columns.extend(rows.iter().map(|(_slot, seen)| shown(feature, seen)));
        }
        self.revision += 1;
        self.policy.replace(self.revision, &slots, &columns)?;
        let picked = self.policy.pick(self.revision, 1)?;
        let chosen = rows.iter().find(|(slot, _seen)| Some(*slot) == picked);
        let Some((slot, seen)) = chosen else {
            return Err(Fault::Internal("no slot of the pool was picked".to_owned()));
        };
        let ended = record.ended.filter(|_ended| seen.agent == record.chosen);
        let (latency_us, outcome) = match ended {
            Some(ended) => (ended.took_us, outcome(ended.how)),
            None => (0, Outcome::Unused),
        };
        self.policy.observe(&[Observation::new(*slot, latency_us, outcome)])?;
        Ok(seen.agent)
    }
}

fn shown(feature: Feature, seen: &EndpointSnapshot) -> i64 {
    value(feature, &seen.reading, seen.in_flight, seen.capacity.max(1))
}

const fn outcome(how: AttemptOutcome) -> Outcome {
    match how {
        AttemptOutcome::Ok => Outcome::Ok,
        AttemptOutcome::Error => Outcome::Error,
        AttemptOutcome::Timeout => Outcome::Timeout,
        AttemptOutcome::Refused => Outcome::Refused,
        AttemptOutcome::Unused => Outcome::Unused,
    }
}

impl ComparedPolicy {
    /// Replays each node's decisions against this policy, oldest first.
    ///
    /// # Errors
    /// The policy failed to open or to answer.
    pub fn replay(&self, nodes: &[Vec<RecordedDecision>]) -> Result<Replay, ReplayError> {
        let mut replay = Replay::default();
        let mut took: BTreeMap<WorkKind, [Mean; 2]> = BTreeMap::new();
        let mean_latencies = mean_latencies(nodes);
        for (node, decisions) in nodes.iter().enumerate() {
            let mut instances: BTreeMap<Kind<'_>, PolicyInstance> = BTreeMap::new();
            for record in decisions {
                let instance = match instances.entry(kind(record)) {
                    Entry::Occupied(instance) => instance.into_mut(),
                    Entry::Vacant(entry) => {
                        let policy = self.open(u64::try_from(node).unwrap_or(0) + 1);
                        let policy = policy.map_err(ReplayError::Open)?;
                        entry.insert(PolicyInstance { policy, slots: BTreeMap::new(), revision: 0 })
                    }
                };
                replay.decisions += 1;
                let number = replay.decisions;
                let failed = |fault| ReplayError::Answer { number, fault };
                let chosen = instance.pick(record).map_err(failed)?;
                replay.changed += u64::from(chosen != record.chosen);
                replay.shares.entry(record.chosen).or_default()[0] += 1;
                replay.shares.entry(chosen).or_default()[1] += 1;
                let Some(answered) = record.ended.filter(|ended| ended.how == AttemptOutcome::Ok)
                else {
                    continue;
                };
                let [was, expected] = took.entry(record.work).or_default();
                was.add(answered.took_us);
                match mean_latencies.get(&(kind(record), chosen)) {
                    Some(mean) if chosen != record.chosen => expected.add(mean.get()),
                    Some(_) | None => expected.add(answered.took_us),
                }
            }
        }
        let means =
            |[was, expected]: [Mean; 2]| Took { was_us: was.get(), expected_us: expected.get() };
        replay.took = took.into_iter().map(|(work, both)| (work, means(both))).collect();
        Ok(replay)
    }
}

#[derive(Clone, Copy, Default)]
struct Mean {
    sum: u64,
    count: u64,
}

impl Mean {
    fn add(&mut self, value: u64) {
        self.sum = self.sum.saturating_add(value);
        self.count += 1;
    }

    fn get(&self) -> u64 {
        self.sum / self.count.max(1)
    }
}

fn mean_latencies(nodes: &[Vec<RecordedDecision>]) -> BTreeMap<(Kind<'_>, AgentId), Mean> {
    let mut mean_latencies: BTreeMap<(Kind<'_>, AgentId), Mean> = BTreeMap::new();
    for record in nodes.iter().flatten() {
        if let Some(ended) = record.ended.filter(|ended| ended.how == AttemptOutcome::Ok) {
            mean_latencies.entry((kind(record), record.chosen)).or_default().add(ended.took_us);
        }
    }
    mean_latencies
}

#[cfg(test)]
mod tests {
    use quorate_types::replay::FinishedAttempt;
    use quorate_types::{LoadSample, PolicyEpoch};

    use super::*;

    /// Round-robin decisions over three endpoints. The third is ten times slower and overloaded.
    fn decisions() -> Vec<RecordedDecision> {
        let seen = |agent: u64| EndpointSnapshot {
            agent: AgentId(agent),
            capacity: 4,
            in_flight: if agent == 3 { 9 } else { 0 },
            reading: LoadSample::default(),
        };
        let record = |nth: u64| {
            let chosen = AgentId(nth % 3 + 1);
            let took_us = if chosen == AgentId(3) { 10_000 } else { 1_000 };
            RecordedDecision {
                ago_ms: 300 - nth,
                work: WorkKind::Call,
                pool: "[x]".to_owned(),
                epoch: PolicyEpoch(1),
                chosen,
                endpoints: vec![seen(1), seen(2), seen(3)],
                ended: Some(FinishedAttempt { took_us, how: AttemptOutcome::Ok }),
            }
        };
        (0..300).map(record).collect()
    }

    fn built_in(name: &str) -> ComparedPolicy {
        ComparedPolicy::built_in().find(|contender| contender.name() == name).expect("built in")
    }

    #[test]
    fn replaying_same_policy_changes_nothing() {
        let replay = built_in("round-robin").replay(&[decisions(), decisions()]).expect("replayed");
        assert_eq!((replay.decisions, replay.changed), (600, 0));
        assert_eq!(replay.took[&WorkKind::Call], Took { was_us: 4_000, expected_us: 4_000 });
    }

    #[test]
    fn avoiding_slow_endpoint_lowers_expected_latency() {
        let replay = built_in("least-used").replay(&[decisions()]).expect("replayed");
        assert_eq!(replay.shares[&AgentId(3)], [100, 0]);
        assert_eq!(replay.took[&WorkKind::Call], Took { was_us: 4_000, expected_us: 1_000 });
        assert!(replay.changed >= 100, "{replay:?}");
    }
}
