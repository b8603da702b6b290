//! The work at this node that relies on blobs which no record may refer to: uploads, requests that
//! are about to commit a reference, and backups. A compaction waits for it before it deletes any.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, Network};

use super::{BlobExchange, now};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Holds<I> {
    last_number: u64,
    open: BTreeSet<u64>,
    /// The open holds that are those of backups.
    backups: BTreeSet<u64>,
    /// The latest time until which a hold lasts after it was dropped.
    until: Option<I>,
}

impl<I> Default for Holds<I> {
    fn default() -> Self {
        Self { last_number: 0, open: BTreeSet::new(), backups: BTreeSet::new(), until: None }
    }
}

impl<I> Holds<I> {
    pub(super) fn has_backup(&self) -> bool {
        !self.backups.is_empty()
    }
}

/// Delays compactions until it is dropped.
pub(crate) struct Hold<RT: AsyncRuntime, D: Disk, W: Network> {
    exchange: BlobExchange<RT, D, W>,
    number: u64,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Drop for Hold<RT, D, W> {
    fn drop(&mut self) {
        let holds = &mut self.exchange.lock().holds;
        holds.open.remove(&self.number);
        holds.backups.remove(&self.number);
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Hold<RT, D, W> {
    /// Lets the hold last for this much longer.
    pub(super) fn end_after(self, time: Duration) {
        let holds = &mut self.exchange.lock().holds;
        holds.until = holds.until.max(Some(now::<RT>() + time));
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    pub(crate) fn hold(&self) -> Hold<RT, D, W> {
        let holds = &mut self.lock().holds;
        holds.last_number += 1;
        holds.open.insert(holds.last_number);
        Hold { exchange: self.clone(), number: holds.last_number }
    }

    /// A hold that also keeps this server from deleting old versions of sessions.
    pub(crate) fn hold_for_backup(&self) -> Hold<RT, D, W> {
        let hold = self.hold();
        self.lock().holds.backups.insert(hold.number);
        hold
    }

    /// Waits until the holds that exist now have ended.
    pub(crate) async fn await_holds(&self) {
        let last = self.lock().holds.last_number;
        while self.lock().holds.open.first().is_some_and(|oldest| *oldest <= last) {
            RT::sleep(POLL_INTERVAL).await;
        }

        let until = self.lock().holds.until;
        if let Some(until) = until {
            RT::sleep_until(until).await;
        }
    }
}
