//! Erases the purged entries, which otherwise stay in live and recycled segments.
//!
//! The writer rolls to a file of zeroes, relocates the live data of all earlier segments as it does
//! for recycling, and deletes their files. It does so in steps between other writes, so a crash
//! leaves a log like any other.

use std::sync::Arc;

use openraft_rt::{AsyncRuntime, Oneshot, OneshotSender};
use parking_lot::Mutex;
use quorate_types::{Disk, GroupId};

use super::queue::{EraseStage, Operation};
use super::{Log, SubmitError};

/// A failure to erase the purged entries.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    /// The log has stopped, or is overloaded.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// The live entries cannot be moved.
    #[error("the disk has no space for a new log segment")]
    Full,
}

impl<RT: AsyncRuntime, D: Disk> Log<RT, D> {
    /// Returns once no file has an entry that was purged or truncated before this call.
    pub async fn erase_purged(&self) -> Result<(), EraseError> {
        let stage = Arc::new(Mutex::new(EraseStage::Requested));
        loop {
            let (sender, written) = RT::Oneshot::channel();
            let done = Box::new(move |result| drop(sender.send(result)));
            self.submit(GroupId::SYSTEM, Operation::Erase(Arc::clone(&stage)), done)?;
            written.await.map_err(|_stopped| SubmitError::Closed)?.map_err(SubmitError::Failed)?;

            let reached = *stage.lock();
            match reached {
                EraseStage::Requested | EraseStage::Emptying(_) => {}
                EraseStage::Done => return Ok(()),
                EraseStage::DiskFull => return Err(EraseError::Full),
            }
        }
    }
}
