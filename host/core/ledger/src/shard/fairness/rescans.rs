//! Spreads the work that follows the change of a quota over several entries.
//!
//! The new limits bind at once, because each start is checked against the quotas themselves. But each
//! matching key has to be listed again and counted. The change does that for the first keys, and
//! later entries do it for the rest. Until then, a key that only the old quota held back goes on
//! waiting, and the quota's usage lacks the key's tasks. A replica that restores a snapshot has
//! nothing to do.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::queue::ScopedName;

use super::quotas::{QuotaTable, Rule};

/// A visit, in the order of their names, of the keys that match a quota's present or former pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rescan {
    quota: Arc<ScopedName>,
    pattern: String,
}

impl Rescan {
    /// `None` for a quota that is not about keys.
    pub(super) fn of(rule: &Rule) -> Option<Self> {
        Some(Self { quota: Arc::clone(&rule.id), pattern: rule.quota.key.clone()? })
    }

    pub(super) fn first_name(&self) -> ScopedName {
        let name = self.pattern.strip_suffix('*').unwrap_or(&self.pattern);
        ScopedName::new(&self.quota.namespace, name)
    }

    pub(super) fn matches(&self, key: &ScopedName) -> bool {
        let prefix = self.pattern.strip_suffix('*');
        key.namespace == self.quota.namespace
            && prefix.map_or(key.name == self.pattern, |prefix| key.name.starts_with(prefix))
    }

    /// The quota, unless it has been removed or has another pattern by now.
    pub(super) fn current_rule<'a>(&self, quotas: &'a QuotaTable) -> Option<&'a Rule> {
        let rule = quotas.rules().get(&self.quota)?;
        (rule.quota.key.as_ref() == Some(&self.pattern)).then_some(rule)
    }
}

/// The unfinished rescans, each with the next key that it visits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rescans(OrdMap<Rescan, Arc<ScopedName>>);

impl Rescans {
    pub(super) fn first(&self) -> Option<&(Rescan, Arc<ScopedName>)> {
        self.0.get_min()
    }

    /// `None` ends the rescan.
    pub(super) fn set_next(&mut self, rescan: Rescan, next: Option<Arc<ScopedName>>) {
        match next {
            Some(next) => self.0.insert(rescan, next),
            None => self.0.remove(&rescan),
        };
    }

    /// Whether a rescan has yet to count this key's tasks towards the quota's usage.
    pub(super) fn will_visit(&self, rule: &Rule, key: &ScopedName) -> bool {
        let next = || self.0.get(&Rescan::of(rule)?);
        !self.0.is_empty() && next().is_some_and(|next| **next <= *key)
    }
}
