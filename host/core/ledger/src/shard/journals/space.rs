//! Checks a write against the shard's memory for journals, and its namespace's cap on blobs.
//!
//! As the memory passes multiples of its limit, more and more is refused:
//!
//! | Multiple | Refused |
//! |---|---|
//! | 1.5 | Large inline values of steps |
//! | 2 | Children |
//! | 3 | Other entries |
//! | 4 | The same from an agent that is leaving |
//!
//! Journals shrink only when their tasks end, so the leader exempts one run at a time.

use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};
use quorate_types::{Payload, RequestError};

use super::large_values::{large_step_value, large_values_refusal};
use super::table::Journals;
use crate::command::{Space, WriteRules};
use crate::shard::context::Ctx;
use crate::shard::tasks::Tasks;

/// The most by which the results that cannot wait may exceed a cap on blobs. It has space for many of
/// the largest results, and stops a worker that only pretends to drain.
const CAP_MARGIN_BYTES: u64 = 1 << 30;

pub(super) fn payload_of(entry: &NewEntry) -> Option<&Payload> {
    match &entry.content {
        EntryContent::Step { result, .. } => result.as_ref().ok(),
        EntryContent::Child { submission, .. } | EntryContent::Send(submission) => {
            Some(&submission.spec.input)
        }
        EntryContent::Signal { .. } | EntryContent::Sleep { .. } | EntryContent::Save(..) => None,
    }
}

impl Journals {
    pub(super) fn check_values(
        &self,
        cx: &Ctx<'_>,
        namespace: &str,
        write: &JournalWrite,
        space: Space,
    ) -> Result<(), RequestError> {
        let limit = cx.tasks().limits().open_bytes_max;
        let needs_blobs = space == Space::Usual && self.open_bytes() >= limit.saturating_mul(3) / 2;

        let is_capped = |new: &&NewEntry| {
            let EntryContent::Step { result: Ok(Payload::Blob { size, .. }), .. } = new.content
            else {
                return true;
            };
            // Another namespace's journals must not make the cap refuse a value that fits inline.
            let replaces_inline = needs_blobs && size <= INLINE_BYTES_MAX as u64;
            space != Space::Leaving && !replaces_inline
        };
        let capped = write.entries.iter().filter(is_capped).filter_map(payload_of);
        cx.check_blob_cap(namespace, capped, [])?;

        let blobs = cx.store.blobs();
        let growth = || blobs.growth(namespace, write.entries.iter().filter_map(payload_of), []);
        cx.kv.check_blob_cap(namespace, blobs.bytes(), CAP_MARGIN_BYTES, growth)?;

        let mut added =
            write.entries.iter().filter(|new| self.entry(write.task, &new.name).is_none());
        if needs_blobs && added.any(|new| large_step_value(new).is_some()) {
            return Err(large_values_refusal());
        }
        Ok(())
    }

    /// Checks the capacity for a write with this many children. Without any, the error is `Full` and
    /// not `Busy`, because the space may take long to return.
    pub(super) fn check_memory(
        &self,
        tasks: &Tasks,
        children: u64,
        rules: WriteRules,
    ) -> Result<(), RequestError> {
        let used = if rules.exceeds_memory { 0 } else { self.open_bytes() };
        if children > 0 {
            return tasks.check_workflow_capacity(children, used);
        }

        let multiple = if rules.space == Space::Leaving { 4 } else { 3 };
        if used < tasks.limits().open_bytes_max.saturating_mul(multiple) {
            return Ok(());
        }
        Err(RequestError::Full {
            what: "the shard's memory for journals".to_owned(),
            next: "cancel unfinished workflows, or raise `cluster.open_tasks_mib`".to_owned(),
        })
    }
}
