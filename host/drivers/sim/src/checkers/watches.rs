//! Checks that every watcher receives the same changes, once and in order, including all
//! acknowledged ones, even when it resumes on another node.
//!
//! A watcher gets a compaction error only if it is behind the retained changes. The list that it
//! then reads must agree with the changes it missed, and it resumes from that list's revision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::GroupId;
use quorate_types::kv::{Changes, KvEvent, Revision};

use crate::invariant::{Invariant, Verdict};

/// One watch, across all the nodes that it resumes on.
struct Watcher {
    subject: String,
    /// The watch must receive every change after this revision.
    from: Revision,
    seen: Revision,
    delivered: BTreeSet<Revision>,
    /// Whether the watch fell behind. Its successor starts from a list and skips the gap.
    fell_behind: bool,
}

/// A description of each change, by subject and revision.
type ChangeTexts = BTreeMap<(String, Revision), String>;

#[derive(Default)]
pub(crate) struct Watches {
    watchers: BTreeMap<u64, Watcher>,
    /// Earlier watches that fell behind.
    previous: Vec<Watcher>,
    compacted: BTreeMap<GroupId, Revision>,
    /// Each change as it was first delivered.
    first_seen: ChangeTexts,
    acknowledged: BTreeMap<String, BTreeSet<Revision>>,
}

impl Watches {
    pub(crate) fn started(&mut self, watcher: u64, subject: &str, from: Revision) {
        let (subject, delivered) = (subject.to_owned(), BTreeSet::new());
        let fresh = Watcher { subject, from, seen: from, delivered, fell_behind: false };
        self.previous.extend(self.watchers.insert(watcher, fresh));
    }

    /// Records that the first node has compacted the group's changes up to `upto`.
    pub(crate) fn compacted(&mut self, group: GroupId, upto: Revision) {
        self.compacted.insert(group, upto);
    }

    /// Checks that a watch which got a compaction error really is behind.
    pub(crate) fn falls_behind(&mut self, watcher: u64, group: GroupId) -> Verdict {
        let Some(watcher) = self.watchers.get_mut(&watcher) else { return Ok(()) };
        watcher.fell_behind = true;
        let compacted = self.compacted.get(&group).copied().unwrap_or_default();
        if watcher.seen < compacted {
            return Ok(());
        }
        let (subject, seen) = (&watcher.subject, watcher.seen);
        Invariant::Watch.violated(format!(
            "a watch of {subject} at {seen} got a compaction error, but is past {compacted}"
        ))
    }

    /// Checks a listed record against the change that wrote it.
    pub(crate) fn listed(&mut self, subject: &str, at: Revision, what: &KvEvent) -> Verdict {
        check_same(&mut self.first_seen, subject, at, what)
    }

    pub(crate) fn acknowledged(&mut self, subject: &str, at: Revision) {
        self.acknowledged.entry(subject.to_owned()).or_default().insert(at);
    }

    pub(crate) fn delivered(&mut self, watcher: u64, changes: &Changes) -> Verdict {
        let Some(watcher) = self.watchers.get_mut(&watcher) else { return Ok(()) };
        for change in &changes.changes {
            let (at, subject) = (change.revision, &watcher.subject);
            if at <= watcher.seen || at > changes.seen {
                let message = format!("a watch of {subject} received {at} after {}", watcher.seen);
                return Invariant::Watch.violated(message);
            }
            watcher.seen = at;
            watcher.delivered.insert(at);
            check_same(&mut self.first_seen, subject, at, &change.what)?;
        }
        if changes.seen < watcher.seen {
            let message = format!("a watch of {} regressed to {}", watcher.subject, changes.seen);
            return Invariant::Watch.violated(message);
        }
        watcher.seen = changes.seen;
        Ok(())
    }

    /// The final check, after all watchers have had time to catch up.
    pub(crate) fn end(&self) -> Verdict {
        let watchers = self.previous.iter().chain(self.watchers.values());
        for Watcher { subject, from, seen, delivered, fell_behind } in watchers {
            let due = self.acknowledged.get(subject).into_iter().flatten();
            let all = self.first_seen.range((subject.clone(), *from)..);
            let all = all.take_while(|((of, _), _)| of == subject).map(|((_, at), _)| at);
            let is_due = |at: &&Revision| *at > from && (!fell_behind || *at <= seen);
            for at in due.chain(all).filter(is_due) {
                if !delivered.contains(at) {
                    let problem = if at <= seen { "skipped" } else { "not reached" };
                    return Invariant::Watch
                        .violated(format!("a watch of {subject} has {problem} change {at}"));
                }
            }
        }
        Ok(())
    }
}

/// Checks that a change equals its first delivery.
fn check_same(known: &mut ChangeTexts, subject: &str, at: Revision, what: &KvEvent) -> Verdict {
    let text = describe(what);
    let first = known.entry((subject.to_owned(), at)).or_insert_with(|| text.clone());
    if *first == text {
        return Ok(());
    }
    Invariant::Watch.violated(format!("change {at} of {subject} is both {first} and {text}"))
}

fn describe(what: &KvEvent) -> String {
    match what {
        KvEvent::Put(record) => format!("{}={:?}", record.key, record.value.0),
        KvEvent::Deleted { key, expired } => format!("{key} gone, {expired}"),
        KvEvent::Seat { name, holder, .. } => {
            let holder = holder.as_ref().map(|holder| (holder.lease, holder.token));
            format!("{name} held by {holder:?}")
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Index;
    use quorate_types::kv::Change;

    use super::*;
    use crate::invariant::assert_violates;

    fn at(index: u64) -> Revision {
        Revision { index: Index(index), ordinal: 0 }
    }

    fn changes(keys: &[(u64, &str)], seen: u64) -> Changes {
        let one = |(index, key): &(u64, &str)| {
            let what = KvEvent::Deleted { key: (*key).into(), expired: false };
            Change { revision: at(*index), what }
        };
        Changes { changes: keys.iter().map(one).collect(), seen: at(seen) }
    }

    #[test]
    fn detects_duplicate_reordered_or_different_changes() {
        let mut checker = Watches::default();
        checker.started(1, "s", at(0));
        assert_eq!(checker.delivered(1, &changes(&[(1, "a"), (3, "b")], 4)), Ok(()));
        assert_violates(checker.delivered(1, &changes(&[(3, "b")], 5)), Invariant::Watch);
        checker.started(2, "s", at(2));
        assert_violates(checker.delivered(2, &changes(&[(3, "c")], 3)), Invariant::Watch);
        checker.started(3, "s", at(9));
        assert_violates(checker.delivered(3, &changes(&[], 8)), Invariant::Watch);
    }

    #[test]
    fn detects_missed_changes() {
        let mut checker = Watches::default();
        checker.started(1, "s", at(0));
        checker.started(2, "s", at(2));
        checker.acknowledged("s", at(2));
        assert_violates(checker.end(), Invariant::Watch); // Not delivered yet.
        assert_eq!(checker.delivered(1, &changes(&[(2, "a")], 4)), Ok(()));
        assert_eq!(checker.end(), Ok(()));
        assert_eq!(checker.delivered(1, &changes(&[(5, "b")], 6)), Ok(()));
        assert_violates(checker.end(), Invariant::Watch); // Watcher 2 missed the change.
    }

    #[test]
    fn only_lagging_watch_may_get_compaction_error() {
        let mut checker = Watches::default();
        checker.started(1, "s", at(0));
        checker.started(2, "s", at(0));
        let deleted = changes(&[(4, "a")], 4);
        assert_eq!(checker.delivered(1, &changes(&[(2, "a"), (4, "a")], 4)), Ok(()));
        checker.compacted(GroupId(0), at(3));
        assert_violates(checker.falls_behind(1, GroupId(0)), Invariant::Watch); // Not behind.
        assert_eq!(checker.falls_behind(2, GroupId(0)), Ok(()));
        assert_eq!(checker.listed("s", at(4), &deleted.changes[0].what), Ok(()));
        let verdict = checker.listed("s", at(2), &changes(&[(2, "b")], 2).changes[0].what);
        assert_violates(verdict, Invariant::Watch);
        checker.started(2, "s", at(4));
        assert_eq!(checker.end(), Ok(()), "the list covers the gap");
        assert_eq!(checker.delivered(1, &changes(&[(5, "a")], 5)), Ok(()));
        assert_violates(checker.end(), Invariant::Watch); // Later changes must be delivered.
    }
}
