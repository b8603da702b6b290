//! Replays random earlier messages, from any height.

use super::{Context, Message};

/// Replays per message sent.
const REPLAYS: usize = 3;

pub(super) fn tamper(message: Message, ctx: &mut Context<'_>) -> Vec<Message> {
    let count = u64::try_from(ctx.history.len()).unwrap_or(u64::MAX);
    let mut all = vec![message];
    if count > 0 {
        let random = || usize::try_from(ctx.rng.below(count)).unwrap_or(0);
        let positions = std::iter::repeat_with(random).take(REPLAYS);
        all.extend(positions.filter_map(|at| ctx.history.get(at)).cloned());
    }
    all
}
