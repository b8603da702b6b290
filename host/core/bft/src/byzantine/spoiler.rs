//! Signs votes with an extra lock field, which would make any certificate that has them invalid.

use quorate_signing::council::Statement;

use super::{Context, Message};

pub(super) fn tamper(message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    let statement = Statement { lock: Some(0), ..signed.statement };
    vec![Message::Vote(ctx.council.sign(ctx.signer, statement))]
}
