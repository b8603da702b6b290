//! The open versions of the failure policy. During a rollout both versions see every input, so
//! either is ready to take over, and their answers can be compared.

use std::ops::Range;
use std::time::Duration;

use quorate_policy::failure::breakers::SuccessBatch;
use quorate_policy::failure::guard::{self, Decision, Verdict};
use quorate_policy::failure::{Action, CERTAIN_PPM, Failure, HeartbeatStats};
use quorate_policy::{Outcome, Snapshot};
use quorate_types::time::micros;
use quorate_types::{AgentId, PolicyEpoch, Time};

use super::{Events, FailureEvent};
use crate::policy_loader::{GuardedFailure, PolicyRef, PolicySource};
use crate::version_stats::StatsByVersion;
use crate::versions::{Versions, is_in_share};

/// Successes wait at most this long, which is short against any breaker's window.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// A version's faults are reported at most this often. The counters include all of them.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const FAULT: &str = "the component failed, and its native fallback answered";

/// The name and epoch of a version.
#[derive(Clone, Debug)]
pub(super) struct Author {
    pub(super) name: String,
    pub(super) epoch: PolicyEpoch,
}

/// One version's decision on a failed attempt.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) by: Author,
    pub(super) fallback: bool,
    pub(super) actions: Vec<Action>,
    pub(super) decision: Decision,
}

struct Instance {
    policy: PolicyRef,
    guarded: Box<dyn GuardedFailure>,
    successes: SuccessBatch,
    report_after: Time,
}

pub(super) struct Instances {
    /// The active version, then the secondary one.
    open: Vec<Instance>,
    /// The share of calls and tasks that the secondary version decides on.
    share: Range<u32>,
    seed: u64,
    flush_at: Option<Time>,
    pub(super) stats: StatsByVersion,
    pub(super) events: Events,
    pub(super) decisions: u64,
    pub(super) faults: u64,
    pub(super) overruled: u64,
}

impl Instances {
    pub(super) fn new(policy: PolicyRef, seed: u64, source: &dyn PolicySource) -> Self {
        let mut instances = Self {
            open: Vec::new(),
            share: 0..0,
            seed,
            flush_at: None,
            stats: StatsByVersion::default(),
            events: Events::new(),
            decisions: 0,
            faults: 0,
            overruled: 0,
        };
        instances.set_versions(Time::ZERO, &policy.into(), source);
        instances
    }

    pub(super) fn active(&self) -> &PolicyRef {
        &self.open[0].policy
    }

    pub(super) fn set_versions(&mut self, now: Time, all: &Versions, source: &dyn PolicySource) {
        let is_open = |policy: &PolicyRef| self.open.iter().any(|it| it.policy.is_same_as(policy));
        let saved = if all.all().all(is_open) { None } else { self.save(now) };
        let mut before = std::mem::take(&mut self.open);
        for policy in all.all() {
            let instance = match before.iter().position(|it| it.policy.is_same_as(policy)) {
                Some(index) => Instance { policy: policy.clone(), ..before.remove(index) },
                None => Instance {
                    policy: policy.clone(),
                    guarded: source.open_failure(policy, self.seed, saved.as_ref()),
                    successes: SuccessBatch::default(),
                    report_after: Time::ZERO,
                },
            };
            self.open.push(instance);
        }
        self.share = all.share();
        self.stats.retain(all);
        all.all().for_each(|policy| self.stats.track(policy.epoch));
    }

    pub(super) fn reopen(&mut self, now: Time, source: &dyn PolicySource) {
        let saved = self.save(now);
        let active = &mut self.open[0];
        active.guarded = source.open_failure(&active.policy, self.seed, saved.as_ref());
    }

    pub(super) fn save(&mut self, now: Time) -> Option<Snapshot> {
        self.flush(now);
        self.open.first_mut()?.guarded.policy().save().ok()
    }

    /// The index of the version that decides for `key`.
    fn decider(&self, key: u64) -> usize {
        usize::from(self.open.len() > 1 && is_in_share(key, &self.share))
    }

    /// Returns the answer of the version that decides for `key`, and that of the other version.
    pub(super) fn plan(
        &mut self,
        now: Time,
        key: u64,
        failure: &Failure,
    ) -> (Answer, Option<Answer>) {
        self.flush(now);
        self.decisions += 1;
        let by = self.decider(key);
        let answer = self.ask(now, by, failure);
        let other = (self.open.len() > 1).then(|| self.ask(now, 1 - by, failure));
        let differed = other.as_ref().is_some_and(|other| other.decision != answer.decision);
        for Answer { by, fallback, .. } in std::iter::once(&answer).chain(&other) {
            self.stats.record_answer(by.epoch, *fallback, differed);
        }
        (answer, other)
    }

    fn ask(&mut self, now: Time, index: usize, failure: &Failure) -> Answer {
        let Instance { policy, guarded, .. } = &mut self.open[index];
        let actions = guarded.policy().plan(failure);
        let by = Author { name: policy.name.clone(), epoch: policy.epoch };
        let fallback = guarded.fell_back();
        self.count_fault(now, index, actions.is_err());
        let actions = actions.unwrap_or_default();
        Answer { by, fallback, decision: guard::decide(failure, &actions), actions }
    }

    /// Returns the active version's verdicts. The secondary version is asked only to find faults.
    pub(super) fn assess(&mut self, now: Time, peers: &[HeartbeatStats]) -> Vec<Verdict> {
        let mut likelihoods = Vec::new();
        for index in (0..self.open.len()).rev() {
            let answer = self.open[index].guarded.policy().assess(peers);
            self.count_fault(now, index, answer.is_err());
            likelihoods = answer.unwrap_or_default();
        }
        likelihoods.resize(peers.len(), 0);
        let mut overruled = None;
        let verdicts = peers.iter().zip(likelihoods).map(|(peer, ppm)| {
            let verdict = guard::verdict(peer, ppm);
            match (ppm >= CERTAIN_PPM, verdict == Verdict::Down) {
                (true, false) => {
                    overruled = Some("a peer is not down before two missed heartbeats")
                }
                (false, true) => overruled = Some("a peer is down after 30 s of silence"),
                (true, true) | (false, false) => {}
            }
            verdict
        });
        let verdicts = verdicts.collect();
        if let Some(reason) = overruled {
            self.report_overruled(now, self.active().epoch, reason);
        }
        verdicts
    }

    /// Counts a fault if the version's last answer was an error, or came from its fallback.
    fn count_fault(&mut self, now: Time, index: usize, is_error: bool) {
        let Instance { policy, guarded, .. } = &self.open[index];
        if is_error || guarded.failed() {
            let epoch = policy.epoch;
            self.faults += 1;
            self.stats.record_trap(epoch);
            self.report(now, epoch, format_args!("{FAULT}"));
        }
    }

    pub(super) fn report_overruled(&mut self, now: Time, epoch: PolicyEpoch, reason: &str) {
        self.overruled += 1;
        self.report(now, epoch, format_args!("overruled by a guard rail: {reason}"));
    }

    fn report(&mut self, now: Time, epoch: PolicyEpoch, reason: std::fmt::Arguments<'_>) {
        let is_due = |it: &&mut Instance| it.policy.epoch == epoch && it.report_after <= now;
        let Some(instance) = self.open.iter_mut().find(is_due) else { return };
        instance.report_after = now + REPORT_INTERVAL;
        let (policy, reason) = (instance.policy.name.clone(), reason.to_string());
        tracing::warn!(policy, %epoch, reason, "failure policy fault");
        self.events.push_back(FailureEvent::PolicyFault { policy, epoch, reason });
    }

    pub(super) fn succeeded(&mut self, now: Time, agent: AgentId, probe: bool) {
        self.open.iter_mut().for_each(|instance| instance.successes.record(agent.0, probe));
        self.flush_at.get_or_insert(now + BATCH_DELAY);
    }

    pub(super) fn call_ended(&mut self, key: u64, took: Duration, succeeded: bool) {
        if self.open.len() > 1 {
            let outcome = if succeeded { Outcome::Ok } else { Outcome::Error };
            self.stats.ended(self.open[self.decider(key)].policy.epoch, key, micros(took), outcome);
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.flush_at
    }

    pub(super) fn tick(&mut self, now: Time) {
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush(now);
        }
    }

    fn flush(&mut self, now: Time) {
        if self.flush_at.take().is_none() {
            return;
        }
        for index in 0..self.open.len() {
            let Instance { guarded, successes, .. } = &mut self.open[index];
            // A component's fault here is covered by its fallback, and shows with its next answer.
            if successes.flush(now.as_millis(), guarded.policy()).is_err() {
                self.count_fault(now, index, true);
            }
        }
    }
}
