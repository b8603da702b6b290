//! Sends one vote to even-numbered validators and a conflicting vote to odd-numbered ones.

use quorate_proof::council::{Seat, Statement, Step};
use quorate_types::Digest;

use super::Tools;
use crate::message::Message;

pub(super) fn says(to: Seat, message: Message, tools: &mut Tools<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    if to.0.is_multiple_of(2) {
        return vec![message];
    }
    let said = signed.statement;
    // Prefer a value that was really proposed at this height.
    let other = tools.said.iter().rev().find_map(|before| match before {
        Message::Proposal { signed, .. } | Message::Outline { signed, .. }
            if signed.statement.height == said.height =>
        {
            signed.statement.value
        }
        Message::Proposal { .. }
        | Message::Outline { .. }
        | Message::Commands(_)
        | Message::Amend(_)
        | Message::Vote(_)
        | Message::Status(_)
        | Message::Decided(_)
        | Message::Lie(_) => None,
    });
    let value = if said.value.is_some() && said.step == Step::Prevote {
        other.filter(|value| Some(*value) != said.value)
    } else {
        Some(Digest::of(b"never proposed"))
    };
    vec![Message::Vote(tools.council.sign(tools.signer, Statement { value, ..said }))]
}
