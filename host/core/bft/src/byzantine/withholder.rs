//! Sends its proposals to only one member, and is otherwise correct.

use quorate_proof::council::Seat;

use super::Tools;
use crate::message::Message;

pub(super) fn says(to: Seat, message: Message, tools: &mut Tools<'_>) -> Vec<Message> {
    let is_proposal = matches!(message, Message::Proposal { .. } | Message::Outline { .. });
    if is_proposal && to != tools.next_seat() { Vec::new() } else { vec![message] }
}
