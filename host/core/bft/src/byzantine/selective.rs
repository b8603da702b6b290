//! Sends messages to only half of the members.

use quorate_signing::council::ValidatorIndex;

use crate::message::Message;

pub(super) fn tamper(to: ValidatorIndex, message: Message) -> Vec<Message> {
    if to.0.is_multiple_of(2) { vec![message] } else { Vec::new() }
}
