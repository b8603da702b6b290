//! Replays random earlier messages, from any height.

use super::Tools;
use crate::message::Message;

/// Replays per message sent.
const AGAIN: usize = 3;

pub(super) fn says(message: Message, tools: &mut Tools<'_>) -> Vec<Message> {
    let said = u64::try_from(tools.said.len()).unwrap_or(u64::MAX);
    let mut all = vec![message];
    if said > 0 {
        let places = std::iter::repeat_with(|| usize::try_from(tools.rng.below(said)).unwrap_or(0));
        all.extend(places.take(AGAIN).filter_map(|place| tools.said.get(place)).cloned());
    }
    all
}
