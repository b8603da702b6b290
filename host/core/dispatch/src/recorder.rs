//! A bounded sample of a node's routing decisions, for explaining them and for replaying them
//! against another policy.
//!
//! The sample covers ten minutes at any call rate: when it is full, it keeps every second decision,
//! then every fourth, and so on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_policy::Outcome;
use quorate_types::member::Labels;
use quorate_types::replay::{
    AttemptOutcome, DetailedDecision, EndpointSnapshot, FinishedAttempt, RecordedDecision,
    RecordedEndpoint, WorkKind,
};
use quorate_types::routing::WorkInputs;
use quorate_types::{AgentId, PolicyEpoch, Requirements, Time};

use crate::endpoints::Candidate;
use crate::pool::{Choice, Pool};
use crate::scopes::{PerScope, Scopes};
use crate::work::WorkItem;

const WINDOW: Duration = Duration::from_secs(600);
const RECORDS_MAX: usize = 2048;
/// Limit of table entries across all records: 14 MiB at 72 bytes each.
const ROWS_MAX: usize = 200_000;
/// A scope's sample is smaller by this factor, because a cluster can have many.
const SCOPE_DIVISOR: usize = 8;

#[derive(Debug)]
struct Record {
    at: Time,
    wanted: Arc<Requirements>,
    /// The table at the time of the decision.
    endpoints: Vec<(EndpointSnapshot, RecordedEndpoint)>,
    inputs: WorkInputs,
    entry_labels: Labels,
    attributes: Labels,
    epoch: PolicyEpoch,
    chosen: AgentId,
    ended: Option<FinishedAttempt>,
    status: Option<u16>,
}

/// A sample of recent decisions.
#[derive(Debug, Default)]
pub struct Recorder {
    /// Whether the decisions are for calls or tasks.
    work: WorkKind,
    /// Keyed by decision number.
    records: BTreeMap<u64, Record>,
    rows: usize,
    decisions: u64,
    /// One in 2^`thinned` decisions is sampled.
    thinned: u32,
    off: bool,
    is_scoped: bool,
}

impl PerScope<Recorder> {
    /// Gives each scope a sample of its own, which the traffic of other scopes does not thin.
    pub fn set_scopes(&mut self, scopes: &Scopes) {
        let Recorder { work, off, .. } = self.cluster;
        let new = || Recorder { work, off, is_scoped: true, ..Recorder::default() };
        self.sync(scopes, |_scope, recorder| recorder.unwrap_or_else(new)).for_each(drop);
    }
}

impl Recorder {
    /// Creates a recorder for one kind of work.
    pub fn of(work: WorkKind) -> Self {
        Self { work, ..Self::default() }
    }

    /// Drops all records. The numbering goes on, because running attempts hold earlier numbers.
    pub fn clear(&mut self) {
        self.records.clear();
        self.rows = 0;
        self.thinned = 0;
    }

    /// Drops all records and stops recording.
    pub fn disable(&mut self) {
        *self = Self { off: true, ..Self::of(self.work) };
    }

    /// Records a decision. Returns its number if it was sampled.
    pub fn decided(
        &mut self,
        wanted: &Arc<Requirements>,
        pool: &Pool,
        choice: &Choice,
        work: &WorkItem<'_>,
    ) -> Option<u64> {
        let at = work.now;
        let number = self.decisions;
        self.decisions += 1;
        if self.age(at) > 3 * WINDOW {
            // The call rate has dropped, so sample more densely.
            self.forget_oldest();
            self.thinned = self.thinned.saturating_sub(1);
        }
        if self.off || !self.is_sampled(number) {
            return None;
        }

        let record = Record::new(wanted, pool, choice, work);
        self.rows += record.rows();
        self.records.insert(number, record);

        let divisor = if self.is_scoped { SCOPE_DIVISOR } else { 1 };
        while self.records.len() > RECORDS_MAX / divisor || self.rows > ROWS_MAX / divisor {
            self.evict(at);
        }
        Some(number)
    }

    /// Records the outcome, latency and HTTP status of a decision, if it is in the sample.
    pub fn ended(
        &mut self,
        number: Option<u64>,
        took_us: u64,
        outcome: Outcome,
        status: Option<u16>,
    ) {
        let record = number.and_then(|number| self.records.get_mut(&number));
        let Some(record) = record else { return };
        let how = match outcome {
            Outcome::Ok => AttemptOutcome::Ok,
            Outcome::Error => AttemptOutcome::Error,
            Outcome::Timeout => AttemptOutcome::Timeout,
            Outcome::Refused => AttemptOutcome::Refused,
            Outcome::Unused => AttemptOutcome::Unused,
        };
        record.ended = Some(FinishedAttempt { took_us, how });
        record.status = status;
    }

    fn is_sampled(&self, number: u64) -> bool {
        number.trailing_zeros() >= self.thinned
    }

    fn age(&self, now: Time) -> Duration {
        let oldest = self.records.first_key_value();
        oldest.map_or(Duration::ZERO, |(_number, record)| now.since(record.at))
    }

    fn forget_oldest(&mut self) {
        if let Some((_number, record)) = self.records.pop_first() {
            self.rows -= record.rows();
        }
    }

    fn evict(&mut self, now: Time) {
        if self.age(now) > WINDOW || self.records.len() == 1 {
            return self.forget_oldest();
        }
        self.thinned += 1;
        let thinned = self.thinned;
        self.records.retain(|number, _record| number.trailing_zeros() >= thinned);
        self.rows = self.records.values().map(Record::rows).sum();
    }

    /// Returns up to `most` of the newest decisions, oldest first.
    pub fn newest(&self, now: Time, most: usize) -> Vec<DetailedDecision> {
        let passed = self.records.len().saturating_sub(most);
        let newest = self.records.values().skip(passed);
        newest.map(|record| record.to_recorded(self.work, now)).collect()
    }
}

impl Record {
    fn new(wanted: &Arc<Requirements>, pool: &Pool, choice: &Choice, work: &WorkItem<'_>) -> Self {
        let chosen = choice.candidate.agent;
        let table = pool.table();
        let endpoints = table.rows().map(|(candidate, in_flight)| {
            let Candidate { agent, capacity, mut reading, .. } = *candidate;
            // The count already includes this choice, which the policy did not see.
            let in_flight = in_flight - i64::from(agent == chosen);
            // The sample may count calls of this node that have ended since.
            if let Some(others) = table.of_other_nodes(agent) {
                reading.in_flight = u32::try_from(in_flight + others).unwrap_or(u32::MAX);
            }

            let load = EndpointSnapshot { agent, capacity, in_flight, reading };
            let details = candidate.details.clone();
            let local = table.is_local(candidate);
            (load, RecordedEndpoint { details, weight: candidate.weight, local })
        });

        // Headers can be private and hashes take time, so only those that a policy reads are kept.
        let hashing = pool.inputs().max_by_key(|inputs| inputs.prefix_blocks);
        let mut inputs = work.shown(hashing.map(Arc::as_ref)).inputs;
        inputs.headers = pool.inputs().flat_map(|it| it.select_headers(work.headers())).collect();
        inputs.labels =
            work.all_labels().map(|(name, value)| (name.into(), value.into())).collect();

        Self {
            at: work.now,
            wanted: Arc::clone(wanted),
            endpoints: endpoints.collect(),
            inputs,
            entry_labels: table.home_labels().clone(),
            attributes: pool.inputs().flat_map(|it| work.recorded_attributes(it)).collect(),
            epoch: choice.epoch,
            chosen,
            ended: None,
            status: None,
        }
    }

    /// The record's size, in table entries.
    fn rows(&self) -> usize {
        let texts = self.inputs.labels.iter().chain(&self.inputs.headers).chain(&self.entry_labels);
        let texts = texts.chain(&self.attributes);
        let text_bytes: usize = texts.map(|(name, value)| name.len() + value.len() + 48).sum();
        self.endpoints.len() + (text_bytes + 8 * self.inputs.prefix.len()) / 72
    }

    fn to_recorded(&self, work: WorkKind, now: Time) -> DetailedDecision {
        let mut endpoints = self.endpoints.clone();
        endpoints.sort_unstable_by_key(|(seen, _details)| seen.agent);
        let (endpoints, details) = endpoints.into_iter().unzip();

        let mut detailed = DetailedDecision::from(RecordedDecision {
            ago_ms: u64::try_from(now.since(self.at).as_millis()).unwrap_or(u64::MAX),
            work,
            pool: self.wanted.to_string(),
            epoch: self.epoch,
            chosen: self.chosen,
            endpoints,
            ended: self.ended,
        });
        detailed.inputs.clone_from(&self.inputs);
        detailed.details = details;
        detailed.entry_labels.clone_from(&self.entry_labels);
        detailed.attributes.clone_from(&self.attributes);
        detailed.status = self.status;
        detailed
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{LoadSample, NodeId};

    use super::*;
    use crate::policy_loader::{NativeSource, PolicyRef, PolicySource as _};

    fn work_at(now: Time) -> WorkItem<'static> {
        WorkItem { now, ..WorkItem::default() }
    }

    fn pool() -> Pool {
        let versions = PolicyRef { name: "round-robin".to_owned(), ..PolicyRef::default() }.into();
        let mut pool = Pool::new(&versions, 1, |policy, prior| NativeSource.open(policy, 1, prior));
        pool.set((1..=3).map(Candidate::plain).collect());
        pool
    }

    #[test]
    fn record_holds_inputs_from_before_decision() {
        let (mut pool, mut recorder) = (pool(), Recorder::default());
        let wanted =
            Arc::new(Requirements { namespace: "n".to_owned(), ..Requirements::default() });
        let first = pool.choose(None, 0).expect("non-empty pool");
        let number = recorder.decided(&wanted, &pool, &first, &work_at(Time(0)));
        recorder.ended(number, 70, Outcome::Ok, Some(204));
        assert_eq!(recorder.newest(Time(0), 1)[0].status, Some(204));
        let second = pool.choose(None, 0).expect("non-empty pool");
        recorder.decided(&wanted, &pool, &second, &work_at(Time(2_000_000)));
        let recorded = recorder.newest(Time(3_000_000), 9);
        let recorded: Vec<_> = recorded.into_iter().map(|it| it.decision).collect();
        let in_flight = |at: usize| recorded[at].endpoints.iter().map(|seen| seen.in_flight);
        assert_eq!(in_flight(0).collect::<Vec<_>>(), [0, 0, 0]);
        assert_eq!(in_flight(1).collect::<Vec<_>>(), [1, 0, 0]);
        let decisions = (recorded[0].chosen, recorded[1].chosen, recorded[1].ago_ms);
        assert_eq!(decisions, (AgentId(1), AgentId(2), 1000));
        let finished = FinishedAttempt { took_us: 70, how: AttemptOutcome::Ok };
        assert_eq!(recorded[0].ended, Some(finished));
        assert_eq!(recorder.newest(Time(3_000_000), 1)[0].decision.chosen, AgentId(2));
        recorder.disable();
        assert_eq!(recorder.decided(&wanted, &pool, &second, &work_at(Time(4_000_000))), None);
    }

    #[test]
    fn record_leaves_out_a_sampled_call_that_has_ended() {
        let (mut pool, mut recorder) = (pool(), Recorder::default());
        pool.set_home(Some(NodeId(9)), &Labels::new());

        // The sample has this node's call, and two of other nodes.
        let first = pool.choose(None, 0).expect("non-empty pool");
        pool.set_reading(AgentId(1), LoadSample { in_flight: 3, ..LoadSample::default() });
        pool.close(first.decided, 70, Outcome::Ok);

        let second = pool.choose(None, 0).expect("non-empty pool");
        recorder.decided(&Arc::default(), &pool, &second, &work_at(Time(0)));
        let recorded = recorder.newest(Time(0), 1).remove(0).decision;
        let totals = recorded.endpoints.iter().map(|seen| seen.reading.in_flight);
        assert_eq!(totals.collect::<Vec<_>>(), [2, 0, 0]);
    }

    #[test]
    fn sample_is_bounded_and_covers_ten_minutes() {
        let (mut pool, mut recorder) = (pool(), Recorder::default());
        let wanted =
            Arc::new(Requirements { namespace: "n".to_owned(), ..Requirements::default() });
        let choice = pool.choose(None, 0).expect("non-empty pool");
        // A hundred decisions a second for twenty minutes, then one per ten seconds for two hours.
        let busy = (0..120_000).map(|nth| Time(nth * 10_000));
        let calm = (0..720).map(|nth| Time(1_200_000_000 + nth * 10_000_000));
        for at in busy.chain(calm) {
            recorder.decided(&wanted, &pool, &choice, &work_at(at));
            let reached = recorder.age(at);
            assert!(recorder.records.len() <= RECORDS_MAX);
            assert!(at <= Time(600_000_000) || reached >= WINDOW, "{reached:?} at {at:?}");
        }
        assert_eq!(recorder.thinned, 0, "low rates are not sampled");
        assert_eq!(recorder.rows, 3 * recorder.records.len());
    }
}
