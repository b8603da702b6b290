//! Delays every message by a fixed number of messages.

use super::{Context, Message};

const DELAY: usize = 12;

pub(super) fn tamper(ctx: &mut Context<'_>) -> Vec<Message> {
    let position = ctx.history.len().checked_sub(DELAY);
    position.and_then(|position| ctx.history.get(position)).cloned().into_iter().collect()
}
