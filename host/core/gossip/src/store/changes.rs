//! The paths of the latest changes, which all watchers share.

use std::collections::VecDeque;
use std::sync::Arc;

/// Memory of the log: a node that catches up on 250,000 short keys does not overflow it.
const BYTES_MAX: usize = 16 << 20;
const ITEM_OVERHEAD: usize = 32;

/// A watcher has fallen behind the oldest change that is retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lagged;

/// Changes are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    paths: VecDeque<Arc<str>>,
    bytes: usize,
    newest: u64,
}

impl ChangeLog {
    pub(super) const fn newest(&self) -> u64 {
        self.newest
    }

    pub(super) fn append(&mut self, path: Arc<str>) -> u64 {
        self.bytes += ITEM_OVERHEAD + path.len();
        self.paths.push_back(path);
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.paths.pop_front()
        {
            self.bytes -= ITEM_OVERHEAD + oldest.len();
        }
        self.newest += 1;
        self.newest
    }

    pub(super) fn after(&self, position: u64) -> Result<impl Iterator<Item = &Arc<str>>, Lagged> {
        let behind = usize::try_from(self.newest.saturating_sub(position)).unwrap_or(usize::MAX);
        Ok(self.paths.range(self.paths.len().checked_sub(behind).ok_or(Lagged)?..))
    }
}
