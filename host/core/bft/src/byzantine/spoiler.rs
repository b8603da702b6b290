//! Signs votes with an extra lock field, which would make any certificate that has them invalid.

use quorate_proof::council::Statement;

use super::Tools;
use crate::message::Message;

pub(super) fn says(message: Message, tools: &mut Tools<'_>) -> Vec<Message> {
    let Message::Vote(signed) = &message else { return vec![message] };
    let said = Statement { lock: Some(0), ..signed.statement };
    vec![Message::Vote(tools.council.sign(tools.signer, said))]
}
