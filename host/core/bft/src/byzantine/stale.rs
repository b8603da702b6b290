//! Votes in past rounds and in rounds far in the future.

use quorate_proof::council::Statement;

use super::Tools;
use crate::message::Message;

pub(super) fn says(message: Message, tools: &mut Tools<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    let said = signed.statement;
    let rounds = [said.round.saturating_sub(1), said.round + 1_000_000];
    let vote = |round| Message::Vote(tools.council.sign(tools.signer, Statement { round, ..said }));
    rounds.map(vote).into_iter().collect()
}
