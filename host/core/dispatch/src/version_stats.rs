//! Per-version statistics of the calls that this node routed, for canary analysis and metrics.

use std::collections::BTreeMap;

use quorate_policy::Outcome;
use quorate_types::PolicyEpoch;
use quorate_types::rollout::VersionStats;

use crate::policy_loader::PolicyRef;
use crate::pool::Choice;
use crate::scopes::{PerScope, ScopedVersions, Scopes};
use crate::versions::Versions;

/// A version's statistics are halved when they reach this many calls.
const CALLS_MAX: u64 = 100_000;

/// Number of versions whose totals are retained: the newest and those in use.
const TOTALS_MAX: usize = 4;

/// Errors counted for a key that has never succeeded. A caller that repeats a bad request is always
/// routed by the same version, which is not to blame.
const ERRORS_PER_KEY_MAX: u8 = 3;
/// Limit of tracked keys. On overflow, all are forgotten.
const KEYS_MAX: usize = 4096;

/// Statistics for each policy version, by epoch.
#[derive(Clone, Debug, Default)]
pub struct StatsByVersion {
    table: BTreeMap<PolicyEpoch, VersionStats>,
    /// For each key, the number of errors so far, or `None` once a call has succeeded.
    failed: BTreeMap<u64, Option<u8>>,
    totals: BTreeMap<PolicyEpoch, VersionTotals>,
}

/// A version's totals since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VersionTotals {
    /// Decisions for calls and tasks.
    pub decisions: u64,
    /// Calls that failed or timed out.
    pub errors: u64,
}

impl PerScope<StatsByVersion> {
    /// Gives each scope the statistics of its current versions.
    pub(crate) fn set_scopes(&mut self, scopes: &Scopes) {
        let update = |scope: &ScopedVersions, stats: Option<StatsByVersion>| {
            let mut stats = stats.unwrap_or_default();
            stats.retain(&scope.versions);
            stats
        };
        self.sync(scopes, update).for_each(drop);
    }

    /// The totals of each version, over all scopes.
    pub fn totals(&self) -> BTreeMap<PolicyEpoch, VersionTotals> {
        let mut all = BTreeMap::<PolicyEpoch, VersionTotals>::new();
        for (epoch, totals) in self.values().flat_map(StatsByVersion::totals) {
            let sum = all.entry(*epoch).or_default();
            sum.decisions += totals.decisions;
            sum.errors += totals.errors;
        }
        all
    }
}

impl StatsByVersion {
    /// The canary statistics of the versions in use.
    pub const fn all(&self) -> &BTreeMap<PolicyEpoch, VersionStats> {
        &self.table
    }

    /// The totals of the newest versions since the node started.
    pub const fn totals(&self) -> &BTreeMap<PolicyEpoch, VersionTotals> {
        &self.totals
    }

    /// Records a choice for each version that was consulted.
    pub fn record_choice(&mut self, choice: &Choice) {
        self.totals.entry(choice.epoch).or_default().decisions += 1;
        let differed = choice.shadow.is_some_and(|shadow| !shadow.same);
        let secondary = choice.shadow.map(|shadow| (shadow.epoch, shadow.fallback, shadow.failed));
        let by = (choice.epoch, choice.fallback, choice.failed);
        for (epoch, fallback, failed) in std::iter::once(by).chain(secondary) {
            self.record_answer(epoch, fallback, differed);
            if failed {
                self.record_trap(epoch);
            }
        }
    }

    /// Records that a version was consulted, and whether the other version answered differently.
    pub(crate) fn record_answer(&mut self, epoch: PolicyEpoch, fallback: bool, differed: bool) {
        let stats = self.table.entry(epoch).or_default();
        stats.choices += u64::from(!fallback);
        stats.differed += u64::from(differed);
    }

    pub(crate) fn record_trap(&mut self, epoch: PolicyEpoch) {
        self.table.entry(epoch).or_default().traps += 1;
    }

    /// Starts counting a version's calls before its first answer.
    pub(crate) fn track(&mut self, epoch: PolicyEpoch) {
        self.table.entry(epoch).or_default();
    }

    /// Records a call that got a 4xx status, which is no error and has no latency to compare.
    pub(crate) fn turned_away(&mut self, epoch: PolicyEpoch, is_refused: bool) {
        let Some(stats) = self.table.get_mut(&epoch) else { return };
        stats.calls += 1;
        stats.refused += u64::from(is_refused);
        if stats.calls >= CALLS_MAX {
            stats.decay();
        }
    }

    /// Records the end of a call with this key that version `epoch` routed.
    pub(crate) fn ended(&mut self, epoch: PolicyEpoch, key: u64, took_us: u64, outcome: Outcome) {
        let failed = u64::from(outcome != Outcome::Ok);
        if let Some(totals) = self.totals.get_mut(&epoch) {
            totals.errors += failed;
        }
        let Some(stats) = self.table.get_mut(&epoch) else { return };
        if self.failed.len() >= KEYS_MAX {
            self.failed.clear();
        }
        let of_key = self.failed.entry(key).or_insert(Some(0));
        match (failed, &mut *of_key) {
            (0, _before) => *of_key = None,
            (_failed, Some(ERRORS_PER_KEY_MAX..)) => return,
            (_failed, Some(before)) => *before += 1,
            (_failed, None) => {}
        }
        stats.calls += 1;
        stats.errors += failed;
        stats.latencies.record(took_us);
        if stats.calls >= CALLS_MAX {
            stats.decay();
        }
    }

    /// Drops the statistics of unused versions. Resets all of them when a comparison with a new
    /// version starts, because both samples must cover the same period.
    pub(crate) fn retain(&mut self, versions: &Versions) {
        let mut spare = self.totals.len().saturating_sub(TOTALS_MAX);
        self.totals.retain(|epoch, _totals| {
            let goes = spare > 0 && versions.all().all(|policy| policy.epoch != *epoch);
            spare -= usize::from(goes);
            !goes
        });
        let is_new = |policy: &PolicyRef| !self.table.contains_key(&policy.epoch);
        if versions.secondary.is_some() && versions.all().any(is_new) {
            self.table.clear();
        }
        self.table.retain(|epoch, _stats| versions.all().any(|policy| policy.epoch == *epoch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_capped_for_keys_that_never_succeeded() {
        let [old, new] = [1, 2].map(PolicyEpoch);
        let mut stats = StatsByVersion::default();
        for epoch in [old, new] {
            stats.table.insert(epoch, VersionStats::default());
        }
        let mut end = |epoch, key, outcome| {
            stats.ended(epoch, key, 100, outcome);
            let VersionStats { calls, errors, .. } = stats.table[&epoch];
            (calls, errors)
        };
        for _call in 0..10 {
            end(old, 7, Outcome::Ok);
        }
        for _call in 0..99 {
            end(new, 7, Outcome::Error);
        }
        assert_eq!(end(new, 7, Outcome::Error), (100, 100), "this key has succeeded before");
        for _call in 0..99 {
            end(new, 8, Outcome::Error);
        }
        assert_eq!(end(new, 8, Outcome::Error), (103, 103), "this key has never succeeded");
        assert_eq!(end(new, 8, Outcome::Ok), (104, 103));
        assert_eq!(end(new, 8, Outcome::Timeout), (105, 104));
    }
}
