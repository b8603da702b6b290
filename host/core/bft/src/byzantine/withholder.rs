//! Sends its proposals to only one member, and is otherwise correct.

use quorate_signing::council::Seat;

use super::{Context, Message};

pub(super) fn tamper(to: Seat, message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let is_proposal = matches!(message, Message::Proposal { .. } | Message::Outline { .. });
    if is_proposal && to != ctx.next_index() { Vec::new() } else { vec![message] }
}
