//! Proposes a correctly signed batch that exceeds the size limit.

use bytes::Bytes;
use quorate_signing::council::Statement;
use quorate_signing::decision::BATCH_BYTES_MAX;
use quorate_types::Digest;

use super::{Context, Message};

pub(super) fn tamper(message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let (Message::Proposal { signed, polka: None, .. }
    | Message::CompactProposal { signed, polka: None, .. }) = &message
    else {
        return vec![message];
    };
    let body = Bytes::from(vec![0; BATCH_BYTES_MAX + 1]);
    let value = Some(Digest::of(&body));
    let signed = ctx.council.sign(ctx.signer, Statement { value, ..signed.statement });
    vec![Message::Proposal { signed, body, polka: None }]
}
