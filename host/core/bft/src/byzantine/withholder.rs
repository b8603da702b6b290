//! Sends its proposals to only one member, and is otherwise correct.

use quorate_signing::council::ValidatorIndex;

use super::{Context, Message};

pub(super) fn tamper(to: ValidatorIndex, message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let is_proposal = matches!(message, Message::Proposal { .. } | Message::CompactProposal { .. });
    if is_proposal && to != ctx.next_index() { Vec::new() } else { vec![message] }
}
