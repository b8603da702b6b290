//! Forges another member's votes with its own key, and accuses that member of equivocation.

use quorate_signing::council::{Evidence, Statement};
use quorate_types::Digest;

use super::{Context, Message};

pub(super) fn tamper(message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    let validator = ctx.next_index();
    let values = [None, Some(Digest::of(b"never said"))];
    let [one, other] = values.map(|value| {
        ctx.council.sign(ctx.signer, Statement { validator, value, ..signed.statement })
    });
    vec![Message::Vote(one), Message::Evidence(Evidence { one, other }), message]
}
