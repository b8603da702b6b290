//! Workflows: tasks with a journal of named entries, each of which settles once.
//!
//! A task may suspend until some of its entries have settled. That ends its lease, and the entry
//! that meets the wait queues it again. Children and dependencies live on the same shard, so the
//! end of a task settles the entries that refer to it within the same log entry.
//!
//! Ending, cancelling or retrying a task continues with its children. Such a *cascade* is recorded
//! on the parent. Each command runs a bounded number of them, and `Sweep` runs the rest.

mod cancel;
mod cascade;
mod cold;
mod compensation;
mod graph;
mod kept;
pub(crate) mod large_values;
mod last_wait;
mod notes;
mod once;
mod read;
mod records;
mod retry;
mod rewind;
mod saves;
mod send;
mod settle;
mod signal;
mod skip;
mod space;
mod table;
mod write;
mod write_checks;

pub(crate) use self::cold::value_checksum;
pub(crate) use self::kept::{check_kept, kept_usage};
pub(crate) use self::read::PAGE_BYTES_MAX;
pub(crate) use self::records::{Entry, Record};
pub(crate) use self::table::Journals;
