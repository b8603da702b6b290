//! Counts the core's copies of the journal and the state against the instance's and the node's memory.

use quorate_types::worker_stream::WorkAnswer;
use quorate_types::workflow::JournalEntry;
use quorate_types::{Payload, cbor};
use quorate_worker::RESULTS_KEPT_BYTES_MAX;

use crate::memory::buffer::{Buffer, BufferError};

pub(super) struct Footprint {
    reserved: Buffer,
    /// The highest `seq` counted. The core reads an earlier entry only for a result that it passes on.
    seq: u64,
    result_bytes: usize,
}

impl Footprint {
    pub(super) const fn new(reserved: Buffer) -> Self {
        Self { reserved, seq: 0, result_bytes: 0 }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the core keeps no other answer")]
    pub(super) fn add(&mut self, answer: &WorkAnswer) -> Result<(), BufferError> {
        let bytes = match answer {
            WorkAnswer::Written(written) => self.kept_bytes(&written.entries),
            WorkAnswer::Journal(page) => self.kept_bytes(&page.entries),
            WorkAnswer::State(_) => cbor::length(answer),
            _ => 0,
        };
        self.reserved.reserve(bytes)
    }

    fn kept_bytes(&mut self, entries: &[JournalEntry]) -> usize {
        let mut bytes = 0;
        for entry in entries {
            if entry.seq <= self.seq {
                continue;
            }
            self.seq = entry.seq;
            bytes += cbor::length(entry);

            // The core leaves out the results of tasks that exceed its budget.
            if let (Some(_task), Some(Payload::Inline(result))) = (entry.task, &entry.value) {
                self.result_bytes += result.len();
                if self.result_bytes > RESULTS_KEPT_BYTES_MAX {
                    bytes -= result.len();
                }
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_types::workflow::{EntryKind, JournalPage};
    use quorate_types::{TaskId, Time};

    use super::*;
    use crate::memory::budget::MemoryBudget;
    use crate::memory::buffer::Buffers;

    fn page(seq: u64, task: Option<TaskId>, value: &Bytes) -> WorkAnswer {
        let entry = JournalEntry {
            name: seq.to_string(),
            kind: if task.is_some() { EntryKind::Child } else { EntryKind::Step },
            seq,
            created: Time::ZERO,
            settled: Some(Time::ZERO),
            value: Some(Payload::Inline(value.clone())),
            types: None,
            error: None,
            timed_out: false,
            task,
            due: None,
        };
        WorkAnswer::Journal(JournalPage { entries: vec![entry], more: false })
    }

    #[test]
    fn only_what_the_core_keeps_is_counted() {
        let buffers = Buffers::new(18 << 20, &MemoryBudget::new(usize::MAX));
        let mut footprint = Footprint::new(buffers.create(0));
        let value = Bytes::from(vec![7; 64 << 10]);

        // 190 MiB of children's results are loaded, and then read again.
        for seq in (1..=3000).chain(1..=3000) {
            assert!(footprint.add(&page(seq, Some(TaskId(seq)), &value)).is_ok(), "{seq}");
        }

        let mut steps = (3001..3033).map(|seq| footprint.add(&page(seq, None, &value)));
        assert!(steps.any(|added| added.is_err()));
    }
}
