//! The counters of all parts, which a snapshot and the digest see as one record.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use quorate_types::doctor::Evictions;
use quorate_types::{Index, Token};

use crate::limits::TaskLimits;
use crate::set_hash::{Canonical, HashWriter, canonical};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShardCounters {
    /// The next task sequence number.
    pub(crate) tasks: u64,
    /// The last fencing token granted, or 0 before the first.
    pub(crate) token: Token,
    pub(crate) completions: u64,
    /// The system group's index at which agents were last adopted.
    pub(crate) adopted_from: Index,
    /// Absent below feature level 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limits: Option<TaskLimits>,
    /// Absent until the first eviction at feature level 22. Its time is a ledger time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) evictions: Option<Arc<Evictions>>,
    /// Absent below feature level 28.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keeps_dead_letters: bool,
}

impl Canonical for ShardCounters {
    fn write(&self, out: &mut HashWriter) {
        let Self {
            tasks,
            token,
            completions,
            adopted_from,
            limits,
            ref evictions,
            keeps_dead_letters,
        } = *self;
        (tasks, token).write(out);
        (completions, adopted_from).write(out);
        // Absent limits add nothing, so the digest matches that of older feature levels.
        if let Some(limits) = limits {
            limits.write(out);
        }
        if let Some(evictions) = evictions {
            evictions.write(out);
        }
        if keeps_dead_letters {
            "keeps-dead-letters".write(out);
        }
    }
}

canonical!(Evictions { tasks, last, namespace, from_archive });
