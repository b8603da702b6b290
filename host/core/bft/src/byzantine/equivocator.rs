//! Sends one vote to even-numbered validators and a conflicting vote to odd-numbered ones.

use quorate_signing::council::{Statement, Step, ValidatorIndex};
use quorate_types::Digest;

use super::{Context, Message};

pub(super) fn tamper(to: ValidatorIndex, message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    if to.0.is_multiple_of(2) {
        return vec![message];
    }
    let statement = signed.statement;
    // Prefer a value that was really proposed at this height.
    let other = ctx.history.iter().rev().find_map(|before| match before {
        Message::Proposal { signed, .. } | Message::CompactProposal { signed, .. }
            if signed.statement.height == statement.height =>
        {
            signed.statement.value
        }
        Message::Proposal { .. }
        | Message::CompactProposal { .. }
        | Message::Commands(_)
        | Message::Reconfigure(_)
        | Message::Vote(_)
        | Message::Status(_)
        | Message::Decided(_)
        | Message::Evidence(_) => None,
    });
    let value = if statement.value.is_some() && statement.step == Step::Prevote {
        other.filter(|value| Some(*value) != statement.value)
    } else {
        Some(Digest::of(b"never proposed"))
    };
    vec![Message::Vote(ctx.council.sign(ctx.signer, Statement { value, ..statement }))]
}
