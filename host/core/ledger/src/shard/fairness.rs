//! Fairness between the keys of a namespace, and quotas.
//!
//! The replicated state is small: the quotas, and the rate that each has used up. `keys` derives
//! the rest from the tasks. `order` merges the keys' tasks for the leader, which proposes them, and
//! `limits` checks each proposal again when it is applied, so that a limit survives a failover.

mod key_counts;
mod keys;
mod limits;
mod order;
mod quotas;
mod rescans;

use std::sync::Arc;

use quorate_types::quota::QuotaChange;
use quorate_types::{Faults, Time};

pub(crate) use self::keys::KeyIndex;
pub use self::limits::Claims;
use self::limits::Member;
pub(crate) use self::limits::{Hold, Limiter};
pub use self::order::Turn;
pub(crate) use self::order::{FairOrder, Unkeyed};
use self::quotas::Changed;
pub(crate) use self::quotas::{QuotaRecord, QuotaTable};
use super::task::Task;
use super::transition::Transition;
use crate::caps::Caps;
use crate::outcome::{Outcome, StepResult};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fairness {
    quotas: QuotaTable,
    /// Derived from the tasks and `quotas`.
    keys: KeyIndex,
}

impl Fairness {
    pub(crate) const fn quotas(&self) -> &QuotaTable {
        &self.quotas
    }

    pub(crate) const fn keys(&self) -> &KeyIndex {
        &self.keys
    }

    /// The earliest time at which a sweep has work to do.
    pub(super) fn next_due(&self, now: Time) -> Option<Time> {
        let rescan = self.keys.has_rescans().then_some(now);
        [self.quotas.next_due(), self.keys.next_due(), rescan].into_iter().flatten().min()
    }

    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        self.keys.update(transition, &self.quotas);
    }

    /// Returns a time that is later than any before, so that keys are served in rotation.
    pub(super) fn tick(&mut self, now: Time) -> Time {
        self.keys.tick(now)
    }

    /// Wakes the delayed tasks and the keys that are due.
    pub(super) fn advance(&mut self, now: Time) {
        self.keys.advance(&self.quotas, now);
    }

    /// Brings further keys in line with a quota that has changed.
    pub(super) fn continue_rescan(&mut self, now: Time) {
        self.keys.continue_rescan(&self.quotas, now);
    }

    /// Drops one debt that is paid. Returns whether there was any.
    pub(super) fn drop_paid_debt(&mut self, now: Time) -> bool {
        self.quotas.drop_paid_debt(now)
    }

    /// Counts a task's start against the rates that cover it.
    pub(super) fn charge_rates(&mut self, task: &Task, now: Time, faults: &Faults) {
        if self.quotas.is_empty() || faults.injected().rate_uncharged {
            return;
        }

        let rules = self.quotas.covering(Member::of(task));
        let rated = rules.filter(|(rule, _key)| rule.quota.rate.is_some());
        let rated: Vec<_> = rated.map(|(rule, key)| (rule.clone(), key.to_owned())).collect();
        rated.iter().for_each(|(rule, key)| self.quotas.charge(rule, key, now));
    }

    /// Sets or removes a quota in one of `shards` shards, and updates the caps of its namespace.
    pub(super) fn change_quota(
        &mut self,
        now: Time,
        change: QuotaChange,
        shards: u16,
        caps: &mut Caps,
    ) -> StepResult {
        let Some(Changed { id, old, new }) = self.quotas.change(change, shards)? else {
            return Ok(Outcome::Done);
        };

        caps.set(&id.namespace, self.quotas.caps(&id.namespace));
        self.keys.on_quota_changed(old.as_deref(), new.as_deref(), &self.quotas, now);
        Ok(Outcome::Done)
    }

    pub(super) fn restore(&mut self, record: QuotaRecord, caps: &mut Caps) {
        let rule =
            if let QuotaRecord::Rule(rule) = &record { Some(Arc::clone(rule)) } else { None };
        self.quotas.insert(record);

        if let Some(rule) = rule {
            caps.set(&rule.id.namespace, self.quotas.caps(&rule.id.namespace));
        }
    }
}
