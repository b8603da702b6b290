//! Accepts client commands and reconfigurations.

use bytes::Bytes;
use quorate_signing::members::{Reconfiguration, ReconfigureError};
use quorate_types::{Digest, Time};

use super::Replica;
use crate::batch::{Added, COMMAND_BYTES_MAX};
use crate::io::SubmitError;
use crate::keys::key_of;
use crate::message::Message;

impl Replica {
    /// Submits all of `commands` or none. Each is decided once, however often it is submitted. They
    /// are broadcast in one message, so their total size must be less than a batch.
    ///
    /// # Errors
    /// Fails if a command is too large or the mempool is full.
    pub fn submit(&mut self, now: Time, commands: &[Bytes]) -> Result<(), SubmitError> {
        let limit = COMMAND_BYTES_MAX;
        if let Some(got) = commands.iter().map(Bytes::len).find(|got| *got > limit) {
            return Err(SubmitError::TooLarge { got, limit });
        }
        if !self.mempool.has_capacity(commands.len()) {
            return Err(SubmitError::Busy);
        }
        self.run_replayed(now);
        let mut open = commands.to_vec();
        open.retain(|command| self.mempool.add(command.clone()) != Added::Refused);
        if !open.is_empty() {
            // The next proposer may be down, and all members must time out on it.
            self.broadcast(&Message::Commands(open), 0);
            self.on_pending(now);
            self.verify_due(now);
        }
        Ok(())
    }

    /// Returns the digests of the commands that will not be decided, because another proposal with
    /// the same key was.
    pub fn take_conflicts(&mut self) -> Vec<Digest> {
        std::mem::take(&mut self.mempool.conflicts)
    }

    /// The recent heights whose keys a restored replica does not know, newest first. The log holds
    /// only the digests of the commands before its last checkpoint.
    pub fn heights_without_keys(&self) -> Vec<u64> {
        let heights = self.decided().map(|(height, _digests)| height);
        let mut heights: Vec<_> =
            heights.filter(|height| !self.mempool.decided_keys.has_height(*height)).collect();
        heights.reverse();
        heights
    }

    /// Learns the keys of one of those heights from its archived commands.
    pub fn recall_keys(&mut self, height: u64, commands: &[Bytes]) {
        self.mempool.decided_keys.record(height, commands.iter().filter_map(key_of).collect());
    }

    /// Submits a reconfiguration.
    ///
    /// # Errors
    /// Fails if the change is invalid or another one is pending.
    pub fn reconfigure(
        &mut self,
        now: Time,
        reconfiguration: Reconfiguration,
    ) -> Result<(), ReconfigureError> {
        self.run_replayed(now);
        self.members.reconfigured(&reconfiguration)?;
        if !self.mempool.add_reconfig(reconfiguration.clone()) {
            return Err(ReconfigureError::Busy);
        }
        self.broadcast(&Message::Reconfigure(reconfiguration), 0);
        self.on_pending(now);
        self.verify_due(now);
        Ok(())
    }
}
