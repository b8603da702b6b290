//! Votes in past rounds and in rounds far in the future.

use quorate_signing::council::Statement;

use super::{Context, Message};

pub(super) fn tamper(message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    let statement = signed.statement;
    let rounds = [statement.round.saturating_sub(1), statement.round + 1_000_000];
    let vote =
        |round| Message::Vote(ctx.council.sign(ctx.signer, Statement { round, ..statement }));
    rounds.map(vote).into_iter().collect()
}
