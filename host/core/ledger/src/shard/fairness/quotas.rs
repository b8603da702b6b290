//! A shard's quotas, and the debts of their rates.
//!
//! A rate is enforced by the generic cell rate algorithm (ITU-T I.371): each start adds one interval
//! to a debt that time pays off, and a start is allowed while the debt is less than a burst.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange, StoredAmounts};
use quorate_types::{RequestError, Time};

use crate::limits::{check_name, check_plain_name};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};
use crate::stores::{Store, Usage};

/// Quotas in the cluster, and in one namespace. More get `Full`.
const QUOTAS_MAX: usize = 16_384;
const NAMESPACE_QUOTAS_MAX: usize = 1_024;
/// Quotas of one namespace whose pattern ends in `*`. Each change of a keyed task tries all of them.
const PATTERNS_MAX: usize = 64;
/// Debts in one shard, at about 400 bytes each. Tasks of further keys under a rate get `Busy`.
const DEBTS_MAX: usize = 1 << 20;
/// A debt is dropped this long after it is paid, so that one sweep drops many.
const DEBT_LINGER: Duration = Duration::from_secs(5);
/// A queue's demand has the starts that a rate allows within this time. The workers that an
/// autoscaler adds must suffice until it polls again, which KEDA does every 30 seconds by default.
const DEMAND_HORIZON: Duration = Duration::from_secs(30);

/// A quota as one of `shards` shards enforces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) id: Arc<ScopedName>,
    pub(crate) quota: Quota,
    shards: u16,
}

impl Canonical for Rule {
    fn write(&self, out: &mut HashWriter) {
        let Self { id, quota, shards } = self;
        id.write(out);
        [&quota.queue, &quota.key].into_iter().for_each(|scope| scope.write(out));
        (quota.running, quota.waiting, quota.burst).write(out);
        (quota.rate.map(String::from), quota.ordered, quota.weight).write(out);
        shards.write(out);
        // Absent caps add nothing, so the digest matches that of feature level 21.
        if !quota.stored.is_empty() {
            quota.stored.amounts().map(|(_name, cap)| cap).write(out);
        }
        if quota.stored.deployments.or(quota.stored.blob_bytes).is_some() {
            [quota.stored.deployments, quota.stored.blob_bytes].write(out);
        }
    }
}

impl Rule {
    /// A key's tasks are on one shard. Those of a queue are on all, which divide its limits.
    fn divisor(&self) -> u64 {
        if self.quota.key.is_some() { 1 } else { self.shards.max(1).into() }
    }

    pub(super) fn running(&self) -> Option<u64> {
        self.quota.running.map(|limit| limit.div_ceil(self.divisor()))
    }

    pub(super) fn waiting(&self) -> Option<u64> {
        self.quota.waiting.map(|limit| limit.div_ceil(self.divisor()))
    }

    fn caps(&self) -> StoredAmounts {
        let whole = self.quota.stored;
        let mut part = whole.zip(whole, |cap, _same| Some(cap?.div_ceil(self.divisor())));
        part.swarms = whole.swarms;
        part.deployments = whole.deployments;
        part
    }

    /// The debt of one start, and the debt up to which a start is allowed, microseconds.
    fn pace(&self) -> Option<(u64, u64)> {
        let rate = self.quota.rate?;
        let period = quorate_types::time::micros(rate.period()).saturating_mul(self.divisor());
        let interval = period.div_ceil(rate.count());
        let burst = self.quota.effective_burst().div_ceil(self.divisor());
        Some((interval, interval.saturating_mul(burst - 1)))
    }

    pub(super) fn covers_queue(&self, queue: &str) -> bool {
        self.quota.queue.as_deref().is_none_or(|own| own == queue)
    }

    /// The prefix of the keys that match, if the pattern has a `*`.
    pub(super) fn prefix(&self) -> Option<&str> {
        self.quota.key.as_deref()?.strip_suffix('*')
    }
}

/// The quotas of one namespace, by what they cover.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    count: usize,
    pub(super) whole: Vec<Arc<Rule>>,
    pub(super) queues: BTreeMap<String, Vec<Arc<Rule>>>,
    keys: BTreeMap<String, Vec<Arc<Rule>>>,
    /// The longest prefix first.
    patterns: Vec<Arc<Rule>>,
}

impl Rules {
    fn of<'a>(all: impl Iterator<Item = &'a Arc<Rule>>) -> Self {
        let mut rules = Self::default();
        for rule in all {
            rules.count += 1;
            let list = match (&rule.quota.queue, &rule.quota.key) {
                (Some(queue), None) => rules.queues.entry(queue.clone()).or_default(),
                (_, Some(_)) if rule.prefix().is_some() => &mut rules.patterns,
                (_, Some(key)) => rules.keys.entry(key.clone()).or_default(),
                (None, None) => &mut rules.whole,
            };
            list.push(Arc::clone(rule));
        }
        rules.patterns.sort_by_key(|rule| std::cmp::Reverse(rule.prefix().map(str::len)));
        rules
    }

    /// The quotas that match a key in any queue, the most specific first.
    pub(super) fn of_key<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a Rule> {
        let matches = move |rule: &&Arc<Rule>| rule.prefix().is_some_and(|it| key.starts_with(it));
        let exact = self.keys.get(key).into_iter().flatten();
        exact.chain(self.patterns.iter().filter(matches)).map(Arc::as_ref)
    }
}

/// A quota, and the key that its debt belongs to. The key is empty if the quota has no pattern.
type Debtor = (Arc<ScopedName>, Arc<str>);

/// The rate that a quota has used up, for one of its keys or as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Debt {
    quota: Arc<ScopedName>,
    key: Arc<str>,
    /// The earliest time of the next start.
    allows_at: Time,
    /// The time from which a whole burst is allowed again.
    paid_at: Time,
}

canonical!(Debt { quota, key, allows_at, paid_at });

/// A record in a snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) enum QuotaRecord {
    Rule(Arc<Rule>),
    Debt(Debt),
}

impl QuotaRecord {
    fn hash(&self) -> RecordHash {
        match self {
            Self::Rule(rule) => RecordHash::of("quota", rule),
            Self::Debt(debt) => RecordHash::of("quota-debt", debt),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaTable {
    rules: OrdMap<Arc<ScopedName>, Arc<Rule>>,
    debts: OrdMap<Debtor, Debt>,
    /// Derived, like the following fields.
    by_namespace: OrdMap<String, Arc<Rules>>,
    allowed: OrdSet<(Time, Debtor)>,
    paid: OrdSet<(Time, Debtor)>,
    sum: SetHash,
}

impl QuotaTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub(crate) const fn rules(&self) -> &OrdMap<Arc<ScopedName>, Arc<Rule>> {
        &self.rules
    }

    pub(crate) fn of(&self, namespace: &str) -> Option<&Rules> {
        self.by_namespace.get(namespace).map(Arc::as_ref)
    }

    /// The quotas that match a key in any queue, the most specific first.
    pub(super) fn of_key<'a>(&'a self, key: &ScopedName) -> impl Iterator<Item = &'a Rule> {
        self.of(&key.namespace).into_iter().flat_map(|rules| rules.of_key(&key.name))
    }

    pub(super) fn weight(&self, key: &ScopedName) -> u32 {
        self.of_key(key).find_map(|rule| rule.quota.weight).unwrap_or(1)
    }

    pub(crate) fn in_namespace<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Arc<Rule>> {
        let later = self.rules.range(Arc::new(ScopedName::new(namespace, ""))..);
        later.map(|(_id, rule)| rule).take_while(move |rule| rule.id.namespace == namespace)
    }

    fn debt(&self, rule: &Rule, key: &str) -> Option<&Debt> {
        rule.quota.rate?;
        self.debts.get(&(Arc::clone(&rule.id), key.into()))
    }

    /// The time from which a quota's rate allows a start, if `claimed` others happen at `now`.
    pub(super) fn allows_at(&self, rule: &Rule, key: &str, claimed: u64, now: Time) -> Time {
        let Some((interval, tolerance)) = rule.pace() else { return Time::ZERO };
        let debt = self.debt(rule, key);
        if claimed == 0 {
            return debt.map_or(Time::ZERO, |debt| debt.allows_at);
        }
        let paid_at = debt.map_or(now, |debt| debt.paid_at.max(now));
        Time(paid_at.0.saturating_add(interval.saturating_mul(claimed)).saturating_sub(tolerance))
    }

    /// The number of starts that a quota's rate allows within [`DEMAND_HORIZON`] of `now`, and the
    /// time at which that number next grows. `None` for a quota without a rate.
    pub(super) fn rate_allowance(
        &self,
        rule: &Rule,
        key: &str,
        now: Time,
    ) -> Option<(u64, Option<Time>)> {
        let (interval, tolerance) = rule.pace()?;
        let budget = tolerance.saturating_add(quorate_types::time::micros(DEMAND_HORIZON));
        let paid_at = self.debt(rule, key).map_or(now, |debt| debt.paid_at.max(now));
        let owed = paid_at.0 - now.0;
        let starts = budget.checked_sub(owed).map_or(0, |left| (left / interval).saturating_add(1));

        // One more start fits once the debt has fallen this far.
        let owed_then = budget.checked_sub(interval.saturating_mul(starts));
        Some((starts, owed_then.map(|owed| Time(paid_at.0 - owed))))
    }

    /// Whether the table is full, and a start of this key would add a debt to it.
    pub(super) fn lacks_space(&self, rule: &Rule, key: &str) -> bool {
        let is_per_key = rule.quota.rate.is_some() && rule.prefix().is_some();
        is_per_key && self.debts.len() >= DEBTS_MAX && self.debt(rule, key).is_none()
    }

    /// Counts a start against a quota's rate.
    pub(super) fn charge(&mut self, rule: &Rule, key: &str, now: Time) {
        let Some((interval, tolerance)) = rule.pace() else { return };
        let (quota, key) = (Arc::clone(&rule.id), Arc::<str>::from(key));
        let before = self.remove_debt(&(Arc::clone(&quota), Arc::clone(&key)));
        let paid_at = before.map_or(now, |debt| debt.paid_at.max(now)).0.saturating_add(interval);
        let allows_at = Time(paid_at.saturating_sub(tolerance));
        self.insert(QuotaRecord::Debt(Debt { quota, key, allows_at, paid_at: Time(paid_at) }));
    }

    /// The earliest time after `now` at which some rate allows a start again.
    pub(crate) fn next_allowance(&self, now: Time) -> Option<Time> {
        let first = (Arc::new(ScopedName::new("", "")), "".into());
        let after = (Time(now.0.saturating_add(1)), first);
        self.allowed.get_next(&after).map(|(time, _debtor)| *time)
    }

    /// The time at which a sweep should drop debts.
    pub(super) fn next_due(&self) -> Option<Time> {
        self.paid.get_min().map(|(paid_at, _debtor)| *paid_at + DEBT_LINGER)
    }

    /// Drops one debt that is paid. Returns whether there was any.
    pub(super) fn drop_paid_debt(&mut self, now: Time) -> bool {
        let paid = self.paid.get_min().filter(|(paid_at, _debtor)| *paid_at <= now).cloned();
        paid.and_then(|(_paid_at, debtor)| self.remove_debt(&debtor)).is_some()
    }

    fn remove_debt(&mut self, debtor: &Debtor) -> Option<Debt> {
        let debt = self.debts.remove(debtor)?;
        self.allowed.remove(&(debt.allows_at, debtor.clone()));
        self.paid.remove(&(debt.paid_at, debtor.clone()));
        self.sum.remove(QuotaRecord::Debt(debt.clone()).hash());
        Some(debt)
    }

    /// Adds a record that the table lacks. A snapshot's quotas must precede its tasks.
    pub(super) fn insert(&mut self, record: QuotaRecord) {
        self.sum.add(record.hash());
        match record {
            QuotaRecord::Rule(rule) => {
                self.rules.insert(Arc::clone(&rule.id), Arc::clone(&rule));
                self.reindex(&rule.id.namespace);
            }
            QuotaRecord::Debt(debt) => {
                let debtor = (Arc::clone(&debt.quota), Arc::clone(&debt.key));
                self.allowed.insert((debt.allows_at, debtor.clone()));
                self.paid.insert((debt.paid_at, debtor.clone()));
                self.debts.insert(debtor, debt);
            }
        }
    }

    fn remove_rule(&mut self, rule: &Arc<Rule>, keeps_debts: bool) {
        self.rules.remove(&rule.id);
        self.sum.remove(QuotaRecord::Rule(Arc::clone(rule)).hash());
        self.reindex(&rule.id.namespace);
        let debts = self.debts.clone();
        let later = debts.range((Arc::clone(&rule.id), Arc::<str>::from(""))..);
        for (debtor, _debt) in later.take_while(|((id, _), _)| *id == rule.id && !keeps_debts) {
            self.remove_debt(debtor);
        }
    }

    fn reindex(&mut self, namespace: &str) {
        let rules = Rules::of(self.in_namespace(namespace));
        if rules.count == 0 {
            self.by_namespace.remove(namespace);
        } else {
            self.by_namespace.insert(namespace.to_owned(), Arc::new(rules));
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        Store::Quotas.usage(self.rules.len(), QUOTAS_MAX)
    }

    fn check_capacity(&self, new: &Rule, old: Option<&Rule>) -> Result<(), RequestError> {
        let (count, patterns) =
            self.of(&new.id.namespace).map_or((0, 0), |it| (it.count, it.patterns.len()));
        let adds_pattern = new.prefix().is_some() && old.and_then(Rule::prefix).is_none();
        let what = if adds_pattern && patterns >= PATTERNS_MAX {
            format!("the namespace's table of {PATTERNS_MAX} quotas with a `*`")
        } else if old.is_none() && count >= NAMESPACE_QUOTAS_MAX {
            format!("the namespace's table of {NAMESPACE_QUOTAS_MAX} quotas")
        } else if old.is_none() && self.rules.len() >= QUOTAS_MAX {
            format!("the table of {QUOTAS_MAX} quotas")
        } else {
            return Ok(());
        };
        Err(RequestError::Full { what, next: "remove a quota first".to_owned() })
    }

    pub(crate) fn record_count(&self) -> usize {
        self.rules.len() + self.debts.len()
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = QuotaRecord> {
        let rules = self.rules.values().cloned().map(QuotaRecord::Rule);
        rules.chain(self.debts.values().cloned().map(QuotaRecord::Debt))
    }

    pub(crate) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        self.records().for_each(|record| sum.add(record.hash()));
        sum
    }
}

/// A quota before and after a change.
pub(super) struct Changed {
    pub(super) id: Arc<ScopedName>,
    pub(super) old: Option<Arc<Rule>>,
    pub(super) new: Option<Arc<Rule>>,
}

impl QuotaTable {
    /// This shard's part of the lowest cap on each of a namespace's tables.
    pub(super) fn caps(&self, namespace: &str) -> StoredAmounts {
        let rules = self.of(namespace).into_iter().flat_map(|rules| &rules.whole);
        let lower = |one: Option<u64>, other| one.into_iter().chain(other).min();
        rules.fold(StoredAmounts::default(), |caps, rule| caps.zip(rule.caps(), lower))
    }

    /// Sets or removes a quota. Returns `None` if it already is as requested.
    pub(super) fn change(
        &mut self,
        change: QuotaChange,
        shards: u16,
    ) -> Result<Option<Changed>, RequestError> {
        let QuotaChange { id, quota, is_confined } = change;
        check_name("namespace", &id.namespace)?;
        check_plain_name("the quota's name", &id.name)?;
        let id = Arc::new(id);
        let old = self.rules.get(&id).cloned();
        let new = quota.map(|quota| Arc::new(Rule { id: Arc::clone(&id), quota, shards }));
        if let Some(new) = &new {
            new.quota.check()?;
            new.quota.queue.as_deref().map_or(Ok(()), |queue| check_name("queue", queue))?;
            self.check_capacity(new, old.as_deref())?;
        }
        if is_confined && old.iter().chain(&new).any(|rule| rule.quota.is_for_namespace()) {
            let reason = "a quota on a whole namespace needs a token for all namespaces";
            return Err(RequestError::Denied(reason.to_owned()));
        }
        if old == new {
            return Ok(None);
        }

        if let Some(old) = &old {
            let pace =
                |rule: &Rule| (rule.pace(), rule.quota.queue.clone(), rule.quota.key.clone());
            self.remove_rule(old, new.as_deref().map(pace) == Some(pace(old)));
        }
        if let Some(new) = &new {
            self.insert(QuotaRecord::Rule(Arc::clone(new)));
        }
        Ok(Some(Changed { id, old, new }))
    }
}
