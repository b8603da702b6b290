//! Read-only access to one Raft group's log, for the checkers.

use std::ops::Range;

use quorate_storage::Record;
use quorate_types::{GroupId, Index, Term};

use crate::disk::SimLog;

/// A node's log, or a fake one in a test.
pub(crate) trait LogView {
    fn last(&self) -> Option<(Index, Term)>;
    fn purged(&self) -> Option<(Index, Term)>;
    fn read(&self, range: Range<Index>) -> Vec<Record>;
}

pub(crate) struct GroupLog {
    pub(crate) group: GroupId,
    pub(crate) log: SimLog,
}

impl LogView for GroupLog {
    fn last(&self) -> Option<(Index, Term)> {
        self.log.last(self.group)
    }

    fn purged(&self) -> Option<(Index, Term)> {
        self.log.purged(self.group)
    }

    fn read(&self, range: Range<Index>) -> Vec<Record> {
        self.log.read(self.group, range)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;

    use super::*;

    #[derive(Clone, Default)]
    pub(crate) struct FakeLog {
        pub(crate) purged: Option<(Index, Term)>,
        pub(crate) entries: Vec<Record>,
    }

    /// Builds a log from (index, term, payload) triples.
    pub(crate) fn fake_log(entries: &[(u64, u64, &'static str)]) -> FakeLog {
        let entries = entries.iter().map(|(index, term, content)| Record {
            index: Index(*index),
            term: Term(*term),
            payload: Bytes::from_static(content.as_bytes()),
        });
        FakeLog { purged: None, entries: entries.collect() }
    }

    impl LogView for FakeLog {
        fn last(&self) -> Option<(Index, Term)> {
            self.entries.last().map(|record| (record.index, record.term)).or(self.purged)
        }

        fn purged(&self) -> Option<(Index, Term)> {
            self.purged
        }

        fn read(&self, range: Range<Index>) -> Vec<Record> {
            self.entries.iter().filter(|record| range.contains(&record.index)).cloned().collect()
        }
    }
}
