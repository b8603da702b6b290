//! Forges another member's votes with its own key, and accuses that member of equivocation.

use quorate_proof::council::{Evidence, Statement};
use quorate_types::Digest;

use super::Tools;
use crate::message::Message;

pub(super) fn says(message: Message, tools: &mut Tools<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    let seat = tools.next_seat();
    let values = [None, Some(Digest::of(b"never said"))];
    let [one, other] = values.map(|value| {
        tools.council.sign(tools.signer, Statement { seat, value, ..signed.statement })
    });
    vec![Message::Vote(one), Message::Lie(Evidence { one, other }), message]
}
