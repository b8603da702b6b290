//! Refuses new work while the disks are nearly full, so that the rest lasts for the accepted work.
//!
//! The leader checks this before it proposes. It is no replicated rule, because each server has a
//! disk of its own.

use quorate_types::doctor::DiskSpace;
use quorate_types::{RequestError, Submission};

use crate::ledger::Ledger;

impl Ledger {
    /// Checks that there is disk space for a submission, unless it repeats an accepted one.
    pub fn check_disk(&self, submission: &Submission, disk: DiskSpace) -> Result<(), RequestError> {
        let Submission { spec, nonce, .. } = submission;
        let checked = match spec.session {
            Some(_) => self.check_disk_for_message(&spec.namespace, disk),
            None => Self::check_disk_for_task(disk),
        };

        let is_repeat = || match &spec.idempotency_key {
            Some(key) => self.shard.listing().with_key(&spec.namespace, key).is_some(),
            None => self.shard.tasks().by_nonce(*nonce).is_some(),
        };
        checked.or_else(|refusal| if is_repeat() { Ok(()) } else { Err(refusal) })
    }

    /// No new task may use the last quarter of the log's reserve.
    pub fn check_disk_for_task(disk: DiskSpace) -> Result<(), RequestError> {
        if disk.free >= disk.log_reserve() / 4 {
            return Ok(());
        }

        Err(RequestError::Full {
            what: "the servers' disk space for new tasks".to_owned(),
            next: "free disk space, or remove tasks and sessions and run `quorate cluster compact`"
                .to_owned(),
        })
    }

    /// Within the reserve, no more events move to packs. So the larger a namespace's share of the
    /// events, the sooner its messages are refused.
    fn check_disk_for_message(&self, namespace: &str, disk: DiskSpace) -> Result<(), RequestError> {
        let streams = self.shard.streams();
        let held = u128::from(streams.transcript_bytes_in(namespace));
        let total = u128::from(streams.transcript_bytes());

        if u128::from(disk.free) * total >= u128::from(disk.log_reserve()) * held {
            return Self::check_disk_for_task(disk);
        }

        Err(RequestError::Full {
            what: format!("the servers' disk space for sessions of namespace `{namespace}`"),
            next: "free disk space, or remove sessions and run `quorate cluster compact`"
                .to_owned(),
        })
    }
}
