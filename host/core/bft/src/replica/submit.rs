//! Accepts client commands and reconfigurations.

use bytes::Bytes;
use quorate_proof::members::{Amendment, BadChange};
use quorate_types::Time;

use super::Replica;
use crate::batch::{Added, COMMAND_BYTES_MAX};
use crate::io::Refused;
use crate::message::Message;

impl Replica {
    /// Submits all of `commands` or none. Each is decided once, however often it is submitted. They
    /// are broadcast in one message, so their total size must be less than a batch.
    ///
    /// # Errors
    /// Fails if a command is too large or the mempool is full.
    pub fn submit(&mut self, now: Time, commands: &[Bytes]) -> Result<(), Refused> {
        let limit = COMMAND_BYTES_MAX;
        if let Some(got) = commands.iter().map(Bytes::len).find(|got| *got > limit) {
            return Err(Refused::TooLarge { got, limit });
        }
        if !self.agenda.has_room_for(commands.len()) {
            return Err(Refused::Busy);
        }
        self.pay(now);
        let mut open = commands.to_vec();
        open.retain(|command| self.agenda.add(command.clone()) != Added::Refused);
        if !open.is_empty() {
            // The next proposer may be down, and all members must time out on it.
            self.tell_all(&Message::Commands(open), 0);
            self.take_up(now);
            self.take_due(now);
        }
        Ok(())
    }

    /// Submits a reconfiguration.
    ///
    /// # Errors
    /// Fails if the change is invalid or another one is pending.
    pub fn amend(&mut self, now: Time, amendment: Amendment) -> Result<(), BadChange> {
        self.pay(now);
        self.members.amended(&amendment)?;
        if !self.agenda.amend(amendment.clone()) {
            return Err(BadChange::Busy);
        }
        self.tell_all(&Message::Amend(amendment), 0);
        self.take_up(now);
        self.take_due(now);
        Ok(())
    }
}
