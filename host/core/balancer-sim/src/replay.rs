//! Replays recorded decisions against another policy, to estimate its choices and their latency.
//!
//! The policy sees the recorded inputs in their original order. If it makes the recorded choice, it
//! observes the recorded outcome; otherwise the outcome is unknown and it learns nothing. The
//! latency of a different choice is estimated as that endpoint's mean for the same kind of work.

mod unrecorded;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorate_policy::{Balancer, Fault, Inputs, Observation, Outcome, Slot, Work};
use quorate_types::AgentId;
use quorate_types::replay::{AttemptOutcome, DetailedDecision, RecordedDecision, WorkKind};
use quorate_types::routing::WorkInputs;
use serde::Serialize;

pub use self::unrecorded::{Input, Unrecorded};
use crate::comparison::ComparedPolicy;
use crate::table::{self, Row};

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
    /// Number of decisions in which the policy chose another endpoint, or none.
    pub changed: u64,
    /// Number of decisions in which the policy declined all endpoints.
    pub declined: u64,
    /// Mean latency of successes, by kind of work.
    pub took: BTreeMap<WorkKind, Took>,
    /// Each endpoint's number of picks: as recorded, and in the replay.
    pub shares: BTreeMap<AgentId, [u64; 2]>,
    /// The inputs that the policy reads, but that some decisions lack.
    pub unrecorded: Vec<Unrecorded>,
}

/// Mean latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Took {
    /// The recorded mean.
    pub was_us: u64,
    /// The estimated mean under the replayed policy, without the work that it declined.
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
    /// Returns the agent that the policy picks, or `None` if it declines.
    fn pick(&mut self, record: &DetailedDecision) -> Result<Option<AgentId>, Fault> {
        let (agents, rows): (Vec<AgentId>, Vec<Row>) = self.rows(record).into_iter().unzip();
        self.revision += 1;
        table::replace(self.policy.as_mut(), self.revision, &rows)?;
        self.policy.set_entry_labels(&record.entry_labels);

        // As on a node, a policy that reads no details gets a sequence number in place of a key.
        let key = record.inputs.key.unwrap_or(self.revision);
        let inputs = shown(&record.inputs, self.policy.inputs());
        let attributes = record.attributes.clone();
        let work = Work { kind: record.decision.work, inputs, attributes, skip: &[] };
        let picked = self.policy.choose(key, &work)?;
        let Some(index) = table::find(self.policy.as_ref(), &rows, picked)? else {
            return Ok(None);
        };

        let ended = record.decision.ended.filter(|_ended| agents[index] == record.decision.chosen);
        let (latency_us, outcome) = match ended {
            Some(ended) => (ended.took_us, outcome(ended.how)),
            None => (0, Outcome::Unused),
        };
        self.policy.observe(&[Observation::new(rows[index].slot, latency_us, outcome)])?;
        Ok(Some(agents[index]))
    }

    /// The candidates of a decision, ordered by slot. An agent keeps its slot.
    fn rows(&mut self, record: &DetailedDecision) -> Vec<(AgentId, Row)> {
        let mut rows = Vec::new();
        for (index, seen) in record.decision.endpoints.iter().enumerate() {
            let next = Slot::try_from(self.slots.len()).unwrap_or(Slot::MAX);
            let slot = *self.slots.entry(seen.agent).or_insert(next);

            // A record may lack the identities, and the agent's id is as distinct and stable.
            let mut row = Row::new(slot, &seen.agent.to_string(), seen.capacity);
            row.in_flight = seen.in_flight;
            row.reading = seen.reading;
            if let Some(recorded) = record.details.get(index) {
                row.weight = recorded.weight;
                row.local = recorded.local;
                row.details = recorded.details.clone();
            }
            rows.push((seen.agent, row));
        }

        rows.sort_unstable_by_key(|(_agent, row)| row.slot);
        rows
    }
}

/// Narrows the recorded inputs to those that a policy asks for, as a node does.
fn shown(recorded: &WorkInputs, wanted: Option<&Inputs>) -> WorkInputs {
    let mut inputs = recorded.clone();
    let Some(wanted) = wanted else { return inputs };
    inputs.labels.retain(|name, _value| wanted.labels.contains(name));
    inputs.headers.retain(|name, _value| wanted.headers.contains(name));

    // The hashes of blocks of another size are of no use.
    let blocks = if recorded.block_bytes == wanted.block_bytes { wanted.prefix_blocks } else { 0 };
    inputs.prefix.truncate(usize::try_from(blocks).unwrap_or(usize::MAX));
    inputs.block_bytes = wanted.block_bytes;
    inputs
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
    pub fn replay(&self, nodes: &[Vec<DetailedDecision>]) -> Result<Replay, ReplayError> {
        let mut replay = Replay::default();
        let mut took: BTreeMap<WorkKind, [Mean; 2]> = BTreeMap::new();
        let mut gaps = unrecorded::Tally::default();
        let mean_latencies = mean_latencies(nodes);

        for (node, decisions) in nodes.iter().enumerate() {
            let mut instances: BTreeMap<Kind<'_>, PolicyInstance> = BTreeMap::new();
            for detailed in decisions {
                let record = &detailed.decision;
                let instance = match instances.entry(kind(record)) {
                    Entry::Occupied(instance) => instance.into_mut(),
                    Entry::Vacant(entry) => {
                        let policy = self.open(u64::try_from(node).unwrap_or(0) + 1);
                        let policy = policy.map_err(ReplayError::Open)?;
                        entry.insert(PolicyInstance { policy, slots: BTreeMap::new(), revision: 0 })
                    }
                };
                gaps.add(instance.policy.as_ref(), detailed);

                replay.decisions += 1;
                let number = replay.decisions;
                let failed = |fault| ReplayError::Answer { number, fault };
                let chosen = instance.pick(detailed).map_err(failed)?;
                replay.changed += u64::from(chosen != Some(record.chosen));
                replay.shares.entry(record.chosen).or_default()[0] += 1;
                match chosen {
                    Some(agent) => replay.shares.entry(agent).or_default()[1] += 1,
                    None => replay.declined += 1,
                }

                let Some(answered) = record.ended.filter(|ended| ended.how == AttemptOutcome::Ok)
                else {
                    continue;
                };
                let [was, expected] = took.entry(record.work).or_default();
                was.add(answered.took_us);
                let Some(chosen) = chosen else { continue };
                match mean_latencies.get(&(kind(record), chosen)) {
                    Some(mean) if chosen != record.chosen => expected.add(mean.get()),
                    Some(_) | None => expected.add(answered.took_us),
                }
            }
        }

        replay.unrecorded = gaps.finish();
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

fn mean_latencies(nodes: &[Vec<DetailedDecision>]) -> BTreeMap<(Kind<'_>, AgentId), Mean> {
    let mut mean_latencies: BTreeMap<(Kind<'_>, AgentId), Mean> = BTreeMap::new();
    for record in nodes.iter().flatten().map(|detailed| &detailed.decision) {
        if let Some(ended) = record.ended.filter(|ended| ended.how == AttemptOutcome::Ok) {
            mean_latencies.entry((kind(record), record.chosen)).or_default().add(ended.took_us);
        }
    }
    mean_latencies
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_types::member::Labels;
    use quorate_types::replay::{EndpointSnapshot, FinishedAttempt, RecordedEndpoint};
    use quorate_types::routing::{EndpointDetails, EndpointIdentity, MetricReport};
    use quorate_types::{LoadSample, PolicyEpoch};

    use super::*;
    use crate::scripted::scripted;

    /// Round-robin decisions over three endpoints. The third is ten times slower and overloaded.
    fn decisions() -> Vec<DetailedDecision> {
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
        (0..300).map(record).map(DetailedDecision::from).collect()
    }

    #[test]
    fn replaying_same_policy_changes_nothing() {
        let replay = ComparedPolicy::native("round-robin")
            .replay(&[decisions(), decisions()])
            .expect("replayed");
        assert_eq!((replay.decisions, replay.changed), (600, 0));
        assert_eq!(replay.took[&WorkKind::Call], Took { was_us: 4_000, expected_us: 4_000 });
    }

    fn labels(name: &str, value: &str) -> Labels {
        [(name.to_owned(), value.to_owned())].into()
    }

    /// A decision for agent 1, among agents whose zone and queue are their number.
    fn detailed() -> DetailedDecision {
        let endpoint = |number: u32| {
            let mut identity = EndpointIdentity::new("default", &format!("gpu-{number}"));
            identity.labels = labels("zone", &number.to_string());
            let values = [("queue".to_owned(), f64::from(number).into())].into();
            let metrics = Some(Arc::new(MetricReport { values, ..MetricReport::default() }));
            let details = EndpointDetails { identity: Arc::new(identity), metrics };
            RecordedEndpoint { details, weight: u32::from(number == 2), local: false }
        };

        let mut record = decisions().swap_remove(0);
        record.details = (1..=3).map(endpoint).collect();
        record.entry_labels = labels("zone", "3");
        record.inputs = WorkInputs {
            key: Some(7),
            size: 100,
            labels: labels("tier", "gold"),
            prefix: vec![11, 12],
            block_bytes: 16,
            ..WorkInputs::default()
        };
        record
    }

    #[test]
    fn policy_gets_the_recorded_inputs_that_it_asks_for() {
        let wanted =
            Inputs { metrics: true, prefix_blocks: 1, block_bytes: 16, ..Inputs::default() };
        let same_zone = scripted(wanted, |pool, work| {
            assert_eq!((work.inputs.key, &work.inputs.prefix[..]), (Some(7), &[11][..]));
            assert_eq!(work.inputs.labels, Labels::new());
            let (slot, found) =
                pool.details.iter().find(|(_, it)| it.identity.labels == pool.entry_labels)?;
            assert_eq!(found.metrics.as_ref()?.values["queue"].get(), Some(3.0));
            Some(*slot)
        });

        let replay = same_zone.replay(&[vec![detailed()]]).expect("replayed");
        assert_eq!((replay.shares[&AgentId(3)], replay.unrecorded), ([0, 1], Vec::new()));
        let heaviest = scripted(Inputs::default(), |pool, _work| {
            (0..).zip(&pool.weights).max_by_key(|(_slot, weight)| **weight).map(|(slot, _)| slot)
        });
        let replay = heaviest.replay(&[vec![detailed()]]).expect("replayed");
        assert_eq!(replay.shares[&AgentId(2)], [0, 1]);
    }

    #[test]
    fn policy_without_details_gets_the_recorded_key() {
        let replay = ComparedPolicy::native("bounded-hash")
            .replay(&[vec![detailed(); 50]])
            .expect("replayed");
        assert!(replay.shares.values().any(|[_recorded, replayed]| *replayed == 50), "{replay:?}");
    }

    #[test]
    fn unrecorded_inputs_and_declined_work_are_counted() {
        let headers = vec!["x-seen".to_owned(), "x-user".to_owned()];
        let wanted = Inputs { headers, prefix_blocks: 4, block_bytes: 32, ..Inputs::default() };
        let by_prefix = scripted(wanted, |_pool, work| work.inputs.prefix.first().map(|_hash| 0));
        let mut short = detailed();
        short.inputs.size = 31;
        short.inputs.headers = labels("x-seen", "1");

        let replay = by_prefix.replay(&[vec![detailed(), short]]).expect("replayed");
        assert_eq!((replay.declined, replay.changed), (2, 2));
        let header =
            Unrecorded { input: Input::Header { name: "x-user".to_owned() }, decisions: 2 };
        let prefix = Unrecorded { input: Input::Prefix { block_bytes: 32 }, decisions: 1 };
        assert_eq!(replay.unrecorded, [header, prefix]);

        let replay =
            ComparedPolicy::native("bounded-hash").replay(&[decisions()]).expect("replayed");
        assert_eq!(replay.unrecorded, [Unrecorded { input: Input::AgentDetails, decisions: 300 }]);
    }

    #[test]
    fn avoiding_slow_endpoint_lowers_expected_latency() {
        let least_used = scripted(Inputs::default(), |pool, _work| {
            (0..).zip(&pool.totals).min_by_key(|(_slot, total)| **total).map(|(slot, _)| slot)
        });
        let replay = least_used.replay(&[decisions()]).expect("replayed");
        assert_eq!(replay.shares[&AgentId(3)], [100, 0]);
        assert_eq!(replay.took[&WorkKind::Call], Took { was_us: 4_000, expected_us: 1_000 });
        assert!(replay.changed >= 100, "{replay:?}");
    }
}
